//! Questions about the records of a cluster ([`crate::system::records`]), and the answers.
//!
//! The messages are JSON text, as those of [`crate::messages::questions`] are.

use crate::archive::{DecodeError, limit};
use crate::limits::MAP_WAIT_MS_MAX;
use crate::system::records::{
    CHANGE_BYTES_MAX, RECORDS_BYTES_MAX, RecordChange, RecordRefusal, Records,
};
use nearstate_store::consensus::PAYLOAD_BYTES_MAX;
use nearstate_store::net::messages::APP_BYTES_MAX;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// Bytes of an answer: all records, and a few fields.
const ANSWER_BYTES_MAX: usize = RECORDS_BYTES_MAX + 1024;
const _: () = assert!(ANSWER_BYTES_MAX <= APP_BYTES_MAX, "all releases read such an answer");
const _: () = assert!(CHANGE_BYTES_MAX <= PAYLOAD_BYTES_MAX, "a change is one log entry");

/// Requests about records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum RecordQuestion {
    /// Asks for all records as soon as they have at least this revision.
    Records {
        /// The lowest revision that the asker wants.
        from: u64,
        /// Longest wait. After it the node answers [`RecordAnswer::NoNewerRecords`].
        wait_ms: u32,
    },
    /// Asks for newer settings or newer records, whichever come first. A node of release 0.2.0
    /// ignores the last field, and reads [`crate::messages::questions::Question::Settings`].
    Settings {
        /// Level and version of the settings that the asking node has.
        newer_than: (u32, u64),
        /// Longest wait.
        wait_ms: u32,
        /// Revision of the records that the asking node has.
        records: u64,
    },
    /// Changes records.
    ChangeRecords(RecordChange),
}

/// The answer to a [`RecordQuestion`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum RecordAnswer {
    /// All records.
    Records(Records),
    /// The revision did not come within the time that the question allowed.
    NoNewerRecords {},
    /// The change has taken effect.
    Changed {
        /// The new revision.
        revision: u64,
    },
    /// The change was refused.
    NotChanged(RecordRefusal),
}

fn encode(message: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(message).expect("plain values can be written as JSON")
}

fn decode<T: DeserializeOwned>(text: &[u8], bytes_max: usize) -> Result<T, DecodeError> {
    limit("bytes of a text", text.len(), bytes_max)?;
    serde_json::from_slice(text).map_err(|error| DecodeError::Inconsistent(error.to_string()))
}

impl RecordQuestion {
    /// Encodes the request for the network.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    /// Decodes a request from the network.
    ///
    /// # Errors
    /// If the text is no request about records, or exceeds a limit.
    pub fn decode(text: &[u8]) -> Result<Self, DecodeError> {
        let question = decode(text, CHANGE_BYTES_MAX)?;
        if let Self::Records { wait_ms, .. } | Self::Settings { wait_ms, .. } = question {
            limit("wait_ms", wait_ms as usize, MAP_WAIT_MS_MAX as usize)?;
        }
        Ok(question)
    }
}

impl RecordAnswer {
    /// Encodes the answer for the network.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    /// Decodes an answer from the network.
    ///
    /// # Errors
    /// If the text is no answer about records, or exceeds a limit.
    pub fn decode(text: &[u8]) -> Result<Self, DecodeError> {
        let answer = decode(text, ANSWER_BYTES_MAX)?;
        if let Self::Records(records) = &answer {
            records.validate()?;
        }
        Ok(answer)
    }
}
