//! Running nodes read their configuration again, by request and by signal.

use crate::outputs::request;
use crate::process::{Node, PROGRAM, TIMEOUT, command, form, own_address, ready, start};
use nearstate_placement::messages::api::Request;
use nearstate_test_needs::programs;
use nearstate_test_rig::wait::WAIT;
use rustix::process::Signal;
use serde_json::json;
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

fn with_metrics(config: &str, address: &str) -> String {
    config.replace("listen =", &format!("metrics = \"{address}\"\nlisten ="))
}

#[test]
fn a_running_node_applies_what_it_can_and_names_what_needs_a_restart() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let path = scratch.path().join("n1.toml");
    let host = own_address();
    let [old, new] = [1, 2].map(|port| format!("{host}:{}", 9460 + port));
    let config = with_metrics(&form(directory), &old);
    let node = start(directory, "n1.toml", &config);
    let reload = || {
        let (is_done, said) = node.json("reload");
        (is_done, said["nodes"][0].clone())
    };
    let serves = |address: &str| TcpStream::connect(address).is_ok();

    // A file with an error changes nothing, even if other lines of it are right.
    let moved = with_metrics(&form(directory), &new);
    std::fs::write(&path, moved.replace("\"allow out any\"", "\"allow owt any\"")).unwrap();
    let line = 1 + moved.lines().position(|line| line.contains("allow out any")).unwrap();
    let (is_done, said) = reload();
    let error = said["error"].as_str().unwrap();
    assert!(!is_done && error.contains(&format!("line {line}")), "{error}");
    assert!(error.contains("owt") && serves(&old) && !serves(&new), "{error}");

    let changed = moved.replace("1024", "2048").replace("allow out", "deny out");
    std::fs::write(&path, changed.replace("ring = 64", "ring = 128")).unwrap();
    let restart = json!(["port.ring", "table-capacity"]);
    for applied in [json!(["metrics"]), json!([])] {
        let (is_done, said) = reload();
        assert!(is_done && said["applied"] == applied, "{said:#}");
        assert_eq!(said["needs_restart"], restart, "it still uses the old ones");
        assert_eq!(said["of_cluster"], json!(["chain.firewall.rules"]), "{said:#}");
    }
    assert!(request(&new, "GET /metrics").starts_with("HTTP/1.1 200 OK") && !serves(&old));
    let said = node.printed("reload");
    assert!(said.contains("needs a restart: `port.ring`"), "{said}");
}

#[test]
fn a_reload_warns_of_probable_mistakes_and_names_slots_only_if_the_file_does() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let [path, log] = ["n1.toml", "log"].map(|name| directory.join(name));
    let config = form(directory).replace("slots = 64, ", "");
    let mut node = command(directory, "n1.toml", &config);
    node.env("NEARSTATE_LOG", "warn").stderr(std::fs::File::create(&log).unwrap());
    let node = ready(directory, "n1.toml", node.spawn().unwrap());
    let needs_restart = |config: String| {
        std::fs::write(&path, config).unwrap();
        let (is_done, said) = node.json("reload");
        assert!(is_done, "{said:#}");
        said["nodes"][0]["needs_restart"].clone()
    };
    // These addresses would give a new cluster 1,024 slots instead of 64.
    let larger = config.replace("198.19.0.0/28", "198.19.0.0/24");
    assert_eq!(needs_restart(larger.clone()), json!([]));
    let named = larger.replace("shards =", "slots = 128, shards =");
    assert_eq!(needs_restart(named), json!(["start.form.slots"]));

    let has_warned = || std::fs::read_to_string(&log).unwrap().contains("write 10.0.0.0/24");
    assert!(!has_warned());
    needs_restart(config.replace("[chain.nat]", "inside = [\"10.0.0.0\"]\n[chain.nat]"));
    WAIT.until("the log never has the warning", has_warned);
}

/// Runs a node without a terminal, as a service manager does.
fn start_service(directory: &Path, config: &str) -> Node {
    let node = command(directory, "n1.toml", config);
    let mut service = Command::new("setsid");
    service.arg(PROGRAM).args(node.get_args()).stdin(Stdio::null()).stdout(Stdio::piped());
    ready(directory, "n1.toml", service.spawn().unwrap())
}

#[test]
fn a_service_reads_its_configuration_again_at_sighup() {
    if !programs(&["setsid"]) {
        return;
    }
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let address = format!("{}:9461", own_address());
    let mut node = start_service(directory, &form(directory));
    for metrics in [true, false] {
        let config = form(directory);
        let config = if metrics { with_metrics(&config, &address) } else { config };
        std::fs::write(directory.join("n1.toml"), config).unwrap();
        node.signal(Signal::HUP);
        WAIT.until("the address never changes", || TcpStream::connect(&address).is_ok() == metrics);
    }
    assert_eq!(node.end_by(Signal::TERM), Some(0));
}

#[test]
fn a_node_in_a_terminal_shuts_down_when_the_terminal_closes() {
    if !programs(&["script"]) {
        return;
    }
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let node = command(directory, "n1.toml", &form(directory));
    let words = node.get_args().map(|word| word.to_str().unwrap()).collect::<Vec<_>>().join(" ");
    let mut terminal = Command::new("script");
    terminal.args(["-q", "-c", &format!("exec {PROGRAM} {words} 2> /dev/null"), "/dev/null"]);
    terminal.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut node = ready(directory, "n1.toml", terminal.spawn().unwrap());
    assert_eq!(node.end_by(Signal::KILL), None, "this closes the terminal");
    let deadline = Instant::now() + TIMEOUT;
    // A node that shuts down in order removes its files.
    while std::fs::read_dir(directory).unwrap().count() > 1 {
        if Instant::now() > deadline {
            node.try_ask(&Request::Shutdown);
            panic!("the node is still there");
        }
    }
}
