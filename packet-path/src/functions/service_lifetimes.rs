//! Shortens the lifetimes that functions request for the flows to some services.
//!
//! Key and value of an entry name its server, so both directions and all nodes agree. An entry that
//! serves several servers keeps the chain's lifetime. That is safe, because it is the longer one.

use crate::config::chain::{ChainConfig, ChainConfigError, ServiceProtocol, ServiceTimeoutConfig};
use crate::functions::balancer::load_balancer::Choice;
use crate::functions::firewall::Flow;
use crate::functions::nat::mapping::Mapping;
use crate::functions::nat::mapping_life::Life;
use crate::nf::Changes;
use crate::nf::state_key::{self, KeyKind, SOURCE_OF_CLIENT, SOURCE_PORT};
use crate::nf::timeouts::LIFETIME_S_MIN;
use core::net::SocketAddr;
use nearstate_store::{Endpoint, Key, Value, Write};
use std::collections::BTreeMap;

/// Most tables, and most prefixes in one. Each new flow is compared with them.
const LIST_MAX: usize = 64;

#[derive(Debug)]
pub(crate) struct ServiceLifetimes {
    tables: Vec<ServiceTimeoutConfig>,
    /// The table of each backend, if all its services have the same one.
    of_backends: BTreeMap<(u8, Endpoint), Option<usize>>,
    established_s: u32,
}

impl ServiceLifetimes {
    /// Returns `None` for a chain without such tables.
    pub(crate) fn of(config: &ChainConfig) -> Result<Option<Self>, ChainConfigError> {
        for (at, table) in config.service_timeouts.iter().enumerate() {
            let wrong = |message| ChainConfigError::Function {
                key: format!("service_timeout.{at}"),
                message,
            };
            check(at, table, config).map_err(wrong)?;
        }
        if config.service_timeouts.is_empty() {
            return Ok(None);
        }
        let mut all = Self {
            tables: config.service_timeouts.clone(),
            of_backends: BTreeMap::new(),
            established_s: config.timeouts.tcp_established_s,
        };
        let end = |address: SocketAddr| Endpoint::new(address.ip(), address.port());
        for service in config.services() {
            let protocol = service.protocol.number();
            let table = all.position(protocol, end(service.address));
            for backend in &service.backends {
                let known =
                    all.of_backends.entry((protocol, end(backend.endpoint))).or_insert(table);
                *known = table.filter(|_| *known == table);
            }
        }
        // The list names the backends of a service with several ports only by the first one.
        let ranges =
            config.load_balancer.as_ref().map(|it| it.backend_ranges()).unwrap_or_default();
        all.of_backends.retain(|(protocol, backend), _| !ranges.has(*protocol, backend));
        Ok(Some(all))
    }

    fn position(&self, protocol: u8, server: Endpoint) -> Option<usize> {
        self.tables.iter().position(|table| {
            let mut servers = table.servers.iter();
            (table.protocol.number(), table.port) == (protocol, server.port)
                && (table.servers.is_empty() || servers.any(|it| it.holds(&server.address)))
        })
    }

    fn table_of(&self, key: &Key, value: &Value) -> Option<&ServiceTimeoutConfig> {
        let server = server_of(key, value)?;
        let of_service = self.of_backends.get(&(key.protocol(), server)).copied().flatten();
        self.tables.get(of_service.or_else(|| self.position(key.protocol(), server))?)
    }

    /// Gives the requested entries the lifetimes of their services.
    #[inline(never)]
    pub(crate) fn shorten(&self, changes: &mut Changes) {
        for write in &mut changes.writes {
            if let Write::Put { key, value, ttl_s, .. } = write {
                *ttl_s = self.shortened(key, value, *ttl_s);
            }
        }
    }

    /// Returns the lifetime of an entry for which a function requests `ttl_s`.
    pub(crate) fn shortened(&self, key: &Key, value: &Value, ttl_s: u32) -> u32 {
        let Some(table) = self.table_of(key, value) else { return ttl_s };
        let transitory_s = table.transitory_s.filter(|_| ttl_s != self.established_s);
        table.idle_s.into_iter().chain(transitory_s).fold(ttl_s, u32::min)
    }
}

fn check(at: usize, table: &ServiceTimeoutConfig, config: &ChainConfig) -> Result<(), String> {
    let ServiceTimeoutConfig { protocol, port, idle_s, transitory_s, .. } = *table;
    if at >= LIST_MAX || table.servers.len() > LIST_MAX {
        return Err(format!("at most {LIST_MAX} tables with {LIST_MAX} servers each are possible"));
    }
    if port == 0 || idle_s.or(transitory_s).is_none() {
        return Err("give a `port` from 1 on, and `idle_s` or `transitory_s`".to_owned());
    }
    if protocol == ServiceProtocol::Udp && transitory_s.is_some() {
        return Err("only TCP has `transitory_s`: use `idle_s`".to_owned());
    }
    // Only the requested lifetime tells the two phases apart.
    if transitory_s.is_some()
        && config.timeouts.tcp_transitory_s == config.timeouts.tcp_established_s
    {
        return Err(
            "`transitory_s` needs two different TCP lifetimes in [chain.timeouts]".to_owned()
        );
    }
    let times = [
        ("idle_s", idle_s, config.timeouts.of_flow(protocol.number(), port)),
        ("transitory_s", transitory_s, config.timeouts.tcp_transitory_s),
    ];
    for (key, found, most) in times {
        if let Some(found) = found.filter(|found| !(LIFETIME_S_MIN..=most).contains(found)) {
            return Err(format!(
                "{key} is {found}; it must be from {LIFETIME_S_MIN} to the {most} of \
                 [chain.timeouts]"
            ));
        }
    }
    Ok(())
}

