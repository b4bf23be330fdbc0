//! Gets the settings of the cluster before a node starts, because the state of a replica begins
//! with the settings with which the cluster was formed.
//!
//! A node that joins asks members. A durable node that returns has them on its disk. The edge:
//! connects, and pauses between retries.
#![expect(clippy::disallowed_methods, reason = "the edge: pauses between retries")]

use super::durable_files::{NodeDirectory, read, without_checksum};
use crate::config::chain::ChainConfig;
use crate::config::cluster_document::ClusterDocument;
use crate::config::founding_defaults::FoundingDefaults;
use crate::config::node::NodeConfig;
use crate::service::state::error::NodeError;
use crate::service::state::foreign_functions;
use crate::service::state::in_force::{check_room, first_chain};
use nearstate_placement::Map;
use nearstate_placement::messages::api::Response;
use nearstate_placement::messages::questions::{Answer, Question};
use nearstate_placement::system::settings::{SETTINGS_BYTES_MAX, Settings};
use nearstate_store::host::clock::boot_now;
use nearstate_store::server::client::{Client, Wanted};
use std::net::SocketAddr;
use std::time::Duration;

/// Timeout for one member.
const SETTINGS_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for all members.
const ASK_TIMEOUT_MS: u64 = 10_000;
/// Pause between two rounds.
const PAUSE: Duration = Duration::from_millis(50);
/// Name of the file in the directory of a durable node.
const FILE: &str = "settings";

/// Asks the live members of a map for the cluster's settings, except the member at `own`, which may
/// be this node's earlier process. Returns none if the cluster is at level 0.
///
/// # Errors
/// If no member answers in time.
pub(super) async fn ask_members(
    wanted: &Wanted,
    map: &Map,
    own: SocketAddr,
) -> Result<Settings, NodeError> {
    let wanted = Wanted { lineage: map.lineage, ..wanted.clone() };
    let give_up = boot_now().plus_ms(ASK_TIMEOUT_MS);
    let others = map.members.iter().filter(|it| it.state.is_live() && it.address != own);
    let others: Vec<SocketAddr> = others.map(|member| member.address).collect();
    loop {
        for other in &others {
            if let Some(settings) = ask(&wanted, *other).await {
                return Ok(settings);
            }
        }
        if boot_now() >= give_up {
            return Err(NodeError::NoSeed("no member has sent the cluster's settings".to_owned()));
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Asks one member. Returns `None` if it is just starting or does not answer.
async fn ask(wanted: &Wanted, member: SocketAddr) -> Option<Settings> {
    let question = Question::Settings { newer_than: (0, 0), wait_ms: 0 }.encode();
    let client = Client::connect_to(wanted.clone(), member, SETTINGS_TIMEOUT).await.ok()?;
    let answer = client.call(question, SETTINGS_TIMEOUT).await.ok()?;
    match Answer::decode(&answer) {
        Ok(Answer::Settings(settings)) => Some(settings),
        Ok(Answer::NoNewerSettings {}) => Some(Settings::default()),
        Ok(_) => None,
        // A member of release 0.1.0 does not know the question.
        Err(_) => match Response::decode(&answer) {
            Ok(Response::Refused { retry: false, .. }) => Some(Settings::default()),
            _ => None,
        },
    }
}

/// Returns the node's configuration with the chain with which the cluster was formed.
///
/// # Errors
/// If this release cannot read that chain.
pub(crate) fn with_first_chain(
    config: &NodeConfig,
    settings: &Settings,
) -> Result<NodeConfig, NodeError> {
    if settings.first().is_none() {
        return Ok(config.clone());
    }
    let chain = first_chain(settings).map_err(NodeError::Settings)?;
    Ok(NodeConfig { chain, ..config.clone() })
}

/// Does the same for a node that starts. Logs a warning if its own `[chain]` is not the one that
/// decides on packets.
///
/// # Errors
/// As [`with_first_chain`], and if the node lacks a function, or its tables are too small.
pub(crate) fn adopt_first_chain(
    config: &NodeConfig,
    settings: &Settings,
) -> Result<NodeConfig, NodeError> {
    foreign_functions::check(settings)?;
    if is_unused(&config.chain, settings) {
        tracing::warn!(
            "`[chain]` in this node's configuration differs from the cluster's settings, version \
             {}, and is not used: remove it here, or apply it with `nearstate config apply`",
            settings.number()
        );
    }
    check_room(config.table_capacity, settings)?;
    with_first_chain(config, settings)
}

fn is_unused(own: &ChainConfig, settings: &Settings) -> bool {
    let (Some(newest), Ok(first)) = (settings.newest(), first_chain(settings)) else {
        return false;
    };
    let in_force = ClusterDocument::parse_after(&newest.document, &first);
    // The start has set missing keys to the present defaults. The cluster may have earlier ones.
    let mut own = own.clone();
    own.leave_out(FoundingDefaults::Current);
    let own = ClusterDocument::parse_after(&ClusterDocument::text_of(&own), &first);
    matches!((own, in_force), (Ok(own), Ok(in_force)) if !own.is_of_cluster() && own != in_force)
}

impl NodeDirectory {
    /// Returns the saved settings of the cluster. None if the cluster was at level 0.
    pub(crate) fn cluster_settings(&self) -> Settings {
        let Ok(bytes) = read(&self.path, FILE, SETTINGS_BYTES_MAX as u64 + 64) else {
            return Settings::default();
        };
        let text = without_checksum(&bytes).unwrap_or_default();
        Settings::decode(text).unwrap_or_default()
    }

    /// Saves the cluster's settings for the next start.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub(crate) fn save_cluster_settings(&self, settings: &Settings) -> Result<(), NodeError> {
        self.save_file(FILE, settings.encode())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_placement::system::settings::SettingsVersion;

    #[test]
    fn a_chain_that_the_cluster_does_not_use_is_noticed() {
        let document = |rules: &str| {
            format!("[chain]\nfunctions = [\"firewall\"]\n[chain.firewall]\nrules = [{rules}]\n")
        };
        let version = |number, rules| SettingsVersion {
            number,
            document: document(rules),
            ..SettingsVersion::default()
        };
        let versions = vec![version(1, ""), version(2, "\"deny in any\"")];
        let settings = Settings { versions, ..Settings::default() };
        let chain = |rules| ClusterDocument::parse(&document(rules)).unwrap().chain;
        assert!(is_unused(&chain(""), &settings));
        assert!(!is_unused(&chain("\"deny in any\""), &settings));
        assert!(!is_unused(&ChainConfig::of_cluster(), &settings));
        assert!(!is_unused(&chain(""), &Settings::default()));
    }
    #[test]
    fn a_chain_without_the_keys_of_the_formation_is_the_one_of_an_upgraded_cluster() {
        let document =
            "[chain]\nfunctions = [\"nat\"]\n[chain.nat]\naddresses = [\"198.19.0.0/28\"]\n";
        let chain = |defaults| {
            let mut chain = ClusterDocument::parse(document).unwrap().chain;
            chain.fill_in(defaults);
            chain
        };
        let document = ClusterDocument::text_of(&chain(FoundingDefaults::V0_1));
        let version = SettingsVersion { number: 1, document, ..SettingsVersion::default() };
        let settings = Settings { versions: vec![version], ..Settings::default() };
        assert!(!is_unused(&chain(FoundingDefaults::Current), &settings));
    }
}
