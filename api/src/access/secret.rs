//! Random secrets, and the hashes that the cluster stores in their place.
//!
//! A secret has 256 random bits, so a fast hash without salt is enough. The time that a comparison
//! of two hashes takes tells nothing about a secret.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::digest::{SHA256, digest};
use ring::rand::{SystemRandom, generate};
use serde::{Deserialize, Serialize};

/// Lets scanners recognise a secret that has leaked.
const PREFIX: &str = "nearstate_";

/// The SHA-256 hash of a secret.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct SecretHash(String);

impl SecretHash {
    pub(super) fn of(secret: &str) -> Self {
        Self(URL_SAFE_NO_PAD.encode(digest(&SHA256, secret.as_bytes())))
    }
}

/// Returns a new secret. It needs no escapes in a URL, a header or a cookie.
pub(super) fn new_secret() -> String {
    format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(random::<32>()))
}

/// Returns eight random digits, which tell the sessions of one person apart.
pub(super) fn new_suffix() -> String {
    format!("{:08x}", u32::from_ne_bytes(random()))
}

/// Returns the code that moves a session to another node. It does not give the secret away.
pub(super) fn transfer_of(secret: &str) -> String {
    format!("{PREFIX}{}", SecretHash::of(&format!("transfer {secret}")).0)
}

pub(crate) fn random<const BYTES: usize>() -> [u8; BYTES] {
    generate(&SystemRandom::new()).expect("the kernel has random numbers").expose()
}
