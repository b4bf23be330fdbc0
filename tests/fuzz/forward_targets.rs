//! The fuzz target of static mappings with ranges of ports, and of addresses for source NAT.

use crate::engine::{Target, read_twice};
use crate::seal;
use nearstate_nf_node::config::chain::ServiceConfig;
use nearstate_nf_node::config::static_mapping::StaticConfig;

const RANGE: &str = r#"{"external":"198.19.0.1:5000-5099","inside":"[fd00::5]:65436-65535"}"#;
const SERVICE: &str =
    r#"{"protocol":"tcp","address":"[::2]:80","backends":[],"source_nat":"fd00::1, 10.0.0.1"}"#;

pub(crate) const FORWARDS: Target = Target {
    name: "forwards",
    samples: || vec![("range", RANGE.into()), ("service", SERVICE.into())],
    is_fresh: false,
    read: |bytes| read_twice(recode, bytes),
    seal: seal::nothing,
};

fn recode(text: &[u8]) -> Option<Vec<u8>> {
    match serde_json::from_slice::<StaticConfig>(text) {
        Ok(forward) => serde_json::to_vec(&forward).ok(),
        Err(_) => serde_json::to_vec(&serde_json::from_slice::<ServiceConfig>(text).ok()?).ok(),
    }
}
