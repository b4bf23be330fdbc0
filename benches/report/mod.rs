//! The report of all benchmarks: the machine, the settings, one line per row, and the rows as JSON.
//!
//! This module measures nothing. A row that cannot be measured appears with its reason, in JSON as
//! well, so that a missing row is not mistaken for a good one.

use nearstate_lab::machine;
use std::error::Error;
use std::fs;
use std::io::Write as _;
use std::path::PathBuf;

/// Options from the command line.
#[derive(Debug, Default)]
pub(crate) struct Options {
    /// Whether runs are short.
    pub(crate) quick: bool,
    /// Prefix of the rows to measure.
    pub(crate) only: String,
    json: Option<PathBuf>,
    /// Options that only this benchmark has.
    more: Vec<String>,
}

/// An option that only one benchmark has: its name and its help text.
pub(crate) type Switch = (&'static str, &'static str);

impl Options {
    /// Parses the options of a benchmark. Ends the process after printing the help (code 0) or an
    /// error (code 2).
    pub(crate) fn read(
        bench: &str,
        switches: &[Switch],
        arguments: impl Iterator<Item = String>,
    ) -> Self {
        let more = switches.iter().map(|(name, what)| format!("\n{name}  {what}"));
        let usage = format!(
            "Usage: cargo bench --bench {bench} -- [OPTIONS]\n\n\
             --quick      shorter runs with a wider spread\n\
             --only NAME  only rows with this prefix\n\
             --json FILE  write the rows to a file as well\n\
             --help       print this help{}",
            more.collect::<String>()
        );
        match Self::parse(switches, arguments) {
            Ok(Some(options)) => options,
            Ok(None) => {
                println!("{usage}");
                std::process::exit(0)
            }
            Err(wrong) => {
                eprintln!("{wrong}\n\n{usage}");
                std::process::exit(2)
            }
        }
    }

    /// Parses the options; `None` if help is requested.
    fn parse(
        switches: &[Switch],
        mut arguments: impl Iterator<Item = String>,
    ) -> Result<Option<Self>, String> {
        let mut options = Self::default();
        while let Some(argument) = arguments.next() {
            match argument.as_str() {
                "--quick" => options.quick = true,
                "--only" => {
                    options.only = arguments.next().ok_or("--only needs the prefix of a name")?;
                }
                "--json" => {
                    options.json = Some(arguments.next().ok_or("--json needs a FILE")?.into());
                }
                // Cargo adds this argument.
                "--bench" => {}
                "--help" | "-h" => return Ok(None),
                other if switches.iter().any(|(name, _)| *name == other) => {
                    options.more.push(argument);
                }
                other => return Err(format!("unknown option {other}")),
            }
        }
        Ok(Some(options))
    }
}

impl Options {
    /// Returns whether an option of this benchmark was given.
    #[allow(dead_code, reason = "not every benchmark has one")]
    pub(crate) fn has(&self, switch: &str) -> bool {
        self.more.iter().any(|name| name == switch)
    }
}

/// The target of a figure.
#[derive(Clone, Copy, Debug)]
#[allow(dead_code, reason = "not every benchmark has aims of both kinds")]
pub(crate) enum Aim {
    AtLeast(f64),
    AtMost(f64),
}

impl Aim {
    const fn figure(self) -> f64 {
        let (Self::AtLeast(figure) | Self::AtMost(figure)) = self;
        figure
    }

    fn beside(self, value: f64) -> String {
        let (bound, is_met) = match self {
            Self::AtLeast(figure) => ("at least", value >= figure),
            Self::AtMost(figure) => ("at most", value <= figure),
        };
        let said = format!("aim: {bound} {}", self.figure());
        if is_met { said } else { format!("{said}, MISSED") }
    }
}

struct Row {
    name: String,
    unit: &'static str,
    /// The target, if there is one.
    aim: Option<f64>,
    /// The value, or why there is none.
    value: Result<f64, String>,
}

/// The rows of one run.
pub(crate) struct Report {
    options: Options,
    rows: Vec<Row>,
    /// Targets by row name.
    aims: &'static [(&'static str, Aim)],
    /// Processor times at the start.
    ticks: Ticks,
}

impl Report {
    /// Prints the machine and the settings.
    pub(crate) fn begin(options: Options, settings: &str) -> Self {
        println!("machine: {}", machine());
        println!("settings: {settings}{}", if options.quick { ", quick" } else { "" });
        Self { options, rows: vec![], aims: &[], ticks: Ticks::now() }
    }

