//! Brings the files of the settings to all members. Files pass from node to node, outside the log.
//!
//! **Invariant:** A version enters the log only after a majority of the system shard's replicas
//! has saved its new files. So the files survive whatever the version survives. Test:
//! `a_version_needs_its_files_on_a_majority`.

use crate::config::files::{Digest, FileContent, digests_in};
use crate::service::messages::file_transfer::{FileMessage, FilePart, PartialFile};
use crate::service::messages::refusal::Refusal;
use crate::service::state::cluster::Cluster;
use crate::service::state::error::NodeError;
use crate::service::state::shelf::Shelf;
use core::time::Duration;
use futures::future::join_all;
use nearstate_placement::system::settings::Settings;
use nearstate_placement::{Member, MemberState};
use nearstate_store::host::clock::boot_now;
use nearstate_store::host::world;
use nearstate_store::{NodeId, ShardId};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

/// Timeout for one part.
const PART_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout until a member has fetched and saved a file.
const HOLD_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a starting node looks for the files in force.
const START_TIMEOUT_MS: u64 = 30_000;
/// Pause between two such searches.
const START_PAUSE_MS: u32 = 100;
/// The newest versions, and the first one, keep their files for `config revert`.
const VERSIONS_WITH_FILES_MAX: usize = 8;
/// Bytes of a document that the store's thread parses itself. That takes about a millisecond.
const SHORT_DOCUMENT_BYTES_MAX: usize = 64 << 10;

async fn at_shelf<T: Send + 'static>(
    cluster: &Cluster,
    work: impl FnOnce(&Shelf) -> T + Send + 'static,
) -> Result<T, Refusal> {
    let shelf = cluster.shelf.clone();
    world::compute(async move { work(&shelf) }).await.map_err(Refusal::for_now)
}

fn missing(digest: Digest) -> Refusal {
    Refusal::for_good(format!(
        "no member that answers has the file with the digest {digest}: name the file without a \
         digest, so that it is read again"
    ))
}

/// Answers a message about a file. `from` is `None` for a client.
pub(crate) async fn answer(
    cluster: &Cluster,
    from: Option<NodeId>,
    message: FileMessage,
) -> Result<FileMessage, Refusal> {
    match message {
        FileMessage::Get(digest, offset) => {
            let content = match from {
                // That member asks the others by itself.
                Some(_) => own(cluster, digest).await.ok_or_else(|| missing(digest))?,
                None => find(cluster, digest, None).await?,
            };
            let part = FilePart::of(&content, offset).map(FileMessage::Part);
            part.ok_or_else(|| Refusal::for_good("the file is shorter"))
        }
        FileMessage::Part(part) => at_shelf(cluster, move |shelf| shelf.receive(&part))
            .await?
            .ok_or_else(|| Refusal::for_good("the file does not have its digest: send it again")),
        FileMessage::Hold(digest) => {
            save(cluster, &[find(cluster, digest, from).await?]).await?;
            Ok(FileMessage::Held(digest))
        }
        FileMessage::Held(_) => Err(Refusal::for_good("the message is no question")),
    }
}

async fn own(cluster: &Cluster, digest: Digest) -> Option<FileContent> {
    match cluster.shelf.in_memory(digest) {
        None => at_shelf(cluster, move |shelf| shelf.get(digest)).await.ok()?,
        found => found,
    }
}

/// Returns a file of this node, or else fetches it: from `likely` first, and from suspects last.
pub(super) async fn find(
    cluster: &Cluster,
    digest: Digest,
    likely: Option<NodeId>,
) -> Result<FileContent, Refusal> {
    if let Some(content) = own(cluster, digest).await {
        return Ok(content);
    }
    let map = cluster.view.map();
    let mut others: Vec<&Member> =
        map.members.iter().filter(|it| it.state.is_live() && it.id != cluster.me).collect();
    others.sort_by_key(|it| (Some(it.id) != likely, it.state != MemberState::Alive));
    for member in others {
        if let Some(content) = fetch(cluster, member.id, digest).await {
            return Ok(content);
        }
    }
    Err(missing(digest))
}

async fn fetch(cluster: &Cluster, from: NodeId, digest: Digest) -> Option<FileContent> {
    let mut file = PartialFile::new(digest);
    while let Some(question) = file.question() {
        match FileMessage::decode(&cluster.call(from, question.encode(), PART_TIMEOUT).await?)? {
            FileMessage::Part(part) if file.add(&part) => {}
            _ => return None,
        }
    }
    at_shelf(cluster, |shelf| file.finish().inspect(|it| shelf.put(it.clone()))).await.ok()?
}

