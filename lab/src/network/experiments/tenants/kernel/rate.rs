//! Compares bulk TCP of a tenant with that of the cluster's own chain, through one node.

use super::super::Plan;
use super::super::report::Findings;
use super::super::testbed::Testbed;
use super::flows::Download;
use super::network::{Host, Network};
use super::packet_counts;
use crate::median;
use crate::network::error::LabError;
use crate::network::experiments::speed::meter;
use crate::network::kernel_share::PacketCounts;
use nearstate_text::grouped;
use serde_json::json;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

const NAME: &str = "tenant in the kernel";
const DOWNLOADS: usize = 4;
/// With a smaller share of the kernel, the figure would be that of the packet thread.
const KERNEL_PERCENT_MIN: f64 = 50.0;

/// All rounds of one host.
#[derive(Default)]
struct Turns {
    mbit_s: Vec<f64>,
    packets: PacketCounts,
}

impl Turns {
    fn kernel_percent(&self) -> f64 {
        self.packets.kernel_percent().unwrap_or_default()
    }
}

pub(super) fn run(
    plan: &Plan,
    network: &Network,
    bed: &Testbed,
    findings: &mut Findings,
) -> Result<(), LabError> {
    let mut both = [Turns::default(), Turns::default()];
    for round in 0..plan.rounds.count as usize {
        for at in [round % 2, 1 - round % 2] {
            let before = packet_counts(bed)?;
            match measure(plan, network, &network.hosts[at]) {
                Ok(mbit_s) => both[at].mbit_s.push(mbit_s),
                Err(error) => {
                    findings.verdict(NAME, Some(error.to_string()));
                    return Ok(());
                }
            }
            let packets = packet_counts(bed)?.since(before);
            both[at].packets = [both[at].packets, packets].into_iter().sum();
        }
    }
    let [own, tenant] = &both;
    report(own, tenant, findings);
    Ok(())
}

/// Returns the payload that reaches the host, in Mbit/s.
fn measure(plan: &Plan, network: &Network, host: &Host) -> Result<f64, LabError> {
    let downloads = (0..DOWNLOADS).map(|_| Download::open(network, host, 0));
    let mut downloads = downloads.collect::<Result<Vec<_>, _>>()?;
    let received = &AtomicU64::new(0);
    let generators = downloads.iter_mut().map(|download| {
        move |ended: &AtomicBool| {
            while !ended.load(Ordering::Relaxed) {
                received.fetch_add(download.step()? as u64, Ordering::Relaxed);
            }
            Ok(())
        }
    });
    let arrived = || Ok(received.load(Ordering::Relaxed));
    Ok(meter::measure(generators, arrived, plan.rounds.time)?.rate * 8.0 / 1e6)
}

fn report(own: &Turns, tenant: &Turns, findings: &mut Findings) {
    let mut ratios = Vec::from_iter(tenant.mbit_s.iter().zip(&own.mbit_s).map(|(a, b)| a / b));
    ratios.sort_unstable_by(f64::total_cmp);
    let [ratio, with, without] =
        [&ratios, &tenant.mbit_s, &own.mbit_s].map(|all| median(all).unwrap_or_default());
    let [percent, own_percent] = [tenant, own].map(Turns::kernel_percent);
    let note = format!(
        "Mbit/s of TCP against `default`; the kernel forwarded {percent:.2} % and \
         {own_percent:.2} % of the packets; rounds from {:.2} to {:.2}",
        ratios[0],
        ratios[ratios.len() - 1]
    );
    let result = format!("{} of {}", grouped(with as u64), grouped(without as u64));
    findings.ratio(NAME, &result, ratio, "0.95", note);
    let is_empty = [with, without].contains(&0.0).then(|| "no data has passed".to_owned());
    let stays_out = (percent.min(own_percent) < KERNEL_PERCENT_MIN).then(|| {
        format!("the kernel forwarded {percent:.0} % for it, and {own_percent:.0} % for `default`")
    });
    findings.case(NAME, is_empty.or(stays_out));
    let figures = json!({
        "mbit_s": with, "mbit_s_without": without, "ratio": ratio,
        "kernel_percent": percent, "kernel_percent_without": own_percent,
        "rounds": tenant.mbit_s, "rounds_without": own.mbit_s,
    });
    findings.detail(NAME, figures);
}