    /// Adds targets, which are printed with the rows.
    #[allow(dead_code, reason = "not every benchmark leaves the printing to this file")]
    pub(crate) fn with_aims(mut self, aims: &'static [(&'static str, Aim)]) -> Self {
        self.aims = aims;
        self
    }

    /// Returns whether runs are short.
    pub(crate) fn quick(&self) -> bool {
        self.options.quick
    }

    /// Returns whether to measure this row.
    pub(crate) fn wants(&self, name: &str) -> bool {
        name.starts_with(&self.options.only) || self.options.only.starts_with(name)
    }

    /// Returns whether to measure any of these rows.
    #[allow(dead_code, reason = "not every benchmark measures several rows at once")]
    pub(crate) fn wants_any(&self, names: &[&str]) -> bool {
        names.iter().any(|name| self.wants(name))
    }

    /// Records a row that the benchmark prints itself.
    #[allow(dead_code, reason = "not every benchmark prints rows itself")]
    pub(crate) fn keep(&mut self, name: impl Into<String>, value: f64, unit: &'static str) {
        self.keep_beside(name, value, unit, None);
    }

    /// Records a row that is printed elsewhere, with its minimum target.
    pub(crate) fn keep_beside(
        &mut self,
        name: impl Into<String>,
        value: f64,
        unit: &'static str,
        aim: Option<f64>,
    ) {
        self.rows.push(Row { name: name.into(), unit, aim, value: Ok(value) });
    }

    /// Records and prints a row.
    #[allow(dead_code, reason = "not every benchmark leaves the printing to this file")]
    pub(crate) fn row(&mut self, name: impl Into<String>, value: f64, unit: &'static str) {
        let name = name.into();
        let aim = self.aims.iter().find(|(of, _)| *of == name).map(|(_, aim)| *aim);
        let beside = aim.map(|aim| aim.beside(value)).unwrap_or_default();
        println!("{}", format!("{name:<36} {value:>12.3} {unit:<6} {beside}").trim_end());
        self.keep_beside(name, value, unit, aim.map(Aim::figure));
    }

    /// Records and prints why a row is not measured.
    #[allow(dead_code, reason = "not every benchmark depends on what is installed")]
    pub(crate) fn skip(&mut self, name: impl Into<String>, reason: impl Into<String>) {
        let name = name.into();
        let reason = reason.into();
        println!("{name:<36} {:>12} {reason}", "skipped:");
        self.rows.push(Row { name, unit: "", aim: None, value: Err(reason) });
    }

    /// Prints the share of processor time that the host withheld, and writes the JSON file if
    /// requested.
    pub(crate) fn finish(self) -> Result<(), Box<dyn Error>> {
        println!("machine: {}", Ticks::now().stolen_since(&self.ticks));
        let Some(path) = &self.options.json else { return Ok(()) };
        let row = |Row { name, unit, aim, value }: &Row| match (value, aim) {
            (Ok(value), None) => serde_json::json!({"name": name, "value": value, "unit": unit}),
            (Ok(value), Some(aim)) => {
                serde_json::json!({"name": name, "value": value, "unit": unit, "aim": aim})
            }
            (Err(reason), _) => serde_json::json!({"name": name, "skipped": reason}),
        };
        let rows: serde_json::Value = self.rows.iter().map(row).collect();
        writeln!(fs::File::create(path)?, "{rows:#}")?;
        Ok(())
    }
}

/// Processor time of all processors, in clock ticks.
struct Ticks {
    all: u64,
    /// Time that the host of this virtual machine gave to other guests.
    stolen: u64,
}

impl Ticks {
    fn now() -> Self {
        let stat = fs::read_to_string("/proc/stat").unwrap_or_default();
        let sum = stat.lines().next().unwrap_or_default().split_whitespace().skip(1);
        // Order of the fields: user, nice, system, idle, I/O wait, two kinds of interrupts, stolen.
        let ticks: Vec<u64> = sum.take(8).filter_map(|ticks| ticks.parse().ok()).collect();
        Self { all: ticks.iter().sum(), stolen: ticks.get(7).copied().unwrap_or(0) }
    }

    fn stolen_since(&self, before: &Self) -> String {
        let all = self.all.saturating_sub(before.all).max(1);
        let stolen = self.stolen.saturating_sub(before.stolen);
        format!(
            "its host kept {:.1} % of its processors meanwhile",
            stolen as f64 * 100.0 / all as f64
        )
    }
}
