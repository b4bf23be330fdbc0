//! Explains an order that failed because the cluster has lost its majority.

use nearstate_control::{ClusterClient, RequestError};
use nearstate_store::ShardId;
use std::error::Error;
use thiserror::Error;

/// An order failed while the system shard had no majority.
#[derive(Debug, Error)]
#[error(
    "{0}\nhint: the cluster has lost its majority, and confirms no order: `nearstate status` \
     shows the missing nodes"
)]
struct NoMajority(#[source] Box<dyn Error>);

/// Passes the result of an order on. An error also says if the majority is lost.
pub(super) async fn explained<T>(
    client: &ClusterClient,
    result: Result<T, impl Error + 'static>,
) -> Result<T, Box<dyn Error>> {
    match result {
        Ok(done) => Ok(done),
        Err(error) => Err(explain(client, error.into()).await),
    }
}

async fn explain(client: &ClusterClient, error: Box<dyn Error>) -> Box<dyn Error> {
    let mut causes = std::iter::successors(Some(&*error), |error| (*error).source());
    let may_lack_majority = match causes.find_map(|cause| cause.downcast_ref()) {
        Some(RequestError::Refused { retry, .. }) => *retry,
        // A node without a name has not answered at all, and would only be waited for again.
        Some(RequestError::NoAnswer { node, .. }) => node.name.is_some(),
        _ => false,
    };
    if may_lack_majority
        && let Ok(status) = client.status().await
        && status.without_majority().contains(&ShardId::SYSTEM)
    {
        return NoMajority(error).into();
    }
    error
}
