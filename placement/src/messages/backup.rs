//! Messages by which a backup fetches the state of a shard from its owner.
//!
//! The node copies the state once, and the caller then asks for the copy part by part. Requests are
//! JSON text, like those of [`crate::messages::questions`], so released nodes refuse them and keep
//! the connection. An answer is JSON text too, or a part: `PART_BEGINS` and the bytes.

use crate::archive::{DecodeError, limit};
use crate::limits::TEXT_MESSAGE_BYTES_MAX;
use crate::messages::questions::is_text;
use nearstate_store::net::messages::APP_BYTES_MAX;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Largest number of bytes in a part that readers accept.
pub const PART_BYTES_MAX: usize = 1 << 20;
/// Bytes of the parts that a node sends. With its first byte, a part must fit into a message.
#[doc(hidden)]
pub const PART_BYTES: usize = 512 << 10;
const _: () = assert!(PART_BYTES < APP_BYTES_MAX && PART_BYTES <= PART_BYTES_MAX);
/// First byte of a part.
const PART_BEGINS: u8 = 0;

/// Requests of a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BackupRequest {
    /// Asks the owner of a shard to copy its state.
    CopyShard {
        /// Number of the shard.
        shard: u16,
    },
    /// Asks for the next part of a copy. The node forgets the copy after the last part.
    CopyPart {
        /// [`CopiedShard::copy`].
        copy: u64,
        /// Offset of the part.
        from: u64,
    },
}

/// Describes a copy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct CopiedShard {
    /// Identifies the copy at this node.
    pub copy: u64,
    /// Length of the copy.
    pub bytes: u64,
    /// Index of the last log entry that the copy contains.
    pub log_index: u64,
    /// The settings with which the cluster was formed and on which its state depends, with a hash
    /// of each value.
    pub first_values: BTreeMap<String, u64>,
}

/// Answers to a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupAnswer {
    /// Answers [`BackupRequest::CopyShard`].
    Copied(CopiedShard),
    /// Answers [`BackupRequest::CopyPart`]. It is only empty at the end of the copy.
    Part(Vec<u8>),
    /// The node refuses. A later attempt, perhaps at another node, may succeed.
    Refused(String),
}

/// The answers in text form.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum TextAnswer {
    Copied(CopiedShard),
    Refused { reason: String },
}

fn encode(message: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(message).expect("plain values can be written as JSON")
}

fn decode<T: DeserializeOwned>(text: &[u8]) -> Result<T, DecodeError> {
    limit("bytes of a text", text.len(), TEXT_MESSAGE_BYTES_MAX)?;
    serde_json::from_slice(text).map_err(|error| DecodeError::Inconsistent(error.to_string()))
}

impl BackupRequest {
    /// Encodes the request for the network.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    /// Decodes a request from the network.
    ///
    /// # Errors
    /// If the message is no request of a backup.
    pub fn decode(message: &[u8]) -> Result<Self, DecodeError> {
        decode(message)
    }
}

impl BackupAnswer {
    /// Encodes the answer for the network.
    #[must_use]
    pub fn encode(self) -> Vec<u8> {
        match self {
            Self::Copied(copied) => encode(&TextAnswer::Copied(copied)),
            Self::Refused(reason) => encode(&TextAnswer::Refused { reason }),
            Self::Part(mut bytes) => {
                bytes.insert(0, PART_BEGINS);
                bytes
            }
        }
    }

    /// Decodes an answer from the network.
    ///
    /// # Errors
    /// If the message is no answer to a backup, such as the refusal of a released node.
    pub fn decode(mut message: Vec<u8>) -> Result<Self, DecodeError> {
        if is_text(&message) {
            return Ok(match decode(&message)? {
                TextAnswer::Copied(copied) => Self::Copied(copied),
                TextAnswer::Refused { reason } => Self::Refused(reason),
            });
        }
        if message.first() != Some(&PART_BEGINS) {
            return Err(DecodeError::Inconsistent("no answer to a backup".to_owned()));
        }
        limit("bytes of a part", message.len() - 1, PART_BYTES_MAX)?;
        message.remove(0);
        Ok(Self::Part(message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::api::{Request, Response};
    use crate::messages::questions::Question;

    #[test]
    fn messages_survive_the_wire_and_released_nodes_refuse_them() {
        let copy = u64::MAX;
        for request in
            [BackupRequest::CopyShard { shard: 3 }, BackupRequest::CopyPart { copy, from: 7 }]
        {
            let sent = request.encode();
            assert_eq!(BackupRequest::decode(&sent), Ok(request));
            assert!(is_text(&sent) && Question::decode(&sent).is_err());
            assert!(Request::decode(&sent).is_err());
        }
        let first_values = BTreeMap::from([("steer-seed".to_owned(), u64::MAX)]);
        let copied = CopiedShard { copy, bytes: 9, log_index: 4, first_values };
        for answer in [
            BackupAnswer::Copied(copied),
            BackupAnswer::Part(vec![b'{', 1, 2]),
            BackupAnswer::Part(Vec::new()),
            BackupAnswer::Refused("not the owner".to_owned()),
        ] {
            assert_eq!(BackupAnswer::decode(answer.clone().encode()), Ok(answer));
        }
    }

    #[test]
    fn other_messages_and_parts_beyond_the_limit_are_refused() {
        let refused = Response::Refused { reason: "what?".to_owned(), retry: false };
        let large = BackupAnswer::Part(vec![1; PART_BYTES_MAX + 1]);
        for message in [refused.encode(), large.encode(), Vec::new(), b"{}".to_vec()] {
            assert!(BackupAnswer::decode(message).is_err());
        }
        assert!(BackupRequest::decode(br#"{"presence":{}}"#).is_err());
        assert!(BackupRequest::decode(b"").is_err());
    }
}
