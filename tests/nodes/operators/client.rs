//! Runs the operations of the library's client against real nodes.

use crate::process::{CLUSTER, Node, TIMEOUT, closed_address, form, join, start};
use nearstate::control::{
    ApplyOptions, ClusterClient, ForgetError, NodeAddress, ReloadScope, RequestError,
    SettingsDocument, SettingsError, SlotSelection, SlotsError, Target, Wait,
};
use nearstate_placement::ShardPlacement;
use nearstate_store::{Epoch, ShardId};
use rustix::process::Signal;
use std::path::Path;
use std::sync::mpsc;
use std::time::Instant;

fn client(nodes: &[&str]) -> ClusterClient {
    let nodes = nodes.iter().map(|node| node.parse::<NodeAddress>().unwrap()).collect();
    ClusterClient::new(Target::new(CLUSTER, nodes))
}

/// Starts nodes n1, n2 and so on, and waits until each has a replica of every shard.
pub(crate) fn cluster(directory: &Path, count: usize) -> Vec<Node> {
    let mut nodes = vec![start(directory, "n1.toml", &form(directory))];
    for name in (2..=count).map(|number| format!("n{number}")) {
        let config = join(directory, &name, &nodes[0].listen);
        nodes.push(start(directory, &format!("{name}.toml"), &config));
    }
    let is_whole = |shard: &ShardPlacement| shard.owner.is_some() && shard.replicas.len() == count;
    nodes[0].map_with(Epoch(0), |map| map.shards.iter().all(is_whole));
    assert!(nodes[0].run(&format!("replicas {count}")).status.success());
    nodes
}

/// Runs operations as a server would: in a task, which needs futures that are `Send`.
fn in_task(work: impl Future<Output = ()> + Send + 'static) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(runtime.spawn(work)).unwrap();
}

#[test]
fn settings_are_compared_applied_and_undone() {
    let scratch = tempfile::tempdir().unwrap();
    let nodes = cluster(scratch.path(), 1);
    let client = client(&[&nodes[0].listen]);
    in_task(async move {
        let mut options = ApplyOptions::default();
        let undone = client.undo_settings(&options).await;
        assert!(matches!(undone, Err(SettingsError::NothingToUndo)), "{undone:?}");
        let first = client.settings(None).await.unwrap();
        let edited = first.to_editable().replace("allow out any", "allow out tcp");
        let document = SettingsDocument::parse(edited.as_bytes()).unwrap();
        assert_eq!(document.made_from(), Some(first.version));
        let diff = client.diff_settings(&document).await.unwrap();
        assert!(diff.version == first.version && !diff.effects.is_empty(), "{diff:?}");

        options.note = "only TCP".to_owned();
        let report = client.apply_settings(&document, &options).await.unwrap();
        assert!(report.applied && report.in_force.nodes == 1, "{report:?}");
        assert_eq!(report.effects, diff.effects);
        let history = client.settings_history().await.unwrap().versions;
        assert_eq!(history[1].note, "only TCP");
        assert_eq!(history[1].effects_after(&history[0]), diff.effects);

        let outdated = edited.replace("allow out tcp", "allow out udp");
        let outdated = SettingsDocument::parse(outdated.as_bytes()).unwrap();
        let refused = client.apply_settings(&outdated, &options).await.unwrap_err().to_string();
        assert!(
            refused.starts_with("n1 at 127.0.0.1:") && refused.contains("refuses"),
            "{refused}"
        );

        assert_eq!(client.undo_settings(&options).await.unwrap().version, report.version + 1);
        assert_eq!(client.settings(None).await.unwrap().document, first.document);
        assert!(matches!(client.settings(Some(9)).await, Err(SettingsError::NoVersion(9))));
    });
}

#[test]
fn the_present_document_is_no_change_while_addresses_close() {
    let scratch = tempfile::tempdir().unwrap();
    let nodes = cluster(scratch.path(), 1);
    let client = client(&[&nodes[0].listen]);
    in_task(async move {
        let options = ApplyOptions::default();
        let first = client.settings(None).await.unwrap().document;
        for network in 1..=4 {
            let text = first.replace("198.19.0.0/28", &format!("198.19.{network}.0/28"));
            let document = SettingsDocument::parse(text.as_bytes()).unwrap();
            let change = client.apply_settings(&document, &options).await.unwrap();
            assert!(change.applied, "{change:?}");
            // Without pauses, a repeat is under way when the old addresses close.
            let mut version = change.version;
            let began = Instant::now();
            while version == change.version {
                assert!(began.elapsed() < TIMEOUT, "the old addresses do not close");
                let repeat = client.apply_settings(&document, &options).await.unwrap();
                assert!(!repeat.applied, "{repeat:?}");
                version = repeat.version;
            }
        }
    });
}

