//! Configures and starts FRR and BIRD: as routers, and as the hosts that nodes are compared with.

use super::segments::{KEY, NODES_AS, SEGMENTS, Segment};
use crate::network::address_plan::{Host, POOL};
use crate::network::error::LabError;
use crate::network::namespaces::{Lab, expect, find_program};
use crate::network::system_under_test::{Daemon, until};
use serde::Serialize;
use std::fmt::Write as _;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

const FRR_PROGRAMS: &str = "/usr/lib/frr";
/// The timing of BFD is the default of nodes and of FRR.
pub(crate) const BIRD_COMMON: &str = "log stderr all;\nprotocol device {}\n\
                           protocol bfd { interface \"*\" { interval 300 ms; multiplier 3; }; }\n";
/// BIRD otherwise waits 5 s before a session, and a minute after a failed one.
pub(crate) const BIRD_EAGER: &str =
    "connect delay time 1; connect retry time 1; error wait time 1, 1;";

/// The programs that can be a router.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "UPPERCASE")]
pub(crate) enum Brand {
    Frr,
    Bird,
}

impl Brand {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Frr => "FRR",
            Self::Bird => "BIRD",
        }
    }

    /// Starts the router of a segment. It accepts any host there, and spreads packets over all.
    pub(crate) fn start(self, lab: &Lab, segment: &Segment) -> Result<Vec<Daemon>, LabError> {
        match self {
            Self::Frr => start_frr(lab, segment.router, frr_router(segment), &[]),
            Self::Bird => Ok(vec![start_bird(lab, segment.router, &bird_router(segment))?]),
        }
    }
}

pub(crate) fn start_bird(lab: &Lab, host: Host, config: &str) -> Result<Daemon, LabError> {
    find_program("bird")?;
    let file = lab.write(&format!("bird-{host}.conf"), config)?;
    let mut command = lab.command(host, "bird");
    command.args(["-f", "-c"]).arg(&file).arg("-s").arg(file.with_extension("ctl"));
    Daemon::start(lab, command, &format!("bird-{host}.log"))
}

/// Runs a command of `birdc` at a host's BIRD. That answers only after it has read its file.
pub(crate) fn ask_bird(lab: &Lab, host: Host, words: &str) -> String {
    let mut command = std::process::Command::new("birdc");
    command.arg("-s").arg(lab.directory().join(format!("bird-{host}.ctl")));
    let said = expect(command.arg(words)).map(|it| it.stdout).unwrap_or_default();
    String::from_utf8_lossy(&said).into_owned()
}

/// Returns the routes that all sessions or static protocols of a host's BIRD have brought in.
pub(crate) fn bird_routes(lab: &Lab, host: Host) -> u64 {
    let count =
        |line: &str| line.split_once("Routes:")?.1.split_whitespace().next()?.parse::<u64>().ok();
    ask_bird(lab, host, "show protocols all").lines().filter_map(count).sum()
}

fn bird_router(segment: &Segment) -> String {
    let mut text = format!("{BIRD_COMMON}router id {};\n", segment.of_router()[0]);
    let keys = [format!("password \"{KEY}\";"), String::new()];
    for (at, family) in ["ipv4", "ipv6"].into_iter().enumerate() {
        let own = &segment.of_router()[at];
        let network = &segment.networks(0)[at];
        let behind = segment.behind[at];
        let key = &keys[at];
        let own_as = segment.router_as;
        let _ = write!(
            text,
            "protocol kernel {{ merge paths on; {family} {{ export where source = RTS_BGP; }}; }}\n\
             protocol static {{ {family}; route {behind} blackhole; }}\n\
             protocol bgp {{ local {own} as {own_as}; neighbor range {network} as {NODES_AS};\n\
             interface \"segment\"; dynamic name \"{family}_\"; bfd on; {key} {BIRD_EAGER}\n\
             {family} {{ import all; export where source = RTS_STATIC; }}; }}\n"
        );
    }
    text
}

