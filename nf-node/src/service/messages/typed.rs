//! Questions that declare the type of their answer, so that clients need no code for each.
//!
//! Such a question only reads. It is JSON text, and reaches its feature with the asked tenant.
#![doc(hidden)]

use super::detours::encode;
use super::kernel_flow::{KernelAnswer, KernelQuestion};
use core::net::Ipv4Addr;
use nearstate_placement::messages::store_api::HeldPools;
use nearstate_store::TenantId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// An enum with one variant for each question.
pub trait TypedQuestion: Serialize + DeserializeOwned + Sync {
    type Answer: Serialize + DeserializeOwned + Send;

    /// Returns the bytes on the wire. `None` asks about the tenant `default`.
    fn encode_about(&self, tenant: Option<TenantId>) -> Vec<u8> {
        let Some(TenantId(id)) = tenant else { return encode(self) };
        encode(&serde_json::json!({ "of-tenant": { "id": id, "question": self } }))
    }
}

impl TypedQuestion for KernelQuestion {
    type Answer = KernelAnswer;
}

/// Asks for the use of a further tenant's external ports.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PortQuestion {
    TenantPorts { shard: u16 },
}

/// The ports of a tenant in one shard.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TenantPorts {
    pub pools: HeldPools,
    /// The mappings of each closing address.
    pub closing: BTreeMap<Ipv4Addr, u64>,
}

impl TypedQuestion for PortQuestion {
    type Answer = TenantPorts;
}
