//! New flows through a firewall with 100 rules, with 10,000 rules, and with 100,000 prefixes.
//!
//! The ends of flows and rules are scattered over the same addresses, so searches take different
//! ways through the index. All rules allow, so each packet opens a flow in the baseline's table.

use crate::rows::Rows;
use nearstate_lab::packet_path::function::FUNCTIONS;
use nearstate_lab::packet_path::loopback::{Loopback, open};
use nearstate_lab::packet_path::tables::{SLOTS, baseline, shape};
use nearstate_lab::packet_path::traffic::Traffic;
use nearstate_nf_node::chain::Chain;
use nearstate_nf_node::config::chain::{ChainConfig, SetConfig};
use nearstate_nf_node::config::files::{FileContent, SettingsFile};
use nearstate_nf_node::packet::PacketBuilder;
use nearstate_nf_node::pipe::SteeredChain;
use nearstate_placement::Side;
use nearstate_store::Endpoint;
use nearstate_store::host::clock;
use std::error::Error;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Instant;

/// Number of runs of each case, in turn; the result is their median.
const FILLS: usize = 7;

struct Case {
    row: &'static str,
    rules: u32,
    prefixes: u32,
    counts: bool,
}

const CASES: [Case; 4] = [
    Case { row: "rules_100_mops", rules: 100, prefixes: 0, counts: false },
    Case { row: "rules_10k_mops", rules: 10_000, prefixes: 0, counts: false },
    Case { row: "rules_set_100k_mops", rules: 100, prefixes: 100_000, counts: false },
    Case { row: "rules_100_counted_mops", rules: 100, prefixes: 0, counts: true },
];

/// Returns a number of this many bits. Consecutive numbers give distant ones.
const fn scattered(number: u32, bits: u32) -> u32 {
    number.wrapping_mul(0x9e37_79b1) >> (32 - bits)
}

const fn host(number: u32) -> Ipv4Addr {
    Ipv4Addr::from_bits((10 << 24) + scattered(number, 16))
}

const fn network(number: u32) -> Ipv4Addr {
    Ipv4Addr::from_bits((32 << 24) + (scattered(number, 21) << 8))
}

fn rule(number: u32) -> String {
    let port = 1 + number % 1000;
    match number % 4 {
        0 => format!("allow out any from {}\n", host(number)),
        1 => format!("allow out udp to {}/24 port 53,{port}\n", network(number)),
        2 => format!("allow out tcp,udp from {} to any port {port}\n", host(number)),
        _ => format!("allow out udp from {} to {}/24\n", host(number), network(number)),
    }
}

impl Case {
    fn config(&self) -> Result<ChainConfig, Box<dyn Error>> {
        let file = |text: String| Some(SettingsFile::new(self.row, FileContent::new(&text)));
        let mut config = ChainConfig::named(&["firewall"])?;
        let firewall = config.firewall.get_or_insert_default();
        firewall.rules_file = file((0..self.rules).map(rule).collect());
        firewall.count_rules = self.counts;
        if self.prefixes > 0 {
            firewall.rules.push("allow out any to @listed".to_owned());
            let mut set = SetConfig::default();
            set.name = "listed".to_owned();
            set.file =
                file((0..self.prefixes).map(|it| network(it).to_string() + "/24\n").collect());
            config.sets.push(set);
        }
        Ok(config)
    }
}

/// Measures the rows of this file.
pub(crate) fn run(rows: &mut Rows) -> Result<(), Box<dyn Error>> {
    if !rows.report.wants_any(&CASES.map(|case| case.row)) {
        return Ok(());
    }
    let flows: u32 = if rows.report.quick() { 1 << 17 } else { 1 << 20 };
    let mut traffic = Traffic::with_capacity(flows as usize);
    for flow in 0..flows {
        let from = Endpoint::v4(host(flow).octets(), 2000 + (flow >> 8) as u16);
        let to = Endpoint::v4(network(flow * 7).octets(), 1 + (flow % 1000) as u16);
        traffic.push(Side::Inside, &PacketBuilder::udp(from, to).payload(&[0; 18]).build());
    }
    let firewall = FUNCTIONS.iter().find(|it| it.name == "firewall").ok_or("no firewall")?;
    let mut times = CASES.map(|_| Vec::new());
    let mut loads_ms = [0; CASES.len()];
    for (at, case) in CASES.iter().enumerate().cycle().take(FILLS * CASES.len()) {
        let config = case.config()?;
        let began = Instant::now();
        let chain = SteeredChain::new(Arc::new(Chain::new(&config, SLOTS)?), 7);
        loads_ms[at] = began.elapsed().as_millis();
        let directory = Rows::directory()?;
        let (_, shape) = firewall.chain(flows, shape(directory.path().join("rules")))?;
        let mut pipe = Loopback::new(&chain, baseline(&shape)?, shape.capacity, clock::boot_now);
        times[at].push(open(&mut pipe, &traffic, 0, traffic.len()));
    }
    let medians = times.map(|mut all| *all.select_nth_unstable_by(FILLS / 2, f64::total_cmp).1);
    for ((case, ns), load_ms) in CASES.iter().zip(medians).zip(loads_ms) {
        let share = medians[0] / ns;
        let beside = format!("{ns:>12.1} {:>9} {share:.2} of 100 rules, built in {load_ms} ms", "");
        rows.figure(case.row, 1e3 / ns, "M flows/s", &beside);
    }
    Ok(())
}
