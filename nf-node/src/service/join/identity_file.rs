//! The identity file of a durable node.
//!
//! ```text
//! nearstate-node-1 CHECKSUM      version of the format; FNV-1a of all that follows, 16 digits
//! node = "3"                     TOML, numbers of 64 bits as hexadecimal digits
//! ...
//! ```
//!
//! Pure. Any other content is no identity: the node then joins with another id (promise P6).

use nearstate_store::NodeId;
use nearstate_store::fnv::fnv;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

/// First word of the file, with the version of the format.
const FORM: &str = "nearstate-node-1";

/// An incarnation of a node: all processes with the same id and the same logs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Life {
    /// The node's id.
    pub node: NodeId,
    /// Random number that distinguishes this incarnation from others.
    pub nonce: u64,
    /// Lineage of the cluster.
    pub lineage: u64,
    /// Address at which peers know the node.
    pub listen: SocketAddr,
    /// Names of the ports that packets come through.
    pub ports: Vec<String>,
    /// Number of slots in the cluster.
    pub slots: u32,
    /// Number of flow shards in the cluster.
    pub shards: u16,
    /// Number of processes so far, including this one.
    pub starts: u32,
    /// Whether the node is the founder, and the cluster may not be formed yet.
    pub forming: bool,
}

impl Life {
    /// Encodes the file.
    ///
    /// # Panics
    /// If plain values cannot be written as TOML.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        // Numbers of 64 bits are written as text, because those of TOML have a sign.
        let text = toml::to_string(&Written::from(self)).expect("plain values can be written");
        format!("{FORM} {:016x}\n{text}", fnv(&text)).into_bytes()
    }

    /// Decodes the file. Returns `None` for anything that [`Life::encode`] has not made.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let text = core::str::from_utf8(bytes).ok()?;
        let (first, rest) = text.split_once('\n')?;
        let sum = first.strip_prefix(FORM)?.strip_prefix(' ')?;
        if u64::from_str_radix(sum, 16).ok()? != fnv(rest) {
            return None;
        }
        toml::from_str::<Written>(rest).ok()?.life()
    }
}

/// The file's content.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Written {
    node: String,
    nonce: String,
    lineage: String,
    listen: SocketAddr,
    ports: Vec<String>,
    slots: u32,
    shards: u16,
    starts: u32,
    forming: bool,
}

impl From<&Life> for Written {
    fn from(life: &Life) -> Self {
        let Life { listen, slots, shards, starts, forming, .. } = *life;
        let text = |number: u64| format!("{number:x}");
        let node = text(life.node.0);
        let nonce = text(life.nonce);
        let lineage = text(life.lineage);
        let ports = life.ports.clone();
        Self { node, nonce, lineage, listen, ports, slots, shards, starts, forming }
    }
}

impl Written {
    fn life(self) -> Option<Life> {
        let Self { listen, ports, slots, shards, starts, forming, .. } = self;
        let number = |text: &str| u64::from_str_radix(text, 16).ok();
        let node = NodeId(number(&self.node).filter(|node| *node != 0)?);
        let nonce = number(&self.nonce)?;
        let lineage = number(&self.lineage)?;
        Some(Life { node, nonce, lineage, listen, ports, slots, shards, starts, forming })
    }
}

#[cfg(test)]
pub(crate) fn sample() -> Life {
    Life {
        node: NodeId(3),
        nonce: u64::MAX,
        lineage: 17,
        listen: "127.0.0.1:4000".parse().unwrap(),
        ports: vec!["/run/n1.ring".into()],
        slots: 64,
        shards: 2,
        starts: 7,
        forming: false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_identity_survives_encoding_and_any_flipped_byte_is_detected() {
        let good = sample().encode();
        assert_eq!(Life::decode(&good), Some(sample()));
        for place in 0..good.len() {
            for flip in [1, 0x20, 0xff] {
                let mut bad = good.clone();
                bad[place] ^= flip;
                assert_ne!(Life::decode(&bad), Some(Life { starts: 8, ..sample() }));
                // An upper-case letter in the checksum is the same digit.
                let same = Life::decode(&bad).is_some_and(|found| found == sample());
                assert!(Life::decode(&bad).is_none() || same, "byte {place}");
            }
            assert_eq!(Life::decode(&good[..place]), None, "cut at {place}");
        }
    }
}
