//! Does the slow work for a document before it becomes a version: its files, and its engine.
//!
//! Once one node uses a version, new flows wait at the others until these have it too. So a client
//! first lets all members prepare. The version is correct without that, only later in force.

use super::shared_files;
use crate::config::cluster_document::ClusterDocument;
use crate::config::files::Digest;
use crate::service::alerts::signatures::signatures_of;
use crate::service::messages::alerts::Signatures;
use crate::service::messages::refusal::Refusal;
use crate::service::state::cluster::Cluster;
use nearstate_store::host::world;

/// Prepares the document that a client has sent as a file. Returns its rules, if it has valid ones.
pub(crate) async fn prepare(
    cluster: &Cluster,
    digest: &str,
    is_trial: bool,
) -> Result<Option<Signatures>, Refusal> {
    let digest: Digest = digest.parse().map_err(Refusal::for_good)?;
    let document = shared_files::find(cluster, digest, None).await?;
    let files = shared_files::gather(cluster, document.text()).await?;
    let contents = files.clone();
    let signatures = world::compute(async move {
        let mut chain = ClusterDocument::parse(document.text()).ok()?.chain;
        chain.supply_files(&contents);
        signatures_of(&chain)
    });
    let signatures = signatures.await.map_err(Refusal::for_now)?;
    if !is_trial {
        // The change saves them again if this fails, and reports the cause.
        let _ = shared_files::save(cluster, &files).await;
    }
    Ok(signatures)
}
