//! The fuzz target of rates and names in the settings of the rate limiter.

use crate::engine::Target;
use crate::node_targets::read_twice;
use crate::seal;
use nearstate_nf_node::Chain;
use nearstate_nf_node::config::cluster_document::ClusterDocument;

/// The name of a limit and its rate, with a colon between them.
pub(crate) const RATES: Target = Target {
    name: "rates",
    samples: || vec![("bits", "Web:2.5 Mbit/s".into()), ("packets", "dns_1:1_000kpps".into())],
    is_fresh: false,
    read: |bytes| read_twice(build, bytes),
    seal: seal::nothing,
};

fn build(bytes: &[u8]) -> Option<Vec<u8>> {
    let (name, rate) = str::from_utf8(bytes).ok()?.split_once(':')?;
    let limit = format!("rate_limiter.limit = [{{ name = {name:?}, rate = {rate:?} }}]");
    let document =
        ClusterDocument::parse(&format!("[chain]\nfunctions = ['rate-limiter']\n{limit}"));
    Chain::new(&document.ok()?.chain, 1).ok().map(|_| bytes.to_vec())
}
