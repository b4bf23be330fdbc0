//! Control requests to a running node: one connection, one request, one response.

use clap::{Args, ValueHint};
use futures::future::join_all;
use nearstate_nf_node::config::node::cluster_id;
use nearstate_placement::api::{Request, Response};
use nearstate_placement::presence::{Answer, Presence, Question};
use nearstate_placement::reload::ReloadReport;
use nearstate_store::client::{Client, ConnectError, Wanted};
use nearstate_store::{ClusterKey, ClusterKeyError};
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;
use thiserror::Error;

/// Cluster name that commands and configurations use by default.
pub(crate) const CLUSTER_NAME: &str = "nearstate";
/// Timeout for the connection to a node, and for its response.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for the answer to a question, which may include a change that all replicas store.
const QUESTION_TIMEOUT: Duration = Duration::from_secs(8);
/// Timeout for a node that reads its files again. It also checks them, which takes a while with a
/// large load balancer.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(20);

/// Options that name the cluster and its key file.
#[derive(Clone, Debug, Args)]
pub(crate) struct ClusterName {
    /// Name of the cluster: the key `cluster` of its nodes' configurations
    #[arg(long, value_name = "NAME", default_value = CLUSTER_NAME)]
    cluster: String,
    /// File with the cluster key, needed if the nodes' configurations have `key-file`
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath, env = "NEARSTATE_KEY_FILE")]
    key_file: Option<PathBuf>,
}

/// Address of a node on the command line: `IP:PORT` or `HOST:PORT`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NodeAddress(String);

/// Placeholder for a [`NodeAddress`] in help texts.
pub(crate) const NODE_ADDRESS: &str = "IP:PORT|HOST:PORT";

impl FromStr for NodeAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let wrong = || "give IP:PORT or HOST:PORT, such as 127.0.0.1:7001 or localhost:7001";
        let (host, port) = text.rsplit_once(':').ok_or_else(wrong)?;
        let is_v6 = host.starts_with('[') && host.ends_with(']');
        if host.is_empty() || host.contains(':') && !is_v6 || host.contains(char::is_whitespace) {
            return Err(wrong().to_owned());
        }
        match port.parse::<u16>() {
            Ok(1..) => Ok(Self(text.to_owned())),
            _ => Err(format!("{port:?} is not a port: give a number from 1 to 65535")),
        }
    }
}

impl NodeAddress {
    /// Returns a client that reaches a cluster through this node.
    pub(crate) fn client(&self, cluster: &ClusterName) -> nearstate_control::ClusterClient {
        let node = self.0.parse().expect("both kinds of addresses have one form");
        let target = nearstate_control::Target::new(&cluster.cluster, vec![node]);
        nearstate_control::ClusterClient::new(target.with_key_file(cluster.key_file.clone()))
    }

    /// Looks the host name up and returns all its addresses.
    fn resolve(&self) -> Result<Vec<SocketAddr>, AskError> {
        let unknown = |why: String| AskError::UnknownHost { name: self.0.clone(), why };
        let found: Vec<_> =
            self.0.to_socket_addrs().map_err(|error| unknown(error.to_string()))?.collect();
        if found.is_empty() { Err(unknown("no address".to_owned())) } else { Ok(found) }
    }
}

