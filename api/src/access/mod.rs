//! Decides which caller sends a request, and what it may do.

mod caller;
mod credentials;
pub(crate) mod login;
pub(crate) mod origin;
mod role;
mod secret;

pub(crate) use caller::{Administrator, Caller, Operator, Reporter};
pub use credentials::{
    AccessError, Credential, CredentialKind, Issued, LoginRequest, TokenRequest, create_login,
    create_token, list_credentials, revoke_credential,
};
pub(crate) use credentials::{Keyring, issuing_token};
pub use role::Role;