/// Does [`digests_in`] without delaying the leases of this node.
async fn named_in(document: &str) -> Result<BTreeSet<Digest>, Refusal> {
    if document.len() <= SHORT_DOCUMENT_BYTES_MAX {
        return Ok(digests_in(document));
    }
    let document = document.to_owned();
    world::compute(async move { digests_in(&document) }).await.map_err(Refusal::for_now)
}

/// Returns the files that a document names.
pub(crate) async fn gather(cluster: &Cluster, document: &str) -> Result<Vec<FileContent>, Refusal> {
    let mut files = Vec::new();
    for digest in named_in(document).await? {
        files.push(find(cluster, digest, None).await?);
    }
    Ok(files)
}

/// Returns the document in force, which is empty at level 0.
pub(crate) fn newest_document(settings: &Settings) -> &str {
    settings.newest().map_or("", |newest| &newest.document)
}

pub(crate) async fn save(cluster: &Cluster, files: &[FileContent]) -> Result<(), Refusal> {
    for content in files {
        let content = content.clone();
        at_shelf(cluster, move |shelf| shelf.save(&content)).await?.map_err(Refusal::for_good)?;
    }
    Ok(())
}

/// Lets all members save the files that these settings do not have yet.
pub(super) async fn spread(
    cluster: &Cluster,
    files: &[FileContent],
    settings: &Settings,
) -> Result<(), Refusal> {
    let map = cluster.view.map();
    // A founder without a map is alone.
    let Some(system) = map.shard(ShardId::SYSTEM) else { return Ok(()) };
    let known = named_in(newest_document(settings)).await?;
    let members: Vec<NodeId> =
        map.members.iter().filter(|it| it.state.is_live()).map(|it| it.id).collect();
    for content in files {
        if known.contains(&content.digest()) {
            continue;
        }
        let asked: Vec<_> = members.iter().map(|node| hold(cluster, *node, content)).collect();
        let holders: Vec<NodeId> = join_all(asked).await.into_iter().flatten().collect();
        let lacking = system.replicas.iter().filter(|node| !holders.contains(node));
        let lacking: Vec<String> = lacking.map(|node| map.label(*node)).collect();
        if 2 * lacking.len() >= system.replicas.len() {
            return Err(Refusal::for_now(format!(
                "nothing is applied, because {} cannot save a file of the settings in time: check \
                 these nodes and their disks, and try again",
                lacking.join(", ")
            )));
        }
    }
    Ok(())
}

/// Returns the node if it has saved the file.
async fn hold(cluster: &Cluster, node: NodeId, content: &FileContent) -> Option<NodeId> {
    if node == cluster.me {
        return save(cluster, core::slice::from_ref(content)).await.ok().map(|()| node);
    }
    let answer = cluster.call(node, FileMessage::Hold(content.digest()).encode(), HOLD_TIMEOUT);
    matches!(FileMessage::decode(&answer.await?)?, FileMessage::Held(_)).then_some(node)
}

/// Forgets the files that neither the recent versions nor the `offered` document name.
pub(crate) async fn sweep(cluster: &Cluster, settings: Arc<Settings>, offered: String) {
    let swept = at_shelf(cluster, move |shelf| {
        let mut kept = digests_in(&offered);
        let recent = settings.versions.iter().rev().take(VERSIONS_WITH_FILES_MAX);
        kept.extend(recent.chain(settings.first()).flat_map(|it| digests_in(&it.document)));
        shelf.sweep(boot_now(), digests_in(newest_document(&settings)), kept);
    });
    // The next version sweeps again.
    let _ = swept.await;
}

/// Gives a starting node its directory, and the files of its configuration and its backup.
pub(crate) async fn stock(cluster: &Cluster, directory: PathBuf, files: &[FileContent]) {
    cluster.shelf.place_in(directory);
    files.iter().for_each(|content| cluster.shelf.put(content.clone()));
    // The running node tries again, and reports a failure.
    let _ = save(cluster, files).await;
}

/// Waits until a starting node has the files of the newest settings that it knows.
pub(crate) async fn wait_for_all(cluster: &Cluster) -> Result<(), NodeError> {
    let give_up = boot_now().plus_ms(START_TIMEOUT_MS);
    loop {
        let settings = cluster.view.settings();
        match gather(cluster, newest_document(&settings)).await {
            Ok(_) if cluster.view.settings().mark() == settings.mark() => return Ok(()),
            Err(refusal) if boot_now() >= give_up => {
                return Err(NodeError::Settings(refusal.to_string()));
            }
            _ => drop(cluster.view.newer_settings(settings.mark(), START_PAUSE_MS).await),
        }
    }
}
