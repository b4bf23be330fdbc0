//! The experiment `feedback`: a backend turns slow but stays healthy, and a client turns greedy.
//!
//! It runs without the loop, with it, with it while a node is killed, and with haproxy. Two further
//! runs are the controls. Here the lab's inside host has the backends, and its outside host the
//! clients. Each packet for a cluster goes to a random node, so few flows can be timed.

mod load;
mod report;
mod script;

use super::Options;
use crate::network::address_plan::{Host, client, control};
use crate::network::cluster::{Accident, KEY_FILE, PORT};
use crate::network::error::LabError;
use crate::network::namespaces::{Lab, find_program};
use crate::network::report::LabReport;
use crate::network::steering::Steering;
use crate::network::system_under_test::{Daemon, Standing, System, until};
use load::{Backends, Measured, PORTS, SERVICE};
use nearstate_control::{ClusterClient, DEFAULT_CLUSTER, ListedDecision, Target};
use nearstate_nf_node::config::tenant::DEFAULT_TENANT;
use script::{Phase, Script};
use serde::Serialize;
use std::net::TcpStream;
use std::time::{Duration, Instant};

/// New connections a second that both balancers allow a client.
const CLIENT_FLOWS_PER_S: u32 = 50;
/// The kill comes so long after a backend has turned slow.
const KILL_AFTER_S: u64 = 7;
/// Time between two looks at the decisions.
const LOOK_PAUSE: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Balancer {
    WithoutLoop,
    WithLoop,
    WithLoopAndKill,
    Haproxy,
}

/// The outcome of one script at one balancer.
#[derive(Serialize)]
struct Run {
    #[serde(skip)]
    balancer: Balancer,
    #[serde(rename = "balancer")]
    name: &'static str,
    #[serde(flatten)]
    measured: Measured,
    decisions: Vec<Seen>,
}

/// A decision, and the second in which it was first listed.
#[derive(Serialize)]
struct Seen {
    second: u64,
    decision: ListedDecision,
}

impl Balancer {
    const fn name(self) -> &'static str {
        match self {
            Self::WithoutLoop => "without the loop",
            Self::WithLoop => "with the loop",
            Self::WithLoopAndKill => "loop, node killed",
            Self::Haproxy => "haproxy",
        }
    }

    const fn has_loop(self) -> bool {
        matches!(self, Self::WithLoop | Self::WithLoopAndKill)
    }
}

pub(super) fn run(lab: &Lab, options: &Options) -> Result<LabReport, LabError> {
    use Balancer::{Haproxy, WithLoop, WithLoopAndKill, WithoutLoop};
    if options.systems.iter().any(|system| *system != System::Cluster) {
        return Err(LabError::Failed("`feedback` tests only the system `cluster`".to_owned()));
    }
    let mut balancers = vec![WithoutLoop, WithLoop];
    balancers.extend((lab.config.nodes >= 3).then_some(WithLoopAndKill));
    match find_program("haproxy") {
        Ok(_) => balancers.push(Haproxy),
        Err(missing) => eprintln!("haproxy is left out: {missing}"),
    }
    lab.ip(Host::Servers, &load::addresses("replace"))?;
    let all = |balancers: &[Balancer], script| -> Result<Vec<Run>, LabError> {
        balancers.iter().map(|balancer| measure(lab, *balancer, script)).collect()
    };
    let report = all(&balancers, Script::TROUBLE)
        .and_then(|trouble| Ok(report::of(&trouble, &all(&balancers[..2], Script::CONTROLS)?)));
    lab.ip(Host::Servers, &load::addresses("del"))?;
    report
}

