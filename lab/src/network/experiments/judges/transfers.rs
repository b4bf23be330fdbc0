//! The cases that need the helpers for FTP and TFTP, with a chain and servers of their own.
//!
//! Every packet for a cluster goes to a random node. The upload ends first, so a node is killed
//! while the other cases run.

use super::{Case, Verdict, inside, judge};
use crate::network::address_plan::{Host, SERVER, client};
use crate::network::cluster::Accident;
use crate::network::error::LabError;
use crate::network::linux_systems::PAIR;
use crate::network::namespaces::{Lab, find_program};
use crate::network::servers::{prepare_ftp, write_content};
use crate::network::steering::Steering;
use crate::network::system_under_test::{Daemon, Standing, System};

/// The NAT's only address. Its port 21 leads to a server inside.
const EXTERNAL: &str = "203.0.113.1";
const SMALL_BYTES: u64 = 5_000;
/// Size of the long transfer, and its speed in bytes per second.
const LARGE_BYTES: u64 = 300_000;
const RATE: u64 = 100_000;

pub(super) const CASES: &[Case] = &[
    inside("FTP with PORT (lftp)", "lftp", "sh $DIR/fetch off off $SERVER"),
    inside("FTP with PASV (lftp)", "lftp", "sh $DIR/fetch on off $SERVER"),
    inside("FTP with EPRT, IPv6 (lftp)", "lftp", "sh $DIR/fetch off on \"[$SERVER_V6]\""),
    outside("FTP to a port forward, PORT (lftp)", "sh $DIR/fetch off off"),
    outside("FTP to a port forward, PASV (lftp)", "sh $DIR/fetch on off"),
    outside("FTP to a port forward, EPSV (lftp)", "sh $DIR/fetch on on"),
    inside(
        "TFTP downloads (tftp)",
        "tftp",
        "cd $DIR; for n in 1 2 3 4; do timeout 12 tftp -m binary $SERVER -c get small got.$$ \
         && cmp got.$$ ftp/small && rm got.$$ || exit 1; sleep 1; done",
    ),
    inside(
        "a TFTP upload (tftp)",
        "tftp",
        "cd $DIR; timeout 12 tftp -m binary $SERVER -c put ftp/small put.$$ \
         && until cmp ftp/small ftp/put.$$; do sleep 0.1; done",
    ),
];

const fn outside(name: &'static str, script: &'static str) -> Case {
    Case { name, judge: "lftp", host: Host::Servers, script }
}

/// Runs all cases through one system.
pub(super) fn run(
    lab: &Lab,
    system: System,
    accident: Option<Accident>,
) -> Result<Vec<Verdict>, LabError> {
    let mut lab = lab.clone();
    lab.config.chain = toml::from_str(&chain()).expect("the text is a chain");
    lab.config.steering = Steering::Packets;
    lab.write("fetch", &fetch_script())?;
    let _servers = start_servers(&lab)?;
    let standing = Standing::start(&lab, system)?;
    let linux_hosts: &[u16] = match system {
        System::Nftables => &[1],
        System::Standby | System::Pair => &PAIR,
        _ => &[],
    };
    linux_hosts.iter().try_for_each(|number| lab.nft(Host::Node(*number), &linux_rules()))?;
    if system == System::Wrong {
        // IPv6 has no NAT, so only a firewall shows that this host lacks the helpers.
        lab.nft(Host::Node(1), "add rule inet middle guard iifname outside ct state new drop\n")?;
    }
    judge(&lab, CASES, || accident.map_or(Ok(()), |accident| standing.harm(accident)))
}

fn chain() -> String {
    format!(
        "functions = ['firewall', 'nat', 'ftp', 'tftp']\n\
         firewall.rules = ['allow in tcp port 21']\n\
         [nat]\naddresses = ['{EXTERNAL}']\nfiltering = 'address-and-port-dependent'\n\
         static = [{{ protocol = 'tcp', external = '{EXTERNAL}:21', inside = '{}:21' }}]",
        client(1)
    )
}

/// Adds the same to the rules of a Linux host.
fn linux_rules() -> String {
    format!(
        "table inet middle {{
          ct helper files {{ type \"ftp\" protocol tcp; }}
          ct helper blocks {{ type \"tftp\" protocol udp; }}
          chain forwards {{
            type nat hook prerouting priority dstnat
            ip daddr {EXTERNAL} tcp dport 21 dnat ip to {}
          }}
        }}
        add rule inet middle calls tcp dport 21 ct helper set \"files\"
        add rule inet middle calls udp dport 69 ct helper set \"blocks\"
        add rule inet middle guard tcp dport 21 accept\n",
        client(1)
    )
}

/// Gets three files over one control connection, in one mode. The arguments are whether the mode
/// is passive, whether it is extended, and the server.
fn fetch_script() -> String {
    format!(
        "mkdir $DIR/got.$$ && cd $DIR/got.$$ || exit
        HOME=$PWD lftp --norc -c \"debug -o log 9; set cmd:fail-exit on; set net:max-retries 1
          set net:timeout 10; set ftp:auto-passive-mode off; set ftp:fix-pasv-address off
          set ftp:verify-address on; set ftp:passive-mode $1; set ftp:prefer-epsv $2
          open ftp://${{3:-{EXTERNAL}}}; get small -o first; get large; get small\"
        tail -n 30 log
        test $(grep -c '> USER' log) = 1 && cmp large ../ftp/large && cmp small ../ftp/small\n"
    )
}

fn start_servers(lab: &Lab) -> Result<Vec<Daemon>, LabError> {
    let ftp = format!("{} -oanon_max_rate={RATE}", prepare_ftp(lab)?);
    let root = lab.directory().join("ftp");
    for (name, bytes) in [("small", SMALL_BYTES), ("large", LARGE_BYTES)] {
        let path = root.join(name);
        write_content(&path, bytes).map_err(LabError::file(path))?;
    }
    let tftp = format!("-L -4 --address {SERVER} --create --user root --secure {}", root.display());
    let servers = [
        (Host::Servers, "vsftpd", format!("{ftp} -olisten=NO -olisten_ipv6=YES")),
        (Host::Clients, "vsftpd", format!("{ftp} -olisten_address={}", client(1))),
        (Host::Servers, "in.tftpd", tftp),
    ];
    let start = |(host, program, arguments): &(Host, &str, String)| {
        let mut command = lab.command(*host, program);
        command.args(arguments.split_whitespace());
        Daemon::start(lab, command, &format!("{program}.{host}.log"))
    };
    servers.iter().filter(|(_, program, _)| find_program(program).is_ok()).map(start).collect()
}