/// Why a request got no usable response.
#[derive(Debug, Error)]
pub(crate) enum AskError {
    /// The host name has no address.
    #[error("{name} cannot be resolved ({why}); give the address of a node as IP:PORT")]
    UnknownHost {
        /// The host name.
        name: String,
        /// The resolver's error.
        why: String,
    },
    /// The node belongs to a cluster with another name.
    #[error(
        "the node at {address} belongs to another cluster than \"{cluster}\"; give its cluster's \
         name with --cluster (the key `cluster` of its configuration)"
    )]
    OtherCluster {
        /// The node's address.
        address: SocketAddr,
        /// The cluster name of the request.
        cluster: String,
    },
    /// The peer is not a usable Nearstate node.
    #[error("{0}")]
    UnknownPeer(String),
    /// No connection, or no response in time.
    #[error(
        "no node answers at {address}: {why}; check that it runs, and compare the address with its \
         ready line and with the key `listen` of its configuration"
    )]
    NoAnswer {
        /// The address that was tried.
        address: SocketAddr,
        /// The error.
        why: String,
    },
    /// The node refused the request.
    #[error("the node at {address} refuses: {reason}")]
    Refused {
        /// The node's address.
        address: SocketAddr,
        /// The node's reason.
        reason: String,
    },
    /// The response does not belong to the request.
    #[error(
        "the node at {address} sent an unexpected response; check that it runs the same version"
    )]
    Unexpected {
        /// The node's address.
        address: SocketAddr,
    },
    /// The node's release does not know the question.
    #[error("the release of the node at {address} is too old for this command: upgrade it first")]
    TooOld {
        /// The node's address.
        address: SocketAddr,
    },
    /// The key file cannot be used.
    #[error("--key-file: {0}")]
    Key(#[from] ClusterKeyError),
    /// The local runtime or socket failed.
    #[error("this host cannot open connections: {0}")]
    Runtime(#[from] std::io::Error),
}

impl AskError {
    /// Turns a response of the wrong kind into an error.
    pub(crate) fn unexpected(address: SocketAddr, response: &Response) -> Self {
        match response {
            Response::Refused { reason, .. } => Self::Refused { address, reason: reason.clone() },
            _ => Self::Unexpected { address },
        }
    }
}

/// Sends a request and waits for the response. Returns also the address that answered.
pub(crate) fn ask(
    cluster: &ClusterName,
    node: &NodeAddress,
    request: &Request,
) -> Result<(SocketAddr, Response), AskError> {
    let mut last = None;
    for address in node.resolve()? {
        match ask_at(cluster, address, request) {
            // A host name may have addresses without a listener, such as an IPv6 address beside
            // IPv4.
            Err(error @ AskError::NoAnswer { .. }) => last = Some(error),
            answered => return Ok((address, answered?)),
        }
    }
    Err(last.expect("a resolved name has at least one address"))
}

/// Sends a request to one address and waits for the response.
pub(crate) fn ask_at(
    cluster: &ClusterName,
    address: SocketAddr,
    request: &Request,
) -> Result<Response, AskError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(ask_within(cluster, address, request, ANSWER_TIMEOUT))
}

/// Sends the request to all addresses in parallel, so several silent nodes cost one timeout.
/// Returns the responses in the order of the addresses.
pub(crate) fn ask_each(
    cluster: &ClusterName,
    addresses: &[SocketAddr],
    request: &Request,
) -> Vec<Result<Response, AskError>> {
    let ask = |address: &SocketAddr| ask_within(cluster, *address, request, ANSWER_TIMEOUT);
    match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime.block_on(join_all(addresses.iter().map(ask))),
        Err(error) => {
            let failed = |address: &SocketAddr| {
                Err(AskError::NoAnswer { address: *address, why: error.to_string() })
            };
            addresses.iter().map(failed).collect()
        }
    }
}

/// Sends a request from inside a runtime and waits at most `timeout` for each step.
pub(crate) async fn ask_within(
    cluster: &ClusterName,
    address: SocketAddr,
    request: &Request,
    timeout: Duration,
) -> Result<Response, AskError> {
    let answer = call_within(cluster, address, request.encode(), timeout).await?;
    Response::decode(&answer)
        .map_err(|error| AskError::NoAnswer { address, why: error.to_string() })
}

/// Sends an encoded message from inside a runtime and waits at most `timeout` for each step.
async fn call_within(
    cluster: &ClusterName,
    address: SocketAddr,
    message: Vec<u8>,
    timeout: Duration,
) -> Result<Vec<u8>, AskError> {
    let client = connect(cluster, address, timeout).await?;
    let answer = client.call(message, timeout).await;
    answer.map_err(|error| AskError::NoAnswer { address, why: error.to_string() })
}

