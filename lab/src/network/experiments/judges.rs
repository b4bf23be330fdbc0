//! Tests the system in the middle with third-party clients ("judges"). Linux must pass the same
//! cases, and a faulty host must fail them: a case that it passes proves nothing. A cluster is
//! tested twice, the second time while the node that owns most slots is killed.

mod transfers;

use super::{Options, dying_backend};
use crate::network::address_plan::{
    GATEWAY_INSIDE, Host, SERVER, SERVER_DEAF, SERVER_SECOND, SERVER_V6, client, client_v6,
};
use crate::network::check;
use crate::network::cluster::Accident;
use crate::network::error::LabError;
use crate::network::namespaces::{Lab, find_program};
use crate::network::narrow_link::NarrowLink;
use crate::network::report::LabReport;
use crate::network::servers::JudgeServers;
use crate::network::system_under_test::{Standing, System};
use crate::network::tunnels::IPSEC_SERVER;
use nearstate_text::{Align, TextTable};
use serde_json::{Map, Value, json};
use std::sync::mpsc::channel;

/// Default systems.
const SYSTEMS: &[System] = &[System::Nftables, System::Wrong, System::Cluster];

/// The runs of a system, with their column titles. A cluster has a second run, in which the node
/// that owns most slots is killed as soon as the first case has ended.
fn trials(system: System) -> Vec<(&'static str, System, Option<Accident>)> {
    let mut trials = vec![(system.name(), system, None)];
    if system == System::Cluster {
        trials.push(("cluster, killed", system, Some(Accident::Kill)));
    }
    trials
}

/// Timeout of a case in seconds.
const PATIENCE: &str = "25";

/// One case: a script that exits with 0 if the client works.
struct Case {
    name: &'static str,
    /// The client program. Without it the case is left out.
    judge: &'static str,
    /// The host on which the client runs.
    host: Host,
    script: &'static str,
}

const fn inside(name: &'static str, judge: &'static str, script: &'static str) -> Case {
    Case { name, judge, host: Host::Clients, script }
}

