//! The compared gateways. Each has a firewall and a NAT.

use super::ALLOWED;
use crate::network::address_plan::{Host, INSIDE, POOL};
use crate::network::error::LabError;
use crate::network::linux_systems::{Rules, rules};
use crate::network::namespaces::{Lab, expect};
use crate::network::steering::Steering;
use crate::network::system_under_test::{Daemon, Standing, System, until};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

const SHORT_LIST: usize = 10;
const LONG_LIST: usize = 100_000;
const SURICATA: &str = "%YAML 1.1
---
stream: {checksum-validation: no, inline: yes, memcap: 1gb, reassembly: {memcap: 1gb}}
app-layer: {protocols: {tls: {enabled: yes}}}
unix-command: {enabled: no}
stats: {enabled: no}
";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Gateway {
    /// Inline behind nftables, with the long list as a dataset.
    Suricata,
    NoList,
    ShortList,
    LongList,
}

pub(super) struct Running<'a> {
    _suricata: Option<Daemon>,
    pub(super) system: Standing<'a>,
}

fn names(count: usize) -> impl Iterator<Item = String> {
    (1..count).map(|it| format!("service-{it}.site{}.test", it % 997)).chain([ALLOWED.into()])
}

impl Gateway {
    pub(super) const ALL: [Self; 4] =
        [Self::Suricata, Self::NoList, Self::ShortList, Self::LongList];

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Suricata => "Suricata",
            Self::NoList => "no list",
            Self::ShortList => "10 names",
            Self::LongList => "100,000 names",
        }
    }

    /// Returns the value of `--systems` that selects this gateway.
    pub(super) fn system(self) -> System {
        if self == Self::Suricata { System::Nftables } else { System::Cluster }
    }

    pub(super) fn configure(self, lab: &Lab, steering: Steering) -> Result<Lab, LabError> {
        let mut chain = format!(
            "functions = ['firewall', 'nat']\nnat.addresses = ['{POOL}']\n\
             nat.mapping = 'address-and-port-dependent'\nfirewall.check_handshake = false\n"
        );
        if self != Self::NoList {
            let count = if self == Self::ShortList { SHORT_LIST } else { LONG_LIST };
            let file = lab.write("domains.txt", &Vec::from_iter(names(count)).join("\n"))?;
            chain += &format!(
                "firewall.rules = ['allow out tcp,udp domain @web', 'reject out tcp,udp']\n\
                 set = [{{ name = 'web', domains = true, file = {file:?} }}]\n"
            );
        }
        let mut lab = lab.steered(steering);
        lab.config.has_one_receiver = steering == Steering::Flows;
        // One receiver fills the batches of one shard best.
        lab.config.shards = lab.config.has_one_receiver.then_some(1);
        lab.config.table_capacity = Some(1 << 19);
        lab.config.chain = toml::from_str(&chain).expect("this is a chain");
        Ok(lab)
    }

    /// Starts the gateway in a lab of [`Self::configure`].
    pub(super) fn start(self, lab: &Lab) -> Result<Running<'_>, LabError> {
        let system = Standing::start(lab, self.system())?;
        let _suricata = (self == Self::Suricata).then(|| start_suricata(lab)).transpose()?;
        Ok(Running { _suricata, system })
    }
}

fn start_suricata(lab: &Lab) -> Result<Daemon, LabError> {
    lab.write(
        "dataset",
        &String::from_iter(names(LONG_LIST).map(|it| STANDARD.encode(it) + "\n")),
    )?;
    let policy = format!(
        "pass tls {INSIDE} any -> any any (tls.sni; \
         dataset:isset,web,type string,load dataset,memcap 64mb,hashsize 65536; sid:1;)\n\
         drop tcp {INSIDE} any -> any any (flow:to_server,established; sid:2;)\n"
    );
    let mut command = lab.command(Host::Node(1), "suricata");
    command.args(["-q", "0", "--runmode", "workers", "--init-errors-fatal"]);
    command.arg("-c").arg(lab.write("suricata.yaml", SURICATA)?);
    command.arg("-S").arg(lab.write("suricata.rules", &policy)?).arg("-l").arg(lab.directory());
    let suricata = Daemon::start(lab, command, "suricata.out")?;
    let said = || std::fs::read_to_string(lab.directory().join("suricata.out"));
    until("Suricata", || Ok(said().is_ok_and(|it| it.contains("ngine started"))))?;
    lab.nft(Host::Node(1), &rules(Rules::Least))?;
    // More kernels have this target than the queue of nftables.
    let queue = ["-A", "FORWARD", "-p", "tcp", "-j", "NFQUEUE"];
    expect(lab.command(Host::Node(1), "iptables-nft").args(queue)).map(|_| suricata)
}
