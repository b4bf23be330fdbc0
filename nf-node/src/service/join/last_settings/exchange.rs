//! How a founder gets the settings that other starting nodes have saved. The edge: connects.
//!
//! The question is two bytes. The answer repeats them, and the node's file follows. Members, nodes
//! without saved settings and nodes of earlier releases refuse the question. The founder then asks
//! for the files of these settings that it lacks, as a member would.

use super::saved::SavedSettings;
use crate::config::files::{Digest, FileContent, digests_in};
use crate::service::messages::file_transfer::{FileMessage, FilePart, PartialFile};
use crate::service::state::shelf::Shelf;
use futures::future::join_all;
use nearstate_store::host::world;
use nearstate_store::server::client::{Client, Wanted};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// The first byte of the message, and its version.
pub(in crate::service::join) const QUESTION: [u8; 2] = [0xab, 1];
/// Timeout for a connection, and for an answer. A slower node offers its settings as a member.
const TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for a part of a file. The other node reads and checks the whole file for the first one.
const PART_TIMEOUT: Duration = Duration::from_secs(4);

/// Returns the answer of a node that has saved these settings.
pub(in crate::service::join) fn answer(saved: &SavedSettings) -> Vec<u8> {
    [&QUESTION[..], saved.encode().as_bytes()].concat()
}

fn read_answer(bytes: &[u8]) -> Option<SavedSettings> {
    SavedSettings::decode(bytes.strip_prefix(&QUESTION)?, 0)
}

/// Decodes an answer and encodes it again, for the fuzzer. Returns `None` if it is invalid.
#[must_use]
#[doc(hidden)]
pub fn recode_saved_settings(bytes: &[u8]) -> Option<Vec<u8>> {
    read_answer(bytes).as_ref().map(answer)
}

/// Asks at all addresses at once. Returns the connection of each answer too.
pub(super) async fn ask_all(
    cluster: &Wanted,
    others: BTreeSet<SocketAddr>,
) -> Vec<(SavedSettings, Client)> {
    let ask = |address| async move {
        let client = Client::connect_to(cluster.clone(), address, TIMEOUT).await.ok()?;
        Some((read_answer(&client.call(QUESTION.to_vec(), TIMEOUT).await.ok()?)?, client))
    };
    join_all(others.into_iter().map(ask)).await.into_iter().flatten().collect()
}

/// Returns the answer with a part of a file, if this node has saved the file.
pub(in crate::service::join) async fn answer_part(
    shelf: Arc<Shelf>,
    digest: Digest,
    offset: u32,
) -> Option<Vec<u8>> {
    let part = world::compute(async move { FilePart::of(&shelf.get(digest)?, offset) });
    Some(FileMessage::Part(part.await.ok()??).encode())
}

/// Returns the files of a document, from the founder's own shelf or else from other nodes.
pub(super) async fn files_of(
    document: &str,
    own: Arc<Shelf>,
    others: &[Client],
) -> Vec<FileContent> {
    let mut files = Vec::new();
    for digest in digests_in(document) {
        let shelf = own.clone();
        let mut found = world::compute(async move { shelf.get(digest) }).await.ok().flatten();
        let mut others = others.iter();
        while found.is_none()
            && let Some(client) = others.next()
        {
            found = fetch(client, digest).await;
        }
        files.extend(found);
    }
    files
}

async fn fetch(client: &Client, digest: Digest) -> Option<FileContent> {
    let mut file = PartialFile::new(digest);
    while let Some(question) = file.question() {
        match FileMessage::decode(&client.call(question.encode(), PART_TIMEOUT).await.ok()?)? {
            FileMessage::Part(part) if file.add(&part) => {}
            _ => return None,
        }
    }
    world::compute(async move { file.finish() }).await.ok()?
}
