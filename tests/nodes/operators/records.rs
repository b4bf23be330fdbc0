//! Changes and follows the records of a cluster of real nodes.

use crate::backup::restore;
use crate::process::{CLUSTER, Node, TIMEOUT, form, join, ready, start};
use nearstate_control::{ClusterClient, RecordsError, Target};
use nearstate_placement::system::records::{RecordChange, RecordRefusal, Records};
use std::time::Instant;
use tokio::runtime::Runtime;

fn client_of(node: &Node) -> ClusterClient {
    ClusterClient::new(Target::new(CLUSTER, vec![node.listen.parse().unwrap()]))
}

/// Waits until a node has the record `count` with this value.
async fn records_with(node: &Node, count: u32) -> Records {
    let client = client_of(node);
    let deadline = Instant::now() + TIMEOUT;
    let mut records = client.records().await.unwrap();
    while records.get("count") != Some(count) {
        assert!(Instant::now() < deadline, "{records:#?}");
        records = client.newer_records(records.revision()).await.unwrap().unwrap_or(records);
    }
    records
}

/// Repeats a change while the cluster is not ready for it.
pub(super) async fn change(node: &Node, change: RecordChange) -> Result<u64, RecordRefusal> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match client_of(node).change_records(&change).await {
            Ok(revision) => return Ok(revision),
            Err(RecordsError::Refused(refusal)) if refusal != RecordRefusal::LevelTooLow => {
                return Err(refusal);
            }
            Err(error) => assert!(Instant::now() < deadline, "{error}"),
        }
    }
}

#[test]
fn records_reach_nodes_without_a_replica_and_return_with_a_backup() {
    let runtime = Runtime::new().unwrap();
    let old = tempfile::tempdir().unwrap();
    let directory = old.path();
    let first = start(
        directory,
        "n1.toml",
        &form(directory).replace("shards = 2", "shards = 2, replicas = 1"),
    );
    let second = start(directory, "n2.toml", &join(directory, "n2", &first.listen));
    let count =
        |value: u32| RecordChange::new().put("count", &value).put("transient/count", &value);
    runtime.block_on(async {
        change(&first, count(1)).await.unwrap();
        let seen = records_with(&second, 1).await.revision_of("count");
        change(&second, count(2)).await.unwrap();
        let late = change(&first, count(3).expect("count", seen)).await;
        assert_eq!(late, Err(RecordRefusal::Changed("count".into())));
        records_with(&first, 2).await;
    });
    let file = directory.join("backup");
    let output = second.run(&format!("backup {}", file.display()));
    assert!(output.status.success(), "{output:?}");
    drop((first, second));

    let new = tempfile::tempdir().unwrap();
    let restoring = restore(new.path(), &form(new.path()), &file).spawn().unwrap();
    let records = runtime.block_on(records_with(&ready(new.path(), "n1.toml", restoring), 2));
    assert_eq!(records.revision_of("transient/count"), 0);
}