/// Returns the server of an entry that belongs to one flow.
fn server_of(key: &Key, value: &Value) -> Option<Endpoint> {
    let (first, second) = key.ends();
    match KeyKind::of(key) {
        Some(KeyKind::Firewall) => {
            Some(if Flow::decode(value)?.opened_by_high { first } else { second })
        }
        Some(KeyKind::NatOut) => state_key::remote_of(key).or_else(|| {
            let Mapping { life, remote, .. } = Mapping::decode(value);
            let is_of_one = (Life::Opening as u8..=Life::Reset as u8).contains(&(life as u8));
            is_of_one.then(|| remote.endpoint())
        }),
        Some(KeyKind::BalanceReply) => Some(Choice::decode(value).to),
        Some(KeyKind::Balance | KeyKind::HairpinOut | KeyKind::HairpinIn) => Some(second),
        _ => matches!(key.kind(), SOURCE_OF_CLIENT | SOURCE_PORT).then_some(second),
    }
}

#[cfg(test)]
mod tests {
    use crate::packet::headers::tcp::flags::{ACK, FIN, SYN};
    use crate::packet::{PacketBuilder, parse};
    use crate::test_cluster::{Fate, TestCluster};
    use nearstate_placement::Side::{self, Inside, Outside};
    use nearstate_store::Endpoint;

    const SETTINGS: &str = "[chain]\nfunctions = ['firewall', 'nat', 'load-balancer']
        firewall = { check_handshake = false, rules = ['allow in any'] }
        nat.addresses = ['198.51.100.1']
        service_timeout = [
          { protocol = 'tcp', port = 80, idle_s = 60, transitory_s = 5 },
          { protocol = 'tcp', port = 81, servers = ['192.0.2.2'], idle_s = 5 },
        ]
        [[chain.load_balancer.service]]\nprotocol = 'tcp'\naddress = '203.0.113.80:80'
        backends = [{ endpoint = '10.0.1.1:8080' }]\nsource_nat = ['10.9.9.1']";

    /// Returns the entries of a connection after 20 s and after 80 s.
    fn entries(
        settings: &str,
        mut side: Side,
        mut ends: [Endpoint; 2],
        flags: &[u8],
    ) -> [usize; 2] {
        let mut cluster = TestCluster::new(settings).unwrap();
        for flags in flags {
            let segment = PacketBuilder::tcp(ends[0], ends[1]).flags(*flags).build();
            let Fate::Left(to, frame) = cluster.send(0, side, &segment) else { panic!("dropped") };
            let left = parse(&frame).unwrap().tuple;
            side = to;
            ends = [left.destination, left.source];
        }
        [20_000, 60_000].map(|span_ms| {
            cluster.advance_ms(span_ms);
            [1, 2, 3, 4, 5, 56, 57].map(|kind| cluster.entries(kind).len()).iter().sum()
        })
    }

    #[test]
    fn a_limit_counts_a_flow_only_for_the_lifetime_of_its_service() {
        let limit = "limit = [{ name = 'one', match = 'out tcp', per = 'all', connections = 1 }]";
        let mut cluster =
            TestCluster::new(&SETTINGS.replace("check_handshake = false", limit)).unwrap();
        let passes = [(1, 0), (2, 0), (3, 20_000)].map(|(port, pause_ms)| {
            cluster.advance_ms(pause_ms);
            let client = Endpoint::v4([10, 0, 0, 1], port);
            let syn = PacketBuilder::tcp(client, Endpoint::v4([192, 0, 2, 1], 80)).flags(SYN);
            matches!(cluster.send(0, Inside, &syn.build()), Fate::Left(..))
        });
        assert_eq!(passes, [true, false, true]);
    }

    #[test]
    fn all_entries_of_a_service_get_its_lifetimes_and_no_others() {
        let closed = [SYN, SYN | ACK, ACK, FIN | ACK, FIN | ACK];
        let out = |port| [Endpoint::v4([10, 0, 0, 1], 4000), Endpoint::v4([192, 0, 2, 1], port)];
        let called = [Endpoint::v4([192, 0, 2, 9], 4000), Endpoint::v4([203, 0, 113, 80], 80)];
        for settings in [SETTINGS, &SETTINGS.replace("false", "true")] {
            assert_eq!(entries(settings, Inside, out(80), &closed[..3]), [3, 0]);
            assert_eq!(entries(settings, Inside, out(80), &closed), [0, 0]);
            assert_eq!(entries(settings, Inside, out(81), &closed), [3, 3]);
            assert_eq!(entries(settings, Outside, called, &closed[..3]), [5, 0]);
            assert_eq!(entries(settings, Outside, called, &closed), [0, 0]);
        }
    }

    #[test]
    fn a_service_cannot_have_a_longer_lifetime_than_its_chain() {
        let error = TestCluster::new(&SETTINGS.replace("60", "9000")).map(drop).unwrap_err();
        assert!(error.contains("idle_s is 9000; it must be from 3 to the 7440"), "{error}");
    }
}
