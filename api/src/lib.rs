//! The REST API and the dashboard of a cluster.
//!
//! An [`ApiServer`] runs on a thread and a runtime of its own, and reaches the cluster through a
//! [`nearstate_control::ClusterClient`], as the command line does. It keeps nothing that another
//! server needs: tokens, sessions, the audit log, the certificate authority and a pending rollback
//! are records of the cluster. So each node can serve each request.

mod access;
mod audit;
mod clock;
mod dashboard;
mod decisions;
mod events;
pub mod items;
mod limits;
mod line_diff;
mod pace;
mod preconditions;
mod problem;
mod server;
mod settings;
mod state;
mod tenants;
mod v1;

pub use access::{
    AccessError, Credential, CredentialKind, Issued, LoginRequest, Role, TokenRequest,
    create_login, create_token, forget_ended_tokens, list_credentials, revoke_credential,
};
pub use dashboard::{DemoFigures, DemoLink};
pub use line_diff::unified_diff;
pub use nearstate_nf_node::config::api::{ApiConfig, ApiTls};

pub use server::{
    ApiServer, StartError, TlsError, authority_certificate, check_tls_files, is_api_thread,
    joining, server_url, server_url_of,
};
pub use settings::parts::{SetChange, SetEdit};
pub use settings::{rollback_warning, yield_to_rollback};
pub use state::ApiOptions;
