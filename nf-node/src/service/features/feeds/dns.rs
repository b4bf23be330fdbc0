//! A stub resolver (RFC 1123 section 6.1.3.1): it asks the servers of the settings in their order.

use crate::config::feeds::DnsServer;
use crate::service::features::sockets::{Network, Networks};
use core::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use core::time::Duration;
use nearstate_store::host::world;
use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE, header_buffer};
use std::collections::BTreeSet;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

/// The timeouts of the rounds over all servers, and that of TCP.
const TIMEOUTS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(3)];
const TCP_TIMEOUT: Duration = Duration::from_secs(5);
/// Most CNAME records on the way to the addresses.
const ALIASES_MAX: usize = 16;

/// The ways to a tenant's servers, by address and by name.
pub(super) struct Resolver {
    pub(super) networks: Networks,
    pub(super) servers: Vec<DnsServer>,
}

impl Resolver {
    /// Returns the addresses of one IP version, at least one.
    pub(super) async fn resolve(
        &self,
        host: &str,
        is_ipv4: bool,
    ) -> Result<BTreeSet<IpAddr>, String> {
        let mut found = match self.networks {
            Networks::Host if self.servers.is_empty() => {
                let found =
                    tokio::net::lookup_host((host, 0)).await.map_err(|it| it.to_string())?;
                found.map(|it| it.ip()).collect()
            }
            _ => self.ask_all(host, if is_ipv4 { TYPE::A } else { TYPE::AAAA }).await?,
        };
        found.retain(|address| address.is_ipv4() == is_ipv4);
        match found.is_empty() {
            true => Err(format!("it has no IPv{} address", if is_ipv4 { 4 } else { 6 })),
            false => Ok(found),
        }
    }

    async fn ask_all(&self, host: &str, kind: TYPE) -> Result<BTreeSet<IpAddr>, String> {
        let mut failures = Vec::new();
        for patience in TIMEOUTS {
            failures.clear();
            for DnsServer(server) in &self.servers {
                let mut query =
                    Packet::new_query(world::random().map_err(|it| it.to_string())? as u16);
                query.set_flags(PacketFlag::RECURSION_DESIRED);
                let name = Name::new(host).map_err(|_| "it is no valid name")?;
                query.questions.push(Question::new(name, kind.into(), CLASS::IN.into(), false));
                let bytes = query.build_bytes_vec().map_err(|error| error.to_string())?;
                let answer = ask(&self.networks.to(server.ip()), *server, &bytes, patience).await;
                match answer.and_then(|answer| addresses_in(&answer, &query)) {
                    Ok(found) => return found.ok_or_else(|| "the name does not exist".to_owned()),
                    Err(why) => failures.push(format!("DNS server {server}: {why}")),
                }
            }
        }
        Err(failures.join("; "))
    }
}

/// Asks by UDP, and by TCP if the answer is truncated (RFC 7766 section 5).
async fn ask(
    network: &Network,
    server: SocketAddr,
    query: &[u8],
    patience: Duration,
) -> Result<Vec<u8>, String> {
    let answer = timeout(patience, network.ask(server, query)).await.map_err(|_| "no answer")?;
    let answer = answer.map_err(|failure| failure.to_string())?;
    if answer.len() < 4
        || !header_buffer::has_flags(&answer, PacketFlag::TRUNCATION).is_ok_and(|it| it)
    {
        return Ok(answer);
    }
    let by_tcp = async {
        let mut stream = network.connect(server, None).await.ok()?;
        stream.write_all(&[&(query.len() as u16).to_be_bytes(), query].concat()).await.ok()?;
        let mut answer = vec![0; stream.read_u16().await.ok()?.into()];
        stream.read_exact(&mut answer).await.ok().map(|_| answer)
    };
    let answer = timeout(TCP_TIMEOUT, by_tcp).await.ok().flatten();
    answer.ok_or_else(|| "its answer needs TCP, and that fails".to_owned())
}

fn is_same(one: &Name<'_>, other: &Name<'_>) -> bool {
    let [one, other] = [one, other].map(|it| it.as_bytes().map(<[u8]>::to_ascii_lowercase));
    one.eq(other)
}

/// Returns `None` if the name does not exist. Records of other names do not count.
pub(super) fn addresses_in(
    bytes: &[u8],
    query: &Packet<'_>,
) -> Result<Option<BTreeSet<IpAddr>>, String> {
    let asked = &query.questions[0];
    let is_answer = |it: &Packet<'_>| it.id() == query.id() && it.has_flags(PacketFlag::RESPONSE);
    let answer = Packet::parse(bytes).ok().filter(is_answer).ok_or("an invalid answer")?;
    let is_asked = |it: &Question<'_>| it.qtype == asked.qtype && is_same(&it.qname, &asked.qname);
    let fits = matches!(&answer.questions[..], [it] if is_asked(it));
    let knows = [PacketFlag::RECURSION_AVAILABLE, PacketFlag::AUTHORITATIVE_ANSWER];
    match answer.rcode() {
        RCODE::NoError | RCODE::NameError if !fits => return Err("an invalid answer".to_owned()),
        RCODE::NoError
            if answer.answers.is_empty() && !knows.iter().any(|it| answer.has_flags(*it)) =>
        {
            return Err("it does not resolve this name".to_owned());
        }
        RCODE::NoError => {}
        RCODE::NameError => return Ok(None),
        code => return Err(format!("it answers {code:?}")),
    }
    let mut found = BTreeSet::new();
    let mut next = Some(&asked.qname);
    for _ in 0..=ALIASES_MAX {
        let Some(name) = next.take() else { break };
        for record in
            answer.answers.iter().filter(|it| it.class == CLASS::IN && is_same(&it.name, name))
        {
            match &record.rdata {
                RData::CNAME(alias) => next = Some(&alias.0),
                RData::A(it) => drop(found.insert(Ipv4Addr::from_bits(it.address).into())),
                RData::AAAA(it) => drop(found.insert(Ipv6Addr::from_bits(it.address).into())),
                _ => {}
            }
        }
    }
    Ok(Some(found))
}