#[test]
fn slots_replicas_and_shards_change_through_the_client() {
    let scratch = tempfile::tempdir().unwrap();
    let nodes = cluster(scratch.path(), 2);
    let client = client(&[&nodes[0].listen]);
    in_task(async move {
        let first_of = |count| SlotSelection::FirstOf { shard: ShardId(1), count };
        let too_many = client.move_slots(first_of(33), ShardId(2)).await;
        assert!(matches!(too_many, Err(SlotsError::TooFew { has: 32, .. })), "{too_many:?}");
        let mut maps = client.watch_map(client.map().await.unwrap().epoch);
        let order = client.move_slots(first_of(4), ShardId(2)).await.unwrap();
        while maps.next_map().await.epoch < order.epoch {}
        let report = client.wait_for_moves(&order, |_| {}).await.unwrap();
        assert!(report.check().is_ok() && report.moved == 4, "{report:?}");
        assert_eq!(client.cancel_moves().await.unwrap().still_moving, []);
        let slots = client.slots().await.unwrap();
        assert_eq!(slots.shards.iter().map(|shard| shard.count).collect::<Vec<_>>(), [28, 36]);

        let order = client.set_replicas(1).await.unwrap();
        assert!(client.wait_for_replicas(&order, |_| {}).await.unwrap().done);
        assert_eq!(client.status().await.unwrap().voters(ShardId(1)).len(), 1);

        let refused = client.raise_capacity(1 << 20).await.unwrap_err().to_string();
        assert!(refused.contains("table-capacity"), "{refused}");
        assert_eq!(client.add_shards(3).await.unwrap().to_restart.len(), 2);
        assert_eq!(client.shards().await.unwrap().shards, 2);
        let upgrade = client.upgrade_status().await.unwrap();
        assert_eq!(upgrade.level, upgrade.known_level);
        let reloaded = client.reload(ReloadScope::Cluster).await.unwrap();
        assert!(reloaded.is_complete() && reloaded.nodes.len() == 2, "{reloaded:?}");
    });
}

#[test]
fn a_silent_node_is_passed_over_named_and_forgotten() {
    let scratch = tempfile::tempdir().unwrap();
    let mut nodes = cluster(scratch.path(), 2);
    // With two replicas, n1 alone cannot give n2 up, so n2 stays a live member.
    nodes[1].signal(Signal::STOP);
    let (waits, waited) = mpsc::channel();
    let client = client(&[&closed_address(), &nodes[1].listen, &nodes[0].listen])
        .on_wait(move |wait| drop(waits.send(wait.clone())));
    let asking = client.clone();
    in_task(async move {
        let status = asking.status().await.unwrap();
        assert!(!status.is_healthy() && status.members[0].report().is_some(), "{status:?}");
        let Some(Err(error)) = &status.members[1].answer else { panic!("{status:?}") };
        assert!(error.starts_with("n2 at "), "{error}");
    });
    let is_n2 = |wait| matches!(wait, Wait::Answer(node) if node.name.as_deref() == Some("n2"));
    assert!(waited.try_iter().any(is_n2));

    assert_eq!(nodes[1].end_by(Signal::KILL), None);
    in_task(async move {
        let answers = client.plan_forget(&["n1".to_owned()]).await;
        assert!(matches!(answers, Err(ForgetError::Answers(_))), "{answers:?}");
        let plan = client.plan_forget(&["n2".to_owned()]).await.unwrap();
        assert!(plan.last_replicas.len() == 3 && plan.lost_shards.is_empty(), "{plan:?}");
        let mut forgotten = Vec::new();
        client.forget(&plan, |member| forgotten.push(member.name.clone())).await.unwrap();
        assert_eq!(forgotten, ["n2"]);
        assert_eq!(client.status().await.unwrap().without_majority(), []);
    });
}

#[test]
fn the_error_has_each_node_that_failed() {
    in_task(async {
        let silent = client(&[&closed_address()]).upgrade_status().await;
        assert!(matches!(silent, Err(RequestError::NoAnswer { .. })), "{silent:?}");
        let both = client(&[&closed_address(), &closed_address()]).status().await;
        assert!(matches!(&both, Err(RequestError::AllFailed(all)) if all.len() == 2), "{both:?}");
        assert!(matches!(client(&[]).status().await, Err(RequestError::NoNodes)));
    });
}