/// Connects to a node from inside a runtime, for several requests.
pub(crate) async fn connect(
    ClusterName { cluster, key_file }: &ClusterName,
    address: SocketAddr,
    timeout: Duration,
) -> Result<Client, AskError> {
    let no_answer = |why: String| AskError::NoAnswer { address, why };
    let key = key_file.as_deref().map(ClusterKey::read).transpose()?;
    let wanted = Wanted { cluster: cluster_id(cluster), lineage: 0, key };
    let connected = Client::connect_to(wanted, address, timeout).await;
    connected.map_err(|error| match error {
        ConnectError::OtherCluster(address) => {
            AskError::OtherCluster { address, cluster: cluster.clone() }
        }
        ConnectError::Io { source, .. } => no_answer(source.to_string()),
        ConnectError::Timeout(_) => no_answer("the connection timed out".to_owned()),
        other => AskError::UnknownPeer(other.to_string()),
    })
}

/// Asks a member about its cluster. Returns nothing if the member's version does not know the
/// question.
pub(crate) fn presence_at(
    ClusterName { cluster, key_file }: &ClusterName,
    address: SocketAddr,
) -> Result<Option<Presence>, AskError> {
    let key = key_file.as_deref().map(ClusterKey::read).transpose()?;
    let wanted = Wanted { cluster: cluster_id(cluster), lineage: 0, key };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let question = Question::Presence { from: None }.encode();
    let answer = runtime.block_on(async {
        let client = Client::connect_to(wanted, address, ANSWER_TIMEOUT).await.ok()?;
        client.call(question, ANSWER_TIMEOUT).await.ok()
    });
    Ok(match answer.map(|answer| Answer::decode(&answer)) {
        Some(Ok(Answer::Presence(presence))) => Some(presence),
        _ => None,
    })
}

/// Sends a question in text form to a node. Returns also the address that answered. A refusal is an
/// error.
pub(crate) fn question(
    cluster: &ClusterName,
    node: &NodeAddress,
    question: &Question,
) -> Result<(SocketAddr, Answer), AskError> {
    let mut last = None;
    for address in node.resolve()? {
        match question_at(cluster, address, question) {
            Err(error @ AskError::NoAnswer { .. }) => last = Some(error),
            answered => return Ok((address, answered?)),
        }
    }
    Err(last.expect("a resolved name has at least one address"))
}

/// Sends a question in text form to the node at an address. A refusal is an error.
pub(crate) fn question_at(
    cluster: &ClusterName,
    address: SocketAddr,
    question: &Question,
) -> Result<Answer, AskError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let asked = call_within(cluster, address, question.encode(), QUESTION_TIMEOUT);
    answer_of(address, &runtime.block_on(asked)?)
}

fn answer_of(address: SocketAddr, answer: &[u8]) -> Result<Answer, AskError> {
    match Answer::decode(answer) {
        Ok(Answer::Refused { reason, .. }) => Err(AskError::Refused { address, reason }),
        Ok(answer) => Ok(answer),
        // A node that does not know a question refuses it in its own form.
        Err(_) if Response::decode(answer).is_ok() => Err(AskError::TooOld { address }),
        Err(_) => Err(AskError::Unexpected { address }),
    }
}

/// Asks the node at an address to read its configuration and key file again.
pub(crate) fn reload_at(
    cluster: &ClusterName,
    address: SocketAddr,
) -> Result<ReloadReport, AskError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let question = Question::Reload {}.encode();
    let answer = runtime.block_on(call_within(cluster, address, question, RELOAD_TIMEOUT))?;
    match answer_of(address, &answer)? {
        Answer::Reload(report) => Ok(report),
        _ => Err(AskError::Unexpected { address }),
    }
}
