//! An entry of the store, decoded for reports.

use crate::numbers;
use nearstate_nf_node::extension::definitions;
use nearstate_nf_node::nf::entry_rules;
use nearstate_nf_node::nf::entry_words::entry_words;
use nearstate_nf_node::nf::state_key::{self, KeyKind};
use nearstate_placement::messages::store_api::HeldEntry;
use nearstate_store::{Endpoint, ShardId};
use serde::Serialize;
use std::net::SocketAddr;
use utoipa::ToSchema;

/// An entry as one node holds it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct Entry {
    /// The shard of the entry.
    #[serde(serialize_with = "numbers::shard")]
    #[schema(value_type = u16)]
    pub shard: ShardId,
    /// The slot of the entry.
    pub slot: u16,
    /// Name of the key's kind, such as `nat-out`. `None` for a kind that this program lacks.
    pub kind: Option<&'static str>,
    /// IP protocol number of the key.
    pub protocol: u8,
    /// Tenant of the key.
    pub tenant: u16,
    /// The endpoints of the key. A key with one endpoint has zeros in the second.
    #[schema(value_type = Vec<String>)]
    pub endpoints: [SocketAddr; 2],
    /// The key in words.
    pub about: String,
    /// Version of the entry. It rises with each change.
    pub version: u64,
    /// The value as hexadecimal digits, without its counters and trailing zeros.
    pub value: String,
    /// The value in words.
    pub says: String,
    /// Packets that kept the entry alive, if its kind counts them.
    pub packets: Option<u64>,
    /// Bytes of these packets.
    pub bytes: Option<u64>,
    /// Whether the node owned the shard after the read. Otherwise the entry is a copy.
    pub is_current: bool,
}

impl From<&HeldEntry> for Entry {
    fn from(held: &HeldEntry) -> Self {
        let HeldEntry { key, value, .. } = held;
        let (packets, bytes) = entry_rules::counted(key, value).unzip();
        Self {
            shard: held.shard,
            slot: held.slot.0,
            kind: KeyKind::of(key).map(KeyKind::name).or_else(|| {
                let mut states = definitions().flat_map(|definition| definition.states);
                states.find(|state| state.kind == key.kind()).map(|state| state.name)
            }),
            protocol: key.protocol(),
            tenant: key.tenant().0,
            endpoints: <[Endpoint; 2]>::from(key.ends()).map(socket_address),
            about: state_key::words(key),
            version: held.version.0,
            value: value_digits(held),
            says: entry_words(key, Some(value)),
            packets,
            bytes,
            is_current: held.is_current,
        }
    }
}

pub(crate) fn socket_address(endpoint: Endpoint) -> SocketAddr {
    SocketAddr::new(endpoint.ip(), endpoint.port)
}

fn value_digits(held: &HeldEntry) -> String {
    let bytes = entry_rules::without_counts(&held.key, held.value).to_bytes();
    let used = bytes.iter().rposition(|byte| *byte != 0).map_or(1, |last| last + 1);
    bytes[..used].iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
pub(crate) mod samples {
    use super::*;
    use nearstate_store::{Key, SlotId, Value, Version};

    /// An entry at its owner. Its value begins with an endpoint, like that of a mapping.
    pub(crate) fn held(key: Key, to: Endpoint) -> HeldEntry {
        let mut value = [0; 64];
        value[..18].copy_from_slice(&to.to_bytes());
        HeldEntry {
            shard: ShardId(1),
            is_current: true,
            key,
            value: Value::from_bytes(&value),
            version: Version(1),
            slot: SlotId(1),
            timer: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_store::{TenantId, Value};
    use serde_json::json;

    #[test]
    fn an_entry_has_words_and_counters() {
        let key = state_key::nat_out(TenantId(0), 17, Endpoint::v4([10, 0, 0, 1], 1234));
        let with_value = |value| {
            let held = HeldEntry { value, ..samples::held(key, Endpoint::default()) };
            serde_json::to_value(Entry::from(&held)).unwrap()
        };
        let told = with_value(Value([0x01_00_ab, 0, 0, 0, 0, 0, 0, 0]));
        assert_eq!((&told["kind"], &told["value"]), (&json!("nat-out"), &json!("ab0001")));
        assert_eq!((&told["shard"], &told["endpoints"][0]), (&json!(1), &json!("10.0.0.1:1234")));
        assert_eq!(told["about"], "the mapping of inside endpoint udp 10.0.0.1:1234");
        assert_eq!((&told["packets"], &told["bytes"]), (&json!(0), &json!(0)));
        let told = with_value(Value([0xab, 0, 0, 0, 0, 0, 12, 3456]));
        assert_eq!((&told["value"], &told["packets"]), (&json!("ab"), &json!(12)));
        assert_eq!(told["bytes"], json!(3456));
        assert_eq!(with_value(Value::ZERO)["value"], "00");
    }
}
