//! Runs Suricata inline over a load, in one packet thread.

use super::figures::Cost;
use super::{Failure, Load};
use crate::usage::{private_bytes, ticked_time};
use nearstate_nf_node::port::capture::CaptureWriter;
use nearstate_store::host::own_files::{self, PRIVATE};
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

const PROGRAM: &str = "suricata";
/// Words in the lines of its log before the first packet, and after the last one.
const STARTED: &str = "ngine started";
const STOPPING: &str = "Stopping engine";
/// An error shows so many lines of the log.
const TOLD_LINES: usize = 5;

/// The installed program.
pub(super) struct Suricata {
    pub(super) version: String,
    directory: PathBuf,
}

/// The result of one run.
pub(super) struct Run {
    pub(super) cost: Cost,
    /// The memory before the first packet.
    pub(super) private_bytes: u64,
    /// The lines of EVE.
    pub(super) alerts: String,
}

impl Suricata {
    /// Returns `None` if the program is not installed.
    pub(super) fn find(directory: &Path) -> Option<Self> {
        let said = Command::new(PROGRAM).arg("-V").output().ok()?.stdout;
        let said = String::from_utf8_lossy(&said);
        let version = said.split_whitespace().skip_while(|word| *word != "version").nth(1)?;
        Some(Self { version: version.to_owned(), directory: directory.to_owned() })
    }

    pub(super) fn run(&self, load: &Load) -> Result<Run, Failure> {
        eprintln!("{}: Suricata", load.name);
        let file = |ending| self.directory.join(format!("{}.{ending}", load.name));
        let mut capture = CaptureWriter::create(&file("pcap"))?;
        for number in 0..load.script.len() as u32 {
            capture.write(load.script.at_us(number) * 1_000, load.script.frame(number))?;
        }
        capture.finish()?;
        own_files::write(&file("yaml"), PRIVATE, configuration(load).as_bytes())?;
        // Suricata appends to the alerts of an earlier run.
        own_files::write(&file("suricata.json"), PRIVATE, &[])?;
        let mut command = Command::new(PROGRAM);
        command.args(["--runmode", "single", "--simulate-ips", "-k", "none"]);
        command.arg("-c").arg(file("yaml")).arg("-r").arg(file("pcap"));
        command.arg("-l").arg(&self.directory).arg("-S").args(&load.settings.rules);
        let (log, writer) = std::io::pipe()?;
        let mut child =
            command.stdin(Stdio::null()).stderr(writer.try_clone()?).stdout(writer).spawn()?;
        // The command keeps the pipe open.
        drop(command);
        let mut started = None;
        let mut stopped = None;
        let mut lines = Vec::new();
        for line in BufReader::new(log).split(b'\n').map_while(Result::ok) {
            let line = String::from_utf8_lossy(&line).into_owned();
            if line.contains(STARTED) {
                started = Some((ticked_time(child.id()), private_bytes(child.id())));
            } else if line.contains(STOPPING) {
                stopped = Some(ticked_time(child.id()));
            }
            lines.push(line);
        }
        let is_good = child.wait()?.success();
        let (true, Some((before, private_bytes)), Some(after)) = (is_good, started, stopped) else {
            let last = lines[lines.len().saturating_sub(TOLD_LINES)..].join("\n");
            return Err(format!("Suricata has failed; --no-suricata leaves it out:\n{last}").into());
        };
        let alerts = String::from_utf8_lossy(&std::fs::read(file("suricata.json"))?).into_owned();
        let processor_s = after?.saturating_sub(before?).as_secs_f64();
        let cost = Cost { processor_s, alerts: alerts.lines().count(), drops: Default::default() };
        Ok(Run { cost, private_bytes, alerts })
    }
}

/// Returns settings that inspect the same bytes as a node does, and write only alerts.
fn configuration(load: &Load) -> String {
    let depth_bytes = load.settings.depth_bytes.unwrap_or(1 << 20);
    format!(
        "%YAML 1.1
---
vars:
  address-groups:
    HOME_NET: '[192.168.0.0/16,10.0.0.0/8,172.16.0.0/12]'
    EXTERNAL_NET: '!$HOME_NET'
  port-groups: {{HTTP_PORTS: '80'}}
exception-policy: ignore
stats: {{enabled: no}}
unix-command: {{enabled: no}}
logging: {{default-log-level: notice, outputs: [console: {{enabled: yes}}]}}
outputs:
  - eve-log: {{enabled: yes, filetype: regular, filename: {name}.suricata.json, types: [alert]}}
stream:
  inline: yes
  midstream: true
  drop-invalid: no
  checksum-validation: no
  reassembly: {{depth: {depth_bytes}}}
app-layer:
  protocols:
    http:
      enabled: yes
      libhtp:
        default-config:
          personality: IDS
          request-body-limit: 102400
          response-body-limit: 102400
",
        name = load.name
    )
}
