//! Prints the figures of this benchmark, each with the name of its row and its target.

use crate::measured::Measured;
use crate::report::Report;
use std::error::Error;
use tempfile::TempDir;

/// Minimum targets for rows, for one core of a current machine.
const AIMS: &[(&str, f64)] = &[
    ("nat44_1k_mpps", 20.0),
    ("nat44_64k_mpps", 15.0),
    ("nat44_1m_mpps", 10.0),
    ("nat44_10m_mpps", 8.0),
    ("nat44_two_pipes_of_baseline", 0.95),
    ("nat64_of_nat44", 0.7),
    ("firewall6_of_firewall", 0.9),
    ("nat44_new_baseline_mops", 1.5),
    ("nat44_new_3r_kops", 500.0),
];
/// Minimum targets for all rows with these beginnings.
const GROUP_AIMS: [(&str, f64); 2] = [("limiter_", 0.85), ("interface_", 0.9)];
/// Target for the ratio of each owner-local NAT44 row to its baseline.
const OF_BASELINE: f64 = 0.95;
/// Speeds of VPP's NAT44-ED on an AMD EPYC, and the factors by which these rows aim to exceed them
/// there (docs/development/tuning.md). On other machines they are only a rough guide.
const VPP: [(&str, f64, f64); 3] =
    [("nat44_1k_mpps", 7.5, 3.0), ("nat44_64k_mpps", 3.3, 4.0), ("nat44_1m_mpps", 3.1, 4.0)];

/// The rows of this benchmark.
pub(crate) struct Rows {
    pub(crate) report: Report,
}

impl Rows {
    /// Prints the column headings.
    pub(crate) fn begin(report: Report) -> Self {
        println!(
            "{:<36} {:>10} {:<9} {:>9} {:>12} {:>9}",
            "row", "figure", "unit", "aim", "ns a packet", "allocs"
        );
        Self { report }
    }

    /// Creates a temporary directory for shared regions, on tmpfs as in a node.
    pub(crate) fn directory() -> Result<TempDir, Box<dyn Error>> {
        Ok(tempfile::Builder::new().prefix("packet-path").tempdir_in("/dev/shm")?)
    }

    /// Prints and records a figure. `beside` is the rest of its line.
    pub(crate) fn figure(&mut self, name: &str, value: f64, unit: &'static str, beside: &str) {
        let aim = aim_of(name);
        let said = aim.map_or(String::new(), |aim| format!("aim {aim}"));
        println!("{name:<36} {value:>10.3} {unit:<9} {said:>9} {beside}");
        if let Some((_, mpps, factor)) = VPP.iter().find(|(row, ..)| *row == name) {
            println!(
                "    VPP on the reference machine: {mpps} Mpps; aim there: {factor} times that"
            );
        }
        self.report.keep_beside(name, value, unit, aim);
    }

    /// Adds a row for new flows per second.
    pub(crate) fn opened(&mut self, name: &str, ns: f64, what: &str) {
        self.figure(
            &format!("{name}_mops"),
            1e3 / ns,
            "M flows/s",
            &format!("{ns:>12.1} {:>9} {what}", ""),
        );
    }

    /// Adds the rows of one kind of access: packets per second, and the cost of each.
    pub(crate) fn access_row(&mut self, name: &str, measured: &Measured) {
        let (suffix, what) = measured.row;
        let Measured { ns, allocations, share, .. } = *measured;
        let name = format!("{name}{suffix}");
        let beside = format!("{ns:>12.1} {allocations:>9.3} {what}");
        self.figure(&format!("{name}_mpps"), measured.mpps(), "Mpps", &beside);
        if share < 1.0 {
            println!("    {:.4} % of its reads took another way", 100.0 * (1.0 - share));
        }
        if measured.late > 0 {
            println!("    {} packets waited too long for the store", measured.late);
        }
        self.report.keep(format!("{name}_ns"), ns, "ns/packet");
        self.report.keep(format!("{name}_allocs"), allocations, "1/packet");
    }

    /// Adds the rows of all kinds of access, and the ratio of owner-local to baseline.
    pub(crate) fn access_rows(&mut self, name: &str, measured: &[Measured]) {
        for one in measured {
            self.access_row(name, one);
        }
        let find = |suffix| measured.iter().find(|one| one.row.0 == suffix).map(Measured::mpps);
        if let (Some(baseline), Some(local)) = (find("_baseline"), find("")) {
            let name = format!("{name}_of_baseline");
            self.figure(&name, local / baseline, "", "");
        }
    }

    /// Adds the same rows, and the outgoing bits per second.
    pub(crate) fn goodput(&mut self, name: &str, measured: &[Measured]) {
        self.access_rows(name, measured);
        for one in measured {
            let name = format!("{name}{}_gbps", one.row.0);
            self.figure(&name, one.gbps(), "Gbit/s", "");
        }
    }
}

fn aim_of(name: &str) -> Option<f64> {
    let is_ratio = name.starts_with("nat44_") && name.ends_with("_of_baseline");
    let found = AIMS.iter().find(|(row, _)| *row == name).map(|(_, aim)| *aim);
    let of_group = GROUP_AIMS.iter().find(|(start, _)| name.starts_with(start));
    found.or(of_group.map(|(_, aim)| *aim)).or(is_ratio.then_some(OF_BASELINE))
}
