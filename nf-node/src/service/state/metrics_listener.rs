//! The socket at which a node serves its metrics. A reload replaces it. The edge: listens.
#![expect(clippy::disallowed_methods, reason = "the edge: listens")]

use super::error::NodeError;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::TcpListener;

/// The socket, or `None` if the node serves no metrics.
pub(crate) type MetricsListener = Option<Arc<TcpListener>>;

/// Binds the configured address, if there is one.
pub(crate) async fn bind(address: Option<SocketAddr>) -> Result<MetricsListener, NodeError> {
    let Some(address) = address else { return Ok(None) };
    let listener = TcpListener::bind(address).await;
    let listener = listener.map_err(|source| NodeError::Metrics { address, source })?;
    Ok(Some(Arc::new(listener)))
}