/// All cases run at the same time. Some of them pause, because an idle flow must not expire too
/// early.
const CASES: &[Case] = &[
    // Linux keeps the source port if it is free, so the test needs two hosts with the same port.
    // The client sends one request, which may be lost with a node, so it gets a second attempt.
    inside(
        "mapping (coturn)",
        "turnutils_natdiscovery",
        "ask() { turnutils_natdiscovery -m -L $1 -l 40000 $SERVER \
         | grep 'NAT with Endpoint Independent Mapping!'; }; \
         for from in $CLIENT $CLIENT_SECOND; do ask $from || ask $from || exit 1; done",
    ),
    inside(
        "mapping (stun)",
        "stun",
        "stun $SERVER:4478 -i $CLIENT -p 41000 | grep 'Independent Mapping'",
    ),
    inside(
        "mapping, in fragments (coturn)",
        "turnutils_natdiscovery",
        "ask() { turnutils_natdiscovery -m -P -L $CLIENT -l 42000 $SERVER \
         | grep 'NAT with Endpoint Independent Mapping!'; }; ask || ask",
    ),
    // A second socket asks the server to reply to the first one's mapping, which was idle
    // meanwhile.
    inside(
        "a quiet mapping (coturn)",
        "turnutils_natdiscovery",
        "ask() { turnutils_natdiscovery -t -T 4 -L $CLIENT -l 43000 $SERVER \
         | grep 'response 2'; }; ask || ask",
    ),
    inside(
        "one connection, two requests with a pause (curl)",
        "curl",
        "curl -sS --fail --rate 24/m -o /dev/null -o /dev/null -w '%{num_connects} new ' \
         http://$SERVER/content http://$SERVER/content | grep '1 new 0 new'",
    ),
    inside(
        "many connections, many requests (wrk)",
        "wrk",
        "wrk -t1 -c20 -d3s http://$SERVER:8080/content > $DIR/wrk.$$; cat $DIR/wrk.$$; \
         grep -q 'requests in' $DIR/wrk.$$ && ! grep -E 'Socket errors|Non-2xx' $DIR/wrk.$$",
    ),
    inside(
        "a quiet shell (ssh)",
        "ssh",
        "ssh -o BatchMode=yes -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null \
         -i $DIR/ssh.user root@$SERVER 'sleep 3; echo still here' | grep 'still here'",
    ),
    inside("TCP at a steady rate (iperf3)", "iperf3", "iperf3 -c $SERVER -p 5201 -t 3 -b 20M"),
    inside(
        "UDP at a steady rate (iperf3)",
        "iperf3",
        // If its first datagram is lost with a killed node, the client waits for the reply for
        // ever.
        "ask() { timeout 12 iperf3 -c $SERVER -p 5202 -t 8 -u -b 5M -l 1200 | grep receiver | \
         grep -E '/[1-9][0-9]+ \\([0-2](\\.[0-9]+)?%\\)'; }; ask || ask",
    ),
    inside(
        "names, and an answer in fragments (dig)",
        "dig",
        "dig +short +tries=2 +time=2 @$SERVER www.lab.test | grep 192.0.2.80 && \
         test $(dig +short +tries=2 +time=2 +ignore +bufsize=4096 @$SERVER big.lab.test TXT \
         | wc -c) -gt 1800",
    ),
    inside(
        "passive FTP, with a slow transfer (vsftpd, curl)",
        "vsftpd",
        "curl -sS --fail --max-time 12 -o $DIR/ftp.$$ ftp://$SERVER/file \
         && cmp $DIR/ftp.$$ $DIR/ftp/file",
    ),
    inside("a large ping (ping)", "ping", "ping -c 15 -i 0.2 -s 3000 -I $CLIENT $SERVER"),
    // By default all probes leave in one burst, which a killed node or a router's limit of ICMP
    // errors can lose as a whole. So each probe waits for the one before.
    inside(
        "the way, hop by hop (traceroute)",
        "traceroute",
        "traceroute -n -N 1 -q 2 -w 2 -m 6 $SERVER > $DIR/hops.$$; cat $DIR/hops.$$; \
         grep -q \"$GATEWAY\" $DIR/hops.$$ && grep -q 10.3.0.254 $DIR/hops.$$",
    ),
    inside(
        "a narrow place on the way (tracepath, iperf3)",
        "tracepath",
        "tracepath -n -m 8 $SERVER_SECOND | grep 'pmtu 1300' && \
         iperf3 -c $SERVER_SECOND -p 5203 -n 300K",
    ),
    inside(
        "a download over a narrow link, its errors lost (curl)",
        "curl",
        "curl -sS --fail --max-time 12 http://$SERVER_DEAF/steady/file | cmp - $DIR/ftp/file",
    ),
    // Some packets may be lost with a node; the tunnel itself must go on.
    inside(
        "an IPsec tunnel (strongSwan)",
        "charon-systemd",
        "export STRONGSWAN_CONF=$DIR/swanctl.conf; \
         swanctl --initiate --child lab --uri unix://$DIR/ipsec.client.vici --timeout 10 && \
         ip link set ipsec0 mtu 1280 && \
         ping -c 30 -i 0.2 -w 10 -s 1200 $IPSEC_SERVER | grep -E '(2[4-9]|30) received' && \
         curl -sS --fail --max-time 5 http://$IPSEC_SERVER/content | cmp - $DIR/www/content",
    ),
    inside(
        "a GRE tunnel (pptp)",
        "pptp",
        "(for n in $(seq 30); do cat $DIR/ppp.frame; sleep 0.2; done) | \
         timeout 15 socat -T 3 - EXEC:\"pptp $SERVER --nolaunchpppd --nohostroute\",pty,raw,echo=0 \
         > $DIR/pptp.$$; test $(grep -ao 'frame of the lab' $DIR/pptp.$$ | wc -l) -ge 24",
    ),
    // Each host loses a ping while it learns the path's MTU, and an accident loses further ones.
    inside(
        "IPv6 (curl, ping)",
        "curl",
        "curl -sS --fail --max-time 5 -g \"http://[$SERVER_V6]/content\" | cmp - $DIR/www/content \
         && ping -c 15 -i 0.2 -s 1400 $SERVER_V6",
    ),
    Case {
        name: "nobody gets in from outside (iperf3)",
        judge: "iperf3",
        host: Host::Servers,
        script: "! iperf3 -c $CLIENT_V6 -p 5204 -t 1 --connect-timeout 1500",
    },
];

pub(super) fn run(lab: &Lab, options: &Options) -> Result<LabReport, LabError> {
    let systems = if options.systems.is_empty() { SYSTEMS } else { &options.systems };
    let runs: Vec<_> = systems.iter().copied().flat_map(trials).collect();
    let _narrow = NarrowLink::set(lab)?;
    let mut columns = vec![("case", Align::Left)];
    columns.extend(runs.iter().map(|(name, ..)| (*name, Align::Left)));
    let all_cases = || CASES.iter().chain(transfers::CASES);
    let mut verdicts = vec![Vec::new(); all_cases().count()];
    let mut cases = Vec::new();
    for (name, system, accident) in &runs {
        eprintln!("{name}: {} judges ...", verdicts.len());
        let mut judged = run_cases(lab, *system, *accident)?;
        judged.extend(transfers::run(lab, *system, *accident)?);
        for ((all, case), verdict) in verdicts.iter_mut().zip(all_cases()).zip(judged) {
            cases.extend(verdict.checked(*system, &format!("{name}, {}", case.name)));
            all.push(verdict);
        }
    }
    let mut table = TextTable::new(&columns);
    let mut found = Vec::new();
    for (case, verdicts) in all_cases().zip(&verdicts) {
        let words = verdicts.iter().map(|verdict| verdict.word().to_owned());
        table.row(std::iter::once(case.name.to_owned()).chain(words).collect(), None);
        let by_system = runs.iter().zip(verdicts).map(|((name, ..), verdict)| {
            let said = json!({ "verdict": verdict.word(), "said": verdict.said() });
            ((*name).to_owned(), said)
        });
        let by_system: Map<String, Value> = by_system.collect();
        found.push(json!({ "case": case.name, "judge": case.judge, "systems": by_system }));
    }
    let dying_backend = dying_backend::judge(lab, &runs, &mut table, &mut cases)?;
    Ok(LabReport {
        name: "judges",
        table,
        json: json!({ "cases": found, "dying_backend": dying_backend }),
        plot: None,
        cases: Some(cases),
    })
}

