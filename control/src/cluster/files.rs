//! Sends files of the settings to a cluster, and fetches them.

use super::document::DocumentError;
use super::settings::SettingsError;
use crate::client::{ClusterClient, RequestError, To};
use nearstate_nf_node::config::chain::ChainConfig;
use nearstate_nf_node::config::cluster_document::ClusterDocument;
use nearstate_nf_node::config::feeds;
use nearstate_nf_node::config::files::{Digest, FileContent, SettingsFile};
use nearstate_nf_node::service::{FileMessage, FilePart, PartialFile};
use nearstate_placement::messages::pages::PageCopy;
use nearstate_placement::system::pages::Pages;
use nearstate_store::TenantId;

/// Times that an upload may go back, as it does when another node takes it over.
const SETBACKS_MAX: usize = 8;

/// The chain of a tenant. Its files may lack their contents.
pub(super) struct ChainInForce {
    pub(super) version: u64,
    pub(super) chain: ChainConfig,
}

impl ClusterClient {
    /// Returns the chain of this client's tenant.
    pub(super) async fn chain_in_force(&self) -> Result<ChainInForce, SettingsError> {
        if let Some(tenant) = &self.tenant {
            let version = tenant.record.version.number;
            return Ok(ChainInForce { version, chain: tenant.file.chain.clone() });
        }
        let settings = self.settings(None).await?;
        Ok(ChainInForce { version: settings.version, chain: chain_of(&settings.document)? })
    }

    /// Returns the id under which the feeds and verdicts of this client's tenant stand.
    pub(super) fn mark(&self) -> TenantId {
        self.tenant.as_ref().map_or(TenantId(0), |tenant| tenant.id())
    }

    /// Returns that tenant's feeds, as far as their keys go on with `kind`.
    pub(super) async fn feeds(&self, kind: &str) -> Result<Pages, RequestError> {
        self.pages(PageCopy::new(&(feeds::prefix_of(self.mark()) + kind))).await
    }

    /// Gives a node a file. For two minutes, a new version of the settings may name its digest.
    ///
    /// # Errors
    /// If no node takes it.
    pub async fn send_file(&self, content: &FileContent) -> Result<(), RequestError> {
        let mut offset = 0;
        let mut setbacks = 0;
        while let Some(part) = FilePart::of(content, offset) {
            let reply = self.send(To::Any, &FileMessage::Part(part)).await?;
            match reply.answer {
                FileMessage::Held(_) => break,
                FileMessage::Get(_, next) if setbacks < SETBACKS_MAX => {
                    setbacks += usize::from(next <= offset);
                    offset = next;
                }
                _ => return Err(RequestError::Unexpected(reply.node)),
            }
        }
        Ok(())
    }

    /// Returns the file of the settings with this digest.
    ///
    /// # Errors
    /// If no node that answers has it.
    pub async fn fetch_file(&self, digest: Digest) -> Result<FileContent, RequestError> {
        let mut file = PartialFile::new(digest);
        let mut question = FileMessage::Get(digest, 0);
        loop {
            let reply = self.send(To::Any, &question).await?;
            if !matches!(&reply.answer, FileMessage::Part(part) if file.add(part)) {
                return Err(RequestError::Unexpected(reply.node));
            }
            match file.question() {
                Some(next) => question = next,
                None => return file.finish().ok_or(RequestError::Unexpected(reply.node)),
            }
        }
    }

    /// Gives the sets and the firewall of a chain the contents that their files lack.
    pub(super) async fn fetch_files(&self, chain: &mut ChainConfig) -> Result<(), RequestError> {
        for digest in lacking(chain) {
            chain.supply_files(&[self.fetch_file(digest).await?]);
        }
        Ok(())
    }

    /// Does that, and gives the chain what its feeds have now.
    pub(super) async fn fetch_all(&self, chain: &mut ChainConfig) -> Result<(), RequestError> {
        if chain.has_feeds() {
            chain.feed(&self.feeds("").await?, self.mark());
        }
        self.fetch_files(chain).await
    }
}

fn lacking(chain: &ChainConfig) -> Vec<Digest> {
    let files = chain.firewall_files();
    files.filter(|it| it.content().is_none()).filter_map(SettingsFile::digest).collect()
}

/// Returns the chain of a document that the cluster has accepted, without the content of files.
pub(super) fn chain_of(document: &str) -> Result<ChainConfig, SettingsError> {
    Ok(ClusterDocument::parse(document).map_err(DocumentError::from)?.chain)
}
