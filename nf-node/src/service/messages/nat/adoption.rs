//! Asks a node to hold connections that already have their external ports.
#![doc(hidden)]

use crate::service::messages::detours::encode;
use crate::service::messages::typed::{Declined, TABLE_TIMEOUT, Terms, TypedQuestion};
use core::net::SocketAddr;
use serde::{Deserialize, Serialize};

/// Most connections of one question.
pub const ADOPTED_MAX: usize = 256;

/// An open flow from inside, and the endpoint by which its remote end knows it.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct OpenConnection {
    pub protocol: u8,
    pub inside: SocketAddr,
    pub external: SocketAddr,
    pub remote: SocketAddr,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum AdoptionQuestion {
    AdoptConnections(Vec<OpenConnection>),
}

/// Says whether the NAT holds a connection, and otherwise why not.
pub type Adopted = Result<(), String>;

impl TypedQuestion for AdoptionQuestion {
    type Answer = Vec<Adopted>;

    fn to_bytes(&self) -> Vec<u8> {
        encode(self)
    }

    fn read_answer(bytes: &[u8]) -> Result<Self::Answer, Declined> {
        serde_json::from_slice(bytes).map_err(|_| Declined::of_text(bytes))
    }

    fn terms(&self) -> Terms {
        Terms::repeatable(TABLE_TIMEOUT)
    }
}
