//! The systems that the clients' connections pass.

use super::Function;
use super::clients::Protocol;
use super::hosts::{SERVICE, backends, wait_for_listener};
use crate::network::address_plan::{Host, POOL};
use crate::network::error::LabError;
use crate::network::linux_systems::{Rules, rules};
use crate::network::namespaces::{Lab, find_program};
use crate::network::steering::Steering;
use crate::network::system_under_test::{Daemon, Standing, System};
use std::time::Duration;

/// Room in the tables for each second of a load, and for the warm-up. No entry expires in a round.
const ENTRIES_PER_S: f64 = 400_000.0;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Gateway {
    /// Linux without rules, which shows the limit of clients and servers.
    Forwarding,
    Nftables,
    Haproxy,
    OneNode,
    /// One node of a cluster gets all packets.
    Switch,
    Ecmp,
    /// [`Self::Switch`] with the firewall's check of handshakes.
    Strict,
}

/// A running gateway.
pub(super) struct Running<'a> {
    _proxy: Option<Daemon>,
    pub(super) system: Standing<'a>,
}

impl Gateway {
    pub(super) const fn all_for(function: Function) -> &'static [Self] {
        use Gateway::{Ecmp, Forwarding, Haproxy, Nftables, OneNode, Strict, Switch};
        match function {
            Function::Nat => &[Forwarding, Nftables, OneNode, Switch, Ecmp, Strict],
            Function::ServerNat => &[Nftables, OneNode, Switch, Ecmp],
            Function::Balancer => &[Nftables, Haproxy, OneNode, Switch, Ecmp],
        }
    }

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Forwarding => "forwarding",
            Self::Nftables => "nftables",
            Self::Haproxy => "haproxy",
            Self::OneNode => "one node",
            Self::Switch => "switch",
            Self::Ecmp => "ECMP",
            Self::Strict => "switch, strict",
        }
    }

    /// Returns the value of `--systems` that selects this gateway.
    pub(super) const fn system(self) -> System {
        match self {
            Self::Forwarding => System::Forwarding,
            Self::Nftables | Self::Haproxy => System::Nftables,
            _ => System::Cluster,
        }
    }

    /// Returns the lab with the nodes, the steering and the chain of this gateway.
    pub(super) fn configure(self, lab: &Lab, function: Function, time: Duration) -> Lab {
        let mut lab = lab.steered(Steering::Flows);
        lab.config.has_one_receiver = self != Self::Ecmp;
        if self == Self::OneNode {
            lab.config.nodes = 1;
        }
        let entries = ENTRIES_PER_S * (time.as_secs_f64() + 1.0) / f64::from(lab.config.nodes);
        lab.config.table_capacity = Some(entries as u32);
        lab.config.chain = toml::from_str(&self.chain(function)).expect("this is a chain");
        lab
    }

    fn chain(self, function: Function) -> String {
        let service = |(protocol, port)| {
            let list = backends().map(|it| format!("{{ endpoint = '{it}:{port}' }}")).join(", ");
            format!(
                "[[load_balancer.service]]\nprotocol = '{protocol}'\n\
                 address = '{SERVICE}:{port}'\nbackends = [{list}]\n"
            )
        };
        match function {
            Function::Nat => format!(
                "functions = ['firewall', 'nat']\nfirewall.check_handshake = {}\n\
                 nat.addresses = ['{POOL}']\n",
                self == Self::Strict
            ),
            Function::ServerNat => format!(
                "functions = ['firewall', 'nat']\nfirewall.check_handshake = false\n\
                 nat = {{ addresses = ['{POOL}'], mapping = 'address-and-port-dependent' }}\n"
            ),
            Function::Balancer => {
                format!(
                    "functions = ['load-balancer']\n{}",
                    [("tcp", 80), ("udp", 53)].map(service).concat()
                )
            }
        }
    }

    /// Starts the gateway in a lab of [`Self::configure`].
    pub(super) fn start(self, lab: &Lab, function: Function) -> Result<Running<'_>, LabError> {
        let is_ours = self.system() == System::Cluster;
        let system =
            Standing::start(lab, if is_ours { System::Cluster } else { System::Forwarding })?;
        match (self, function) {
            (Self::Nftables, Function::Balancer) => lab.nft(Host::Node(1), &balancing_rules())?,
            (Self::Nftables, _) => lab.nft(Host::Node(1), &rules(Rules::Least))?,
            _ => {}
        }
        Ok(Running {
            _proxy: (self == Self::Haproxy).then(|| start_haproxy(lab)).transpose()?,
            system,
        })
    }
}

fn balancing_rules() -> String {
    let [first, second] = backends();
    format!(
        "table ip middle {{\n chain balance {{\n  type nat hook prerouting priority dstnat\n  \
         ip daddr {SERVICE} dnat to numgen random mod 2 \
         map {{ 0 : {first}, 1 : {second} }}\n }}\n}}\n"
    )
}

fn start_haproxy(lab: &Lab) -> Result<Daemon, LabError> {
    find_program("haproxy")?;
    lab.ip(Host::Node(1), &format!("addr add {SERVICE}/32 dev outside\n"))?;
    let servers = backends().map(|it| format!("server {it} {it}:80\n")).concat();
    let text = format!(
        "global\nmaxconn 400\nlisten web\nbind {SERVICE}:80\nmode tcp\nbalance roundrobin\n\
         timeout connect 10s\ntimeout client 10s\ntimeout server 10s\n{servers}"
    );
    let mut command = lab.command(Host::Node(1), "haproxy");
    command.args(["-db", "-f"]).arg(lab.write("haproxy.cfg", &text)?);
    let proxy = Daemon::start(lab, command, "haproxy.log")?;
    wait_for_listener(lab, Host::Node(1), SERVICE, Protocol::Http).map(|()| proxy)
}
