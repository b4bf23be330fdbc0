//! The image under Docker Compose, the orchestrator and Kubernetes. All run in enclosures.
//!
//! The image has the program in `NEARSTATE_PROGRAM`, or else that of this build. `NEARSTATE_TOOLS`
//! names the directory with the programs from conda-forge.

mod compose;
mod echo;
mod kubernetes;
mod orchestrator;

use crate::rig::PROGRAM;
use nearstate_test_needs::{self as needs, Need};
use nearstate_test_rig::docker::{Engine, PROGRAMS};
use nearstate_test_rig::enclosure::Enclosure;
use serde_json::Value;
use std::path::Path;

/// Starts an engine that has the images. `None` if the test is skipped for lack of a tool.
fn engine_with_images(tool: &str) -> Option<Engine> {
    if !needs::root() || !needs::programs(PROGRAMS) {
        return None;
    }
    if !std::env::var_os("NEARSTATE_TOOLS").is_some_and(|at| Path::new(&at).join(tool).exists()) {
        needs::skip(Need::Programs, format!("NEARSTATE_TOOLS has no `{tool}`; .ci/long sets it"));
        return None;
    }
    let engine = Engine::start(Enclosure::start(), "");
    engine.build_image(Path::new(PROGRAM));
    engine.build_busybox();
    Some(engine)
}

/// Checks in the output of `nearstate status --json` that exactly this many members are left, and
/// that the cluster can lose one of them.
fn is_whole(status: &str, members: usize) -> Result<(), String> {
    let status: Value = serde_json::from_str(status).unwrap();
    let present = status["nodes"].as_array().unwrap().iter().filter(|node| node["gone"] == false);
    let states: Vec<_> = present.map(|node| &node["state"]).collect();
    let is_empty = |key| status[key].as_array().unwrap().is_empty();
    let is_whole = states == vec!["alive"; members]
        && ["shards_short_of_replicas", "replicas_behind"].into_iter().all(is_empty);
    if is_whole { Ok(()) } else { Err(format!("no whole cluster of {members}: {status}")) }
}
