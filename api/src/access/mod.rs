//! Decides which caller sends a request, and what it may do.

mod caller;
mod credentials;
pub(crate) mod login;
pub(crate) mod origin;
mod role;
pub(crate) mod secret;
mod shelves;
mod tenants;

pub(crate) use caller::{Administrator, Caller, Operator, Reporter, transfer_code};
pub use credentials::{
    AccessError, Credential, CredentialKind, Issued, LoginRequest, TokenRequest, create_login,
    create_token, list_credentials, revoke_credential,
};
pub(crate) use credentials::{Keyring, check_terms, credentials_of, issuing_login, issuing_token};
pub use role::Role;
pub use shelves::forget_ended_tokens;
pub(crate) use tenants::{Admitted, OrTenant, Visit};
