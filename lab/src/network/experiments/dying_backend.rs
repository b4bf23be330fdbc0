//! The judge of the load balancer: `wrk` counts failed requests while a backend dies.
//!
//! haproxy runs for comparison, with the same check and no retries. Here the lab's inside host has
//! the backends, and its outside host the client. Each packet for a cluster goes to a random node.

use crate::network::address_plan::{Host, client};
use crate::network::check::Case;
use crate::network::cluster::Accident;
use crate::network::error::LabError;
use crate::network::namespaces::{Lab, expect, find_program};
use crate::network::servers::nginx_temporary_paths;
use crate::network::steering::Steering;
use crate::network::system_under_test::{Daemon, Standing, System, until};
use core::fmt;
use nearstate_text::TextTable;
use serde::Serialize;
use serde_json::{Value, json};
use std::time::Duration;

/// The target for a cluster's share of failed requests, as a multiple of haproxy's. The moment of a
/// death between two checks can cause this difference, so a miss is no failure.
const RATIO_TARGET: f64 = 1.2;
/// The case fails above this multiple. A balancer that keeps the dead backend has about 3.
const RATIO_MAX: f64 = 2.0;

const NAME: &str = "a backend dies (wrk)";
const SERVICE: &str = "203.0.113.30";
/// The ports of the backends. The first one dies.
const PORTS: [u16; 3] = [8081, 8082, 8083];
/// The check of both balancers. With many short intervals, the moment of a death matters little.
const INTERVAL_MS: u32 = 200;
const TIMEOUT_MS: u32 = 1000;
const FALL: u32 = 6;
const RISE: u32 = 2;
/// Runs of `wrk`, each with one death.
const DEATHS: usize = 4;
/// Time from the start of `wrk` to the death.
const LEAD: Duration = Duration::from_millis(500);
/// The pause limits both balancers to one rate of answers. The `delay` of `wrk` does not.
/// The script removes a file to tell that it has begun.
const SCRIPT: &str = "wrk.headers.Connection = 'close'
function init(arguments) os.remove(arguments[1]) end
local ffi = require('ffi')
ffi.cdef('int usleep(unsigned)')
function response() ffi.C.usleep(3000) end
function done(summary)
  local e = summary.errors
  print('counts', summary.requests, e.connect + e.read + e.write + e.status + e.timeout)
end
";

/// The requests of all runs through one balancer.
#[derive(Clone, Copy, Debug, Default, Serialize)]
struct Requests {
    answered: u64,
    failed: u64,
}

impl Requests {
    /// Returns the share of failed requests, as a multiple of that of another balancer.
    fn ratio_to(self, other: Self) -> f64 {
        let share = |it: Self| it.failed as f64 / (it.answered + it.failed) as f64;
        share(self) / share(other)
    }

    /// Adds the last line of [`SCRIPT`].
    fn plus(self, said: &str) -> Option<Self> {
        let (answered, failed) = said.rsplit_once("counts\t")?.1.trim().split_once('\t')?;
        let [answered, failed] = [answered, failed].map(|count| count.parse::<u64>().ok());
        Some(Self { answered: self.answered + answered?, failed: self.failed + failed? })
    }
}

impl fmt::Display for Requests {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {} failed", self.failed, self.answered + self.failed)
    }
}

/// Judges the runs of a cluster, and adds their row and their cases. Returns the figures.
pub(super) fn judge(
    lab: &Lab,
    runs: &[(&str, System, Option<Accident>)],
    table: &mut TextTable,
    cases: &mut Vec<Case>,
) -> Result<Value, LabError> {
    if runs.iter().all(|(_, system, _)| *system != System::Cluster) {
        return Ok(Value::Null);
    }
    let mut row = vec![NAME.to_owned()];
    if let Err(missing) = find_program("wrk").and(find_program("haproxy")) {
        table.row(row, Some(missing.to_string()));
        return Ok(Value::Null);
    }
    eprintln!("{NAME} ...");
    let haproxy = through_haproxy(lab)?;
    let mut note = format!("haproxy: {haproxy}");
    let mut figures = json!({ "haproxy": haproxy });
    for &(name, system, accident) in runs {
        if system != System::Cluster {
            row.push("-".to_owned());
            continue;
        }
        let requests = through_cluster(lab, accident)?;
        let ratio = requests.ratio_to(haproxy);
        // A cluster that stalls has few failed requests too.
        let keeps_up = requests.answered * 2 >= haproxy.answered;
        let passes = keeps_up && ratio <= RATIO_MAX;
        let doubt = if keeps_up { "" } else { ", but too few requests" };
        let said =
            format!("{requests}, {ratio:.2} times haproxy's share (target {RATIO_TARGET}){doubt}");
        note += &format!("; {name}: {said}");
        row.push(if passes { "passed" } else { "failed" }.to_owned());
        cases.push(Case::new(system, &format!("{name}, {NAME}"), (!passes).then_some(said)));
        figures[name] = json!(requests);
        figures[name]["ratio"] = json!(ratio);
    }
    table.row(row, Some(note));
    Ok(figures)
}