fn measure(lab: &Lab, balancer: Balancer, script: Script) -> Result<Run, LabError> {
    let name = balancer.name();
    eprintln!("{name}: {} s ...", script.length_s());
    let backends = Backends::listen(lab)?;
    let mut lab = lab.steered(Steering::Packets);
    lab.config.chain = toml::from_str(&chain(balancer)).expect("this is a chain");
    let is_haproxy = balancer == Balancer::Haproxy;
    let standing =
        Standing::start(&lab, if is_haproxy { System::Forwarding } else { System::Cluster })?;
    let _haproxy = is_haproxy.then(|| start_haproxy(&lab)).transpose()?;
    until("the service", || {
        let connect = || TcpStream::connect_timeout(&SERVICE.into(), Duration::from_secs(1));
        Ok(lab.at(Host::Servers, connect).is_ok())
    })?;
    std::thread::scope(|scope| {
        let running = scope.spawn(|| backends.run(&lab, script));
        let decisions = match balancer.has_loop() {
            true => watch(&lab, &standing, balancer, script)?,
            false => Vec::new(),
        };
        let measured = running.join().expect("the load does not panic")?;
        Ok(Run { balancer, name, measured, decisions })
    })
}

fn chain(balancer: Balancer) -> String {
    let backends = PORTS.map(|port| format!("{{ endpoint = '{}:{port}' }}", client(0))).join(", ");
    let functions = match balancer.has_loop() {
        true => format!(
            "functions = ['load-balancer', 'feedback']\n\
             feedback = {{ mode = 'act', client_flows_per_s = {CLIENT_FLOWS_PER_S} }}"
        ),
        false => "functions = ['load-balancer']".to_owned(),
    };
    format!(
        "{functions}\n[[load_balancer.service]]\nprotocol = 'tcp'\naddress = '{SERVICE}'\n\
         backends = [{backends}]\ncheck = {{ kind = 'tcp' }}\n"
    )
}

/// Starts haproxy with its own means against both troubles: least connections, and a stick table.
fn start_haproxy(lab: &Lab) -> Result<Daemon, LabError> {
    lab.ip(Host::Node(1), &format!("addr add {}/32 dev outside\n", SERVICE.ip()))?;
    let servers = PORTS.map(|port| format!("server b{port} {}:{port} check\n", client(0))).concat();
    let text = format!(
        "global\nmaxconn 450\nlisten web\nbind {SERVICE}\nmode tcp\nbalance leastconn\n\
         timeout connect 10s\ntimeout client 10s\ntimeout server 10s\n\
         stick-table type ip size 1k expire 1m store conn_rate(1s)\n\
         tcp-request connection track-sc0 src\n\
         tcp-request connection reject if {{ sc0_conn_rate gt {CLIENT_FLOWS_PER_S} }}\n{servers}"
    );
    let mut command = lab.command(Host::Node(1), "haproxy");
    command.args(["-db", "-f"]).arg(lab.write("haproxy.cfg", &text)?);
    Daemon::start(lab, command, "haproxy.log")
}

/// Collects the decisions until the script ends, and kills the node.
fn watch(
    lab: &Lab,
    standing: &Standing<'_>,
    balancer: Balancer,
    script: Script,
) -> Result<Vec<Seen>, LabError> {
    let address = |node| format!("{}:{PORT}", control(node)).parse().expect("this is an address");
    let target = Target::new(DEFAULT_CLUSTER, (1..=lab.config.nodes).map(address).collect());
    let client = ClusterClient::new(target.with_key_file(Some(lab.directory().join(KEY_FILE))));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| LabError::Failed(error.to_string()))?;
    let mut kill_s = (balancer == Balancer::WithLoopAndKill)
        .then(|| script.seconds_of(Phase::OneSlow).start + KILL_AFTER_S);
    let (began, mut seen) = (Instant::now(), Vec::<Seen>::new());
    while began.elapsed().as_secs() < script.length_s() {
        std::thread::sleep(LOOK_PAUSE);
        let second = began.elapsed().as_secs();
        if kill_s.take_if(|kill_s| second >= *kill_s).is_some() {
            standing.harm(Accident::Kill)?;
        }
        // A look may meet the killed node.
        let list = runtime.block_on(client.decisions(DEFAULT_TENANT));
        for decision in list.into_iter().flat_map(|list| list.decisions) {
            if seen.iter().all(|it| it.decision != decision) {
                seen.push(Seen { second, decision });
            }
        }
    }
    Ok(seen)
}