/// Starts BIRD on a host in the middle. It announces what a node would, over IPv4.
pub(crate) fn start_bird_host(lab: &Lab, host: u16) -> Result<Daemon, LabError> {
    let mut text = format!("{BIRD_COMMON}router id {};\n", SEGMENTS[0].of_host(host)[0]);
    for (segment, prefix) in SEGMENTS.iter().zip(["0.0.0.0/0", POOL]) {
        let [own, _] = segment.of_host(host);
        let [router, _] = segment.of_router();
        lab.ip(Host::Node(host), &format!("addr replace {own}/24 dev {}\n", segment.side))?;
        let _ = write!(
            text,
            "protocol static {{ ipv4; route {prefix} blackhole; }}\n\
             protocol bgp {{ local {own} as {NODES_AS}; neighbor {router} as {}; bfd on;\n\
             password \"{KEY}\"; {BIRD_EAGER}\n\
             ipv4 {{ import none; export where net = {prefix}; }}; }}\n",
            segment.router_as
        );
    }
    start_bird(lab, Host::Node(host), &text)
}

fn frr_router(segment: &Segment) -> String {
    let [id, _] = segment.of_router();
    let [v4, v6] = segment.networks(0);
    let Segment { router_as, behind: [behind_v4, behind_v6], .. } = segment;
    format!(
        "route-map ALL permit 10\n\
         route-map GLOBAL permit 10\n set ipv6 next-hop prefer-global\n\
         router bgp {router_as}\n bgp router-id {id}\n no bgp network import-check\n\
         neighbor V4 peer-group\n neighbor V4 remote-as {NODES_AS}\n neighbor V4 password {KEY}\n\
         neighbor V4 bfd\n bgp listen range {v4} peer-group V4\n\
         neighbor V6 peer-group\n neighbor V6 remote-as {NODES_AS}\n\
         neighbor V6 bfd\n bgp listen range {v6} peer-group V6\n\
         address-family ipv4 unicast\n no neighbor V6 activate\n network {behind_v4}\n\
         neighbor V4 route-map ALL in\n neighbor V4 route-map ALL out\n exit-address-family\n\
         address-family ipv6 unicast\n neighbor V6 activate\n network {behind_v6}\n\
         neighbor V6 route-map GLOBAL in\n neighbor V6 route-map ALL out\n"
    )
}

/// Runs a command of `vtysh` at a host's FRR.
pub(crate) fn ask_frr(lab: &Lab, host: Host, words: &str) -> Result<Vec<u8>, LabError> {
    let mut command = std::process::Command::new("vtysh");
    command.arg("--vty_socket").arg(lab.directory().join(format!("frr-{host}")));
    expect(command.args(["-c", words])).map(|it| it.stdout)
}

/// Starts FRR with a configuration and further flags for `bgpd`.
pub(crate) fn start_frr(
    lab: &Lab,
    host: Host,
    config: String,
    flags: &[&str],
) -> Result<Vec<Daemon>, LabError> {
    if !Path::new(FRR_PROGRAMS).join("bgpd").exists() {
        return Err(LabError::Missing("frr"));
    }
    let name = format!("frr-{host}");
    let directory = lab.directory().join(&name);
    // The directory does not exist in a new lab.
    let _ = std::fs::remove_dir_all(&directory);
    // The daemons create their sockets as the user `frr`.
    std::fs::create_dir(&directory)
        .and_then(|()| std::fs::set_permissions(&directory, PermissionsExt::from_mode(0o1777)))
        .map_err(LabError::file(&directory))?;
    let start = |(program, config): (&str, String)| {
        let file = lab.write(&format!("{name}/{program}.conf"), &config)?;
        let mut command = lab.command(host, "sh");
        // A killed daemon would leave files there. `ip netns exec` keeps the mount to itself.
        command.args(["-c", "mount -t tmpfs none /var/tmp && exec \"$@\"", "sh"]);
        command.arg(Path::new(FRR_PROGRAMS).join(program)).args(["-P", "0", "--log", "stdout"]);
        command.arg("-f").arg(&file).arg("-i").arg(file.with_extension("pid"));
        command.arg("-z").arg(directory.join("zserv")).arg("--vty_socket").arg(&directory);
        if program == "bfdd" {
            command.arg("--bfdctl").arg(file.with_extension("sock"));
        } else if program == "bgpd" {
            command.args(flags);
        }
        let daemon = Daemon::start(lab, command, &format!("{name}-{program}.log"))?;
        until(program, || Ok(file.with_extension("vty").exists())).map(|()| daemon)
    };
    let programs = [("zebra", String::new()), ("bfdd", String::new()), ("bgpd", config)];
    programs.into_iter().map(start).collect()
}
