//! The file with what a node last knew of its cluster: TOML with a checksum.
//!
//! It has the lineage of the cluster and the addresses of its members, but no flows. Pure.

use super::durable_files::{with_checksum, without_checksum};
use nearstate_placement::Map;
use nearstate_placement::messages::questions::Neighbour;
use serde::{Deserialize, Serialize};

/// Maximum size of the file.
pub(crate) const LAST_KNOWN_BYTES_MAX: u64 = 256 << 10;

/// What a node last knew of its cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LastKnown {
    /// Lineage of the cluster.
    pub(crate) lineage: u64,
    /// Identifies the host's boot in which this was written.
    pub(crate) boot: String,
    /// Ended clusters that this one replaces.
    pub(crate) replaces: Vec<u64>,
    /// All members that were not gone, including this node.
    pub(crate) members: Vec<Neighbour>,
}

/// The file's content. Fields that a later version adds are ignored.
#[derive(Serialize, Deserialize)]
struct Written {
    lineage: String,
    boot: String,
    #[serde(default)]
    replaces: Vec<String>,
    #[serde(default)]
    members: Vec<Neighbour>,
}

impl LastKnown {
    /// Takes over the members of a map.
    pub(crate) fn of_map(map: &Map, boot: String, replaces: Vec<u64>) -> Self {
        Self { lineage: map.lineage, boot, replaces, members: Neighbour::of_map(map) }
    }

    /// Encodes the file.
    pub(crate) fn encode(&self) -> Vec<u8> {
        // Numbers of 64 bits are written as text, because those of TOML have a sign.
        let text = |number: &u64| format!("{number:016x}");
        let written = Written {
            lineage: text(&self.lineage),
            boot: self.boot.clone(),
            replaces: self.replaces.iter().map(text).collect(),
            members: self.members.clone(),
        };
        with_checksum(toml::to_string(&written).expect("plain values can be written").into_bytes())
    }

    /// Decodes the file. Returns `None` for anything that [`LastKnown::encode`] has not made.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let text = core::str::from_utf8(without_checksum(bytes)?).ok()?;
        let Written { lineage, boot, replaces, members } = toml::from_str(text).ok()?;
        let number = |text: &String| u64::from_str_radix(text, 16).ok();
        let lineage = number(&lineage).filter(|lineage| *lineage != 0)?;
        let replaces = replaces.iter().map(number).collect::<Option<_>>()?;
        Some(Self { lineage, boot, replaces, members })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_survives_encoding_and_any_flipped_bit_is_detected() {
        let member = Neighbour { name: "n1".into(), address: ([127, 0, 0, 1], 7001).into() };
        let known = LastKnown {
            lineage: u64::MAX,
            boot: "a-b".into(),
            replaces: vec![u64::MAX - 1, 2],
            members: vec![member],
        };
        let good = known.encode();
        assert_eq!(LastKnown::decode(&good), Some(known));
        for bit in 0..good.len() * 8 {
            let mut damaged = good.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(LastKnown::decode(&damaged), None, "bit {bit}");
        }
        assert_eq!(LastKnown::decode(b""), None);
    }
}
