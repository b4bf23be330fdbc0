//! Says whether all is well, and if not, what to do. Pure.
//!
//! The findings are those of `nearstate status`, and those that need the load or the pools.

use super::parts::{Tone, amount, prose};
use super::readings::Snapshot;
use maud::{Markup, html};
use nearstate_control::{Finding, NEARLY_FULL_PERCENT, NodeLoad, PoolUse, Severity, Subject};
use nearstate_nf_node::DropReason;
use nearstate_text::{counted, grouped};

/// Busy share of a packet thread from which it has no reserve for a burst.
const BUSY_SHARE_MAX: f64 = 0.9;

/// The drops that mean a lack of room, with the remedy for each.
const REFUSALS: [(DropReason, &str); 3] = [
    (DropReason::TableFull, "`nearstate capacity` makes the tables larger."),
    (DropReason::PortsExhausted, "Add external addresses to the NAT in the settings."),
    (DropReason::DiskFull, "Make room on the disks; `nearstate store stat` shows them."),
];

/// All faults, the most urgent first.
pub(super) fn findings(snapshot: &Snapshot, pools: &[PoolUse]) -> Vec<Finding> {
    let mut all = snapshot.status.findings();
    all.extend(snapshot.loads.iter().filter_map(of_load));
    all.extend(REFUSALS.iter().filter_map(|(reason, advice)| {
        let rates = snapshot.loads.iter().filter_map(|load| load.drop_rates.get(reason.name()));
        let rate: f64 = rates.sum();
        let summary = format!("{} packets a second are dropped as {reason}.", amount(rate));
        (rate > 0.0).then(|| Finding::critical(Subject::Room, summary, *advice))
    }));
    all.extend(pools.iter().filter_map(of_pool));
    all.sort_by_key(|finding| finding.severity);
    all
}

fn of_load(load: &NodeLoad) -> Option<Finding> {
    (!load.is_stalled && load.busy_share > BUSY_SHARE_MAX).then(|| {
        Finding::warning(
            Subject::Node(load.id),
            format!("A packet thread of {} is {:.0} % busy.", load.name, load.busy_share * 100.0),
            "Rebalance if other nodes have less to do. Otherwise add nodes or packet threads.",
        )
    })
}

fn of_pool(pool: &PoolUse) -> Option<Finding> {
    let percent = pool.total.percent();
    (percent > NEARLY_FULL_PERCENT as f64).then(|| {
        Finding::warning(
            Subject::Room,
            format!("Hosts have {percent:.0} % of the port blocks of pool {}.", pool.pool),
            "Add external addresses to the NAT in the settings. `nearstate nat subscribers` lists \
             the hosts with the most ports.",
        )
    })
}

const fn tone(finding: &Finding) -> Tone {
    if matches!(finding.severity, Severity::Critical) { Tone::Bad } else { Tone::Warn }
}

/// The answer in one line, and the findings below it.
pub(super) fn verdict(snapshot: &Snapshot, findings: &[Finding]) -> Markup {
    let status = &snapshot.status;
    let worst = findings.first().map_or(Tone::Good, tone);
    let answering = status.members.iter().filter(|member| member.report().is_some()).count();
    html! {
        section.card {
            .verdict.(worst) {
                (worst.icon())
                div {
                    h2 aria-live="polite" {
                        @match worst {
                            Tone::Good => "All is well",
                            Tone::Bad => "Traffic is affected",
                            _ => "The cluster serves, but needs attention",
                        }
                    }
                    p.quiet {
                        (counted(answering, "node")) " · "
                        (grouped(status.map.slots.into())) " slots in "
                        (counted(status.map.shards.len().saturating_sub(1), "shard")) " · "
                        (status.replicas_present()) " of "
                        (counted(status.map.replicas_wanted.into(), "replica"))
                    }
                }
            }
            @if !findings.is_empty() {
                ul.findings {
                    @for finding in findings {
                        li.(tone(finding)) {
                            p { b { (prose(&finding.summary)) } }
                            p.quiet { (prose(&finding.advice)) }
                        }
                    }
                }
            }
        }
    }
}
