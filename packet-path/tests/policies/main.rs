//! Policies decide on whole conversations, with a random node for each packet and with kills.

mod domains;
mod signatures;
mod suricata;
mod talks;

use nearstate_packet_path::extension::{Fate, TestCluster};
use nearstate_placement::Side;
use nearstate_store::splitmix::splitmix64;
use talks::{Talk, progress};

const HOME_NET: &str = "[10.0.0.0/24,2001:db8:1::/64]";
/// A node dies before one of so many packets.
const KILL_ONE_OF: usize = 40;

struct Dice(u64);

impl Dice {
    fn below(&mut self, bound: usize) -> usize {
        splitmix64(&mut self.0) as usize % bound
    }
}

struct Gateway {
    cluster: TestCluster,
    dice: Dice,
    /// The port of the last client.
    port: u16,
    /// Those that the nodes had written before a kill.
    written: Vec<nearstate_inspect::Alert>,
}

impl Gateway {
    fn new(chain: &str) -> Self {
        let cluster = TestCluster::new(&format!("[chain]\n{chain}\n")).unwrap();
        Self { cluster, dice: Dice(1), port: 40_000, written: Vec::new() }
    }

    fn with_ips(rules: &str, keys: &str) -> Self {
        let rules = Vec::from_iter(numbered(rules).lines().map(str::to_owned));
        Self::new(&format!(
            "functions = ['firewall', 'ips']\n[chain.ips]\nunsupported = 'refuse'\n\
             variables.HOME_NET = '{HOME_NET}'\nrules = {rules:?}\n{keys}"
        ))
    }

    fn send(&mut self, side: Side, frame: &[u8]) -> Fate {
        if self.dice.below(KILL_ONE_OF) == 0 {
            self.written.extend(self.cluster.take_alerts());
            self.cluster.kill(self.dice.below(TestCluster::NODES));
        }
        self.cluster.send(self.dice.below(TestCluster::NODES), side, frame)
    }

    fn progress(&mut self, talk: &Talk) -> usize {
        self.port += 1;
        let all = talk.frames(self.port);
        let passes = all.iter().map(|it| matches!(self.send(it.side, &it.frame), Fate::Left(..)));
        progress(&all, &Vec::from_iter(passes))
    }

    fn passes(&mut self, talk: &Talk) -> bool {
        self.progress(talk) == talk.len()
    }
}

/// Gives each rule its line's number. `OUT` stands for the usual ends, and `NAME` for a test.
fn numbered(rules: &str) -> String {
    let rules = rules.replace("OUT", "$HOME_NET any -> $EXTERNAL_NET any");
    let rules = rules.replace("NAME", r#"dotprefix; content:".example.com"; endswith"#);
    let lines = rules.lines().filter_map(|line| line.trim().strip_suffix(')'));
    lines.zip(1..).map(|(line, sid)| format!("{line} sid:{sid};)\n")).collect()
}