fn through_haproxy(lab: &Lab) -> Result<Requests, LabError> {
    let _host = Standing::start(lab, System::Forwarding)?;
    lab.ip(Host::Node(1), &format!("addr add {SERVICE}/32 dev outside\n"))?;
    let servers = PORTS.map(|port| format!("server b{port} {}:{port}\n", client(0))).concat();
    let text = format!(
        "global\nmaxconn 400\nlisten web\nbind {SERVICE}:80\nmode tcp\nbalance roundrobin\n\
         retries 0\noption httpchk GET /\ntimeout check {TIMEOUT_MS}\ntimeout connect 10s\n\
         timeout client 10s\ntimeout server 10s\n\
         default-server check inter {INTERVAL_MS} fall {FALL} rise {RISE}\n{servers}"
    );
    let mut command = lab.command(Host::Node(1), "haproxy");
    command.args(["-db", "-f"]).arg(lab.write("haproxy.cfg", &text)?);
    let _haproxy = Daemon::start(lab, command, "haproxy.log")?;
    measure(lab, &|| Ok(()))
}

/// The accident happens together with the last death, so a prober is missing for its verdict.
fn through_cluster(lab: &Lab, accident: Option<Accident>) -> Result<Requests, LabError> {
    let backends = PORTS.map(|port| format!("{{ endpoint = '{}:{port}' }}", client(0))).join(", ");
    let chain = format!(
        "functions = ['load-balancer']\n[[load_balancer.service]]\nprotocol = 'tcp'\n\
         address = '{SERVICE}:80'\nbackends = [{backends}]\n[load_balancer.service.check]\n\
         kind = 'http'\ninterval_ms = {INTERVAL_MS}\ntimeout_ms = {TIMEOUT_MS}\nfall = {FALL}\n\
         rise = {RISE}\n"
    );
    let mut lab = lab.steered(Steering::Packets);
    lab.config.chain = toml::from_str(&chain).expect("this is a chain");
    let standing = Standing::start(&lab, System::Cluster)?;
    measure(&lab, &|| accident.map_or(Ok(()), |accident| standing.harm(accident)))
}

fn measure(
    lab: &Lab,
    at_last_death: &dyn Fn() -> Result<(), LabError>,
) -> Result<Requests, LabError> {
    let _others = start_backends(lab, &PORTS[1..])?;
    let script = lab.write("dying.lua", SCRIPT)?;
    let mut requests = Requests::default();
    for death in 1..=DEATHS {
        let victim = start_backends(lab, &PORTS[..1])?;
        wait_for_all_backends(lab)?;
        let starting = lab.write("wrk.starting", "")?;
        let mut wrk = lab.command(Host::Servers, "wrk");
        wrk.args(["-t1", "-c20", "-d4s", "--timeout", "4s", "-s"]).arg(&script);
        let output = std::thread::scope(|scope| {
            let running =
                scope.spawn(|| expect(wrk.arg(format!("http://{SERVICE}/")).arg(&starting)));
            until("wrk", || Ok(!starting.exists() || running.is_finished()))?;
            std::thread::sleep(LEAD);
            drop(victim);
            if death == DEATHS {
                at_last_death()?;
            }
            running.join().expect("waiting for a program does not panic")
        })?;
        let said = String::from_utf8_lossy(&output.stdout);
        let unreadable = || LabError::Failed(format!("wrk has printed no counts: {said}"));
        requests = requests.plus(&said).ok_or_else(unreadable)?;
    }
    Ok(requests)
}

/// Starts a web server that answers each request with its port.
fn start_backends(lab: &Lab, ports: &[u16]) -> Result<Daemon, LabError> {
    let name = format!("backend{}", ports[0]);
    let listen: String = ports.iter().map(|port| format!("listen {port};\n")).collect();
    let text = format!(
        "daemon off;\nmaster_process off;\nuser root;\npid {}.pid;\nevents {{}}\n\
         http {{\naccess_log off;\n{}server {{\n{listen}return 200 '$server_port ';\n}}\n}}\n",
        lab.directory().join(&name).display(),
        nginx_temporary_paths(lab),
    );
    let mut command = lab.command(Host::Clients, "nginx");
    command.args(["-e", "stderr", "-c"]).arg(lab.write(&format!("{name}.conf"), &text)?);
    Daemon::start(lab, command, &format!("{name}.log"))
}

fn wait_for_all_backends(lab: &Lab) -> Result<(), LabError> {
    until("a way to each backend", || {
        let mut curl = lab.command(Host::Servers, "curl");
        curl.args(["-s", "--fail-early", "--max-time", "2", "-H", "Connection: close"]);
        let said = expect(curl.arg(format!("http://{SERVICE}/[1-12]"))).map(|it| it.stdout);
        let said = String::from_utf8(said.unwrap_or_default()).unwrap_or_default();
        Ok(PORTS.iter().all(|port| said.contains(&port.to_string())))
    })
}
