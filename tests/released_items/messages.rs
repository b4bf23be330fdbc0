//! Checks that the public types read and write the control messages of each release.
//!
//! `messages.txt` has the JSON that nodes and commands of the release have sent to each other: a
//! question after `>`, and its answer after `<`. `tests/nodes/operators/released` asks a running
//! node the same questions, and `tests/fuzz/released` has the binary messages.

use crate::json::missing_part;
use nearstate_nf_node::nat_records::{NatQuestion, Testimony};
use nearstate_nf_node::service::kernel_flow::{KernelAnswer, KernelQuestion};
use nearstate_nf_node::service::live::{LiveAnswer, LiveQuestion};
use nearstate_nf_node::service::placement::{PlacementAnswer, PlacementQuestion};
use nearstate_nf_node::service::routing_state::{RoutingQuestion, RoutingState};
use nearstate_nf_node::service::{
    DetourQuestion, DetourReport, FeedbackAnswer, FeedbackQuestion, NodeSteering, TenantAnswer,
    TenantQuestion, recode_drained_ports,
};
use nearstate_placement::messages::backup::{BackupAnswer, BackupRequest};
use nearstate_placement::messages::questions::{Answer, Question};
use nearstate_placement::messages::records::{RecordAnswer, RecordQuestion};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

const RELEASED: [&str; 1] = [include_str!("dd67f521/messages.txt")];
/// The answers to these questions have no public type. Only a running node is held to them.
const PRIVATE_ANSWERS: [&str; 3] = ["own-addresses", "log-progress", "take-signals"];

/// Reads a message, and writes it again.
type Codec = fn(&[u8]) -> Option<Vec<u8>>;

fn recode<T: Serialize + DeserializeOwned>(message: &[u8]) -> Option<Vec<u8>> {
    serde_json::to_vec(&serde_json::from_slice::<T>(message).ok()?).ok()
}

const CODECS: &[Codec] = &[
    recode::<Question>,
    recode::<Answer>,
    recode::<RecordQuestion>,
    recode::<RecordAnswer>,
    recode::<BackupRequest>,
    |message| BackupAnswer::decode(message.to_vec()).ok().map(BackupAnswer::encode),
    recode::<PlacementQuestion>,
    recode::<PlacementAnswer>,
    recode::<FeedbackQuestion>,
    recode::<FeedbackAnswer>,
    recode::<NatQuestion>,
    recode::<Testimony>,
    |_| Some(NodeSteering::question()),
    recode::<NodeSteering>,
    recode::<KernelQuestion>,
    recode::<KernelAnswer>,
    recode::<DetourQuestion>,
    recode::<DetourReport>,
    recode::<LiveQuestion>,
    recode::<LiveAnswer>,
    recode::<RoutingQuestion>,
    recode::<RoutingState>,
    recode::<TenantQuestion>,
    recode::<TenantAnswer>,
    recode_drained_ports,
];

/// Whether a type reads the message, and writes all its keys and values again. Readers ignore
/// further keys, so those are allowed.
fn is_kept(message: &str) -> bool {
    let released: Value = serde_json::from_str(message).unwrap();
    let mut written = CODECS.iter().filter_map(|codec| codec(message.as_bytes()));
    written.any(|bytes| missing_part(&released, &serde_json::from_slice(&bytes).unwrap()).is_none())
}

#[test]
fn every_question_and_answer_of_each_release_is_read_and_written_alike() {
    let mut question = "";
    let mut changed = Vec::new();
    for line in RELEASED.iter().flat_map(|release| release.lines()) {
        let (direction, message) = line.split_once(' ').unwrap();
        if direction == ">" {
            question = message.split('"').nth(1).unwrap();
        }
        if (direction == ">" || !PRIVATE_ANSWERS.contains(&question)) && !is_kept(message) {
            changed.push(line);
        }
    }
    assert!(changed.is_empty(), "no type keeps these messages:\n{}", changed.join("\n"));
}

#[test]
fn an_unknown_question_and_a_lost_key_are_noticed() {
    assert!(is_kept(r#"{"set-shards":{"wanted":4}}"#));
    assert!(!is_kept(r#"{"set-shards":{"wanted":4,"gone":1}}"#) && !is_kept(r#"{"gone":{}}"#));
}