#[derive(Clone, Debug)]
enum Verdict {
    Passed,
    /// The client failed, with this output.
    Failed(String),
    /// The client is not installed.
    Absent,
}

impl Verdict {
    const fn word(&self) -> &'static str {
        match self {
            Self::Passed => "passed",
            Self::Failed(_) => "failed",
            Self::Absent => "not installed",
        }
    }

    /// Compares the verdict with what the system must get. `None` if the case has not run.
    fn checked(&self, system: System, name: &str) -> Option<check::Case> {
        let failure = match (self, system == System::Wrong) {
            (Self::Absent, _) => return None,
            (Self::Passed, false) | (Self::Failed(_), true) => None,
            (Self::Failed(_), false) => Some("the client failed"),
            (Self::Passed, true) => Some("the client did not notice the faults"),
        };
        Some(check::Case::new(system, name, failure.map(str::to_owned)))
    }

    fn said(&self) -> &str {
        if let Self::Failed(said) = self { said } else { "" }
    }
}

/// Runs [`CASES`] through one system.
fn run_cases(
    lab: &Lab,
    system: System,
    accident: Option<Accident>,
) -> Result<Vec<Verdict>, LabError> {
    // New servers for each run, because old ones may still have broken connections.
    let _servers = JudgeServers::start(lab)?;
    let standing = Standing::start(lab, system)?;
    judge(lab, CASES, || accident.map_or(Ok(()), |accident| standing.harm(accident)))
}

/// Runs cases at the same time. Calls `happen` as soon as the first one has ended.
fn judge(
    lab: &Lab,
    cases: &[Case],
    happen: impl FnOnce() -> Result<(), LabError>,
) -> Result<Vec<Verdict>, LabError> {
    let (over, is_over) = channel();
    std::thread::scope(|scope| {
        let started = cases.iter().map(|case| {
            let over = over.clone();
            scope.spawn(move || {
                let verdict = put(lab, case);
                // Only the first message has a receiver.
                let _ = over.send(());
                verdict
            })
        });
        let started: Vec<_> = started.collect();
        let happened = is_over.recv().map_or(Ok(()), |()| happen());
        let verdicts = started.into_iter().map(|case| case.join().expect("a case does not panic"));
        let verdicts = verdicts.collect();
        happened.map(|()| verdicts)
    })
}

fn put(lab: &Lab, case: &Case) -> Verdict {
    if find_program(case.judge).is_err() {
        return Verdict::Absent;
    }
    let mut command = lab.command(case.host, "timeout");
    command.args([PATIENCE, "sh", "-c", case.script]).stdin(std::process::Stdio::null());
    for (name, value) in [
        ("SERVER", SERVER.to_owned()),
        ("SERVER_SECOND", SERVER_SECOND.to_owned()),
        ("SERVER_DEAF", SERVER_DEAF.to_owned()),
        ("SERVER_V6", SERVER_V6.to_owned()),
        ("IPSEC_SERVER", IPSEC_SERVER.to_owned()),
        ("CLIENT", client(0)),
        ("CLIENT_SECOND", client(1)),
        ("CLIENT_V6", client_v6(0)),
        ("GATEWAY", GATEWAY_INSIDE.to_owned()),
        ("DIR", lab.directory().display().to_string()),
    ] {
        command.env(name, value);
    }
    match command.output() {
        Err(error) => Verdict::Failed(error.to_string()),
        Ok(output) if output.status.success() => Verdict::Passed,
        Ok(output) => {
            let said = [output.stdout, output.stderr].concat();
            Verdict::Failed(String::from_utf8_lossy(&said).trim().to_owned())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_must_work_except_through_the_faulty_host() {
        let fails = |verdict: Verdict, system| {
            verdict.checked(system, "case").map(|case| !check::failures(&[case]).is_empty())
        };
        let failed = || Verdict::Failed(String::new());
        assert_eq!(fails(Verdict::Passed, System::Cluster), Some(false));
        assert_eq!(fails(failed(), System::Cluster), Some(true));
        assert_eq!(fails(Verdict::Passed, System::Wrong), Some(true));
        assert_eq!(fails(failed(), System::Wrong), Some(false));
        assert_eq!(fails(Verdict::Absent, System::Cluster), None);
    }
}
