//! Checks a new document of settings, and applies it to a running cluster.

use super::new_addresses::plan_for;
use super::new_functions;
use super::router_addresses;
use super::shared_files;
use crate::config::cluster_document::ClusterDocument;
use crate::config::files::{FileContent, digests_in};
use crate::config::tenant::{DEFAULT_TENANT, Roster, addresses_in};
use crate::config::{settings_change, static_mapping};
use crate::packet::prefix::Prefix;
use crate::router::layout::Layout;
use crate::service::messages::refusal::Refusal;
use crate::service::routing::Routing;
use crate::service::state::cluster::Cluster;
use crate::service::state::in_force::InForce;
use crate::service::state::node_state::NodeState;
use nearstate_placement::messages::questions::{Answer, SettingsChange};
use nearstate_placement::packed_text::packed_bytes;
use nearstate_placement::system::settings::{
    DOCUMENT_BYTES_MAX, PACKED_DOCUMENT_BYTES_MAX, Settings, SettingsCommand, SettingsRefusal,
    SettingsReply,
};
use nearstate_store::host::clock::wall_ms;
use nearstate_store::host::world;
use std::sync::Arc;

/// Times that a change is applied again because the number of the version has changed.
const APPLIES_MAX: usize = 5;
/// Longest wait until this node knows that number, in milliseconds.
const NEWER_WAIT_MS: u32 = 1_000;

/// Why one try of a change has failed.
enum Failure {
    /// The system shard's settings do not allow it.
    Settings(SettingsRefusal),
    Other(Refusal),
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        Self::Other(refusal)
    }
}

/// What has addresses that the chain must leave alone.
#[derive(Default)]
pub(crate) struct OtherHolders {
    roster: Arc<Roster>,
    layout: Option<Arc<Layout>>,
}

impl OtherHolders {
    pub(crate) fn of(state: &NodeState) -> Self {
        Self { roster: state.tenants.roster(), layout: state.routing().map(Routing::layout) }
    }
}

/// Checks a change of the settings, and applies it unless it is only a trial.
pub(crate) async fn apply(
    cluster: &Cluster,
    others: &OtherHolders,
    mut change: SettingsChange,
) -> Result<Answer, Refusal> {
    static_mapping::check_single_ports(&change.document).map_err(Refusal::for_good)?;
    if change.after == 0 {
        change.after = cluster.view.settings().number();
    }
    for _ in 0..APPLIES_MAX {
        let settings = cluster.view.settings();
        match try_change(cluster, others, &change, &settings, cluster.view.map().slots).await {
            // The newer version may have the same document, as after a NAT has lost an address.
            Err(Failure::Settings(SettingsRefusal::Changed(_)))
                if settings.is_in_force(change.after) =>
            {
                let _ = cluster.view.newer_settings(settings.mark(), NEWER_WAIT_MS).await;
            }
            Err(Failure::Settings(refusal)) => return Err(Refusal::for_good(refusal)),
            Err(Failure::Other(refusal)) => return Err(refusal),
            Ok(answer) => return Ok(answer),
        }
    }
    Err(Refusal::for_now("the settings keep changing; try again"))
}

/// Applies a change to exactly these settings, also before the cluster has a map with its slots.
pub(super) async fn apply_once(
    cluster: &Cluster,
    change: &SettingsChange,
    settings: &Arc<Settings>,
    slots: u32,
) -> Result<(), Refusal> {
    match try_change(cluster, &OtherHolders::default(), change, settings, slots).await {
        Ok(_) => Ok(()),
        Err(Failure::Settings(refusal)) => Err(Refusal::for_now(refusal)),
        Err(Failure::Other(refusal)) => Err(refusal),
    }
}

async fn try_change(
    cluster: &Cluster,
    others: &OtherHolders,
    change: &SettingsChange,
    settings: &Arc<Settings>,
    slots: u32,
) -> Result<Answer, Failure> {
    let newest = settings.newest().ok_or(Failure::Settings(SettingsRefusal::NoSettings))?;
    let after = newest.number;
    if change.document == newest.document {
        return Ok(Answer::Change { version: after, effects: Vec::new() });
    }
    if !settings.is_in_force(change.after) {
        return Err(Failure::Settings(SettingsRefusal::Changed(after)));
    }
    let known = settings.clone();
    let document = change.document.clone();
    let files = shared_files::gather(cluster, &document).await?;
    // The effects count the elements that a new file adds to the old one.
    let earlier = digests_in(&newest.document).into_iter().filter_map(|it| cluster.shelf.get(it));
    let contents: Vec<_> = files.iter().cloned().chain(earlier).collect();
    // A founder takes saved settings before it writes the first map.
    let has_flows = cluster.view.map().is_formed();
    let layout = others.layout.clone();
    let checked = world::compute(async move {
        check_document(&known, &document, &contents, layout.as_deref(), slots, has_flows)
    });
    let Checked { effects, address_plan, added, addresses, one_sided } =
        checked.await.map_err(Refusal::for_now)??;
    if let Some((tenant, prefix)) = others.roster.claimant(&addresses, DEFAULT_TENANT) {
        let reason = format!("{prefix} overlaps an address of the tenant {tenant}: choose others");
        return Err(Refusal::for_good(reason).into());
    }
    let map = cluster.view.map();
    let hosts = map.members.iter().filter(|it| it.state.is_live()).map(|it| it.address.ip());
    if let Some(host) = one_sided.and_then(|chain| chain.displaced_host(hosts)) {
        let reason = format!("{host} is the address of a node's host: choose a free one");
        return Err(Refusal::for_good(reason).into());
    }
    new_functions::check_members(cluster, &added).await?;
    if change.is_trial {
        return Ok(Answer::Change { version: after, effects });
    }
    shared_files::spread(cluster, &files, settings).await?;
    let SettingsChange { note, document, .. } = change.clone();
    let applied_s = wall_ms() / 1000;
    let command = SettingsCommand::Apply { after, applied_s, note, document, address_plan };
    match cluster.command_settings(&command).await? {
        SettingsReply::Done { version, .. } => Ok(Answer::Change { version, effects }),
        SettingsReply::Refused(refusal) => Err(Failure::Settings(refusal)),
    }
}

/// What follows from a valid document.
struct Checked {
    effects: Vec<String>,
    /// The text of the new plan for external addresses.
    address_plan: String,
    /// The new functions that a member's program may lack.
    added: Vec<&'static str>,
    /// The addresses that no tenant may have.
    addresses: Vec<Prefix>,
    /// The new chain, if the node has one interface, and so may share its network with the hosts.
    one_sided: Option<crate::ChainConfig>,
}

/// Refuses a document that does not fit into a log entry with its plan for addresses.
pub(super) fn check_size(document: &str, address_plan: &str) -> Result<(), Refusal> {
    let (bytes, form, limit) = if document.len() > DOCUMENT_BYTES_MAX {
        (document.len(), "", DOCUMENT_BYTES_MAX)
    } else {
        let packed = packed_bytes(document) + packed_bytes(address_plan);
        (packed, " when it is compressed", PACKED_DOCUMENT_BYTES_MAX)
    };
    if bytes <= limit {
        return Ok(());
    }
    Err(Refusal::for_good(format!(
        "the document takes {bytes} bytes{form}, more than the limit of {limit}: move rules and \
         elements of sets into files"
    )))
}

/// Checks a new document against the settings in force.
fn check_document(
    settings: &Settings,
    document: &str,
    files: &[FileContent],
    layout: Option<&Layout>,
    slots: u32,
    has_flows: bool,
) -> Result<Checked, Refusal> {
    let mut now = InForce::read(settings).map_err(Refusal::for_good)?;
    now.newest.supply_files(files);
    let mut new = ClusterDocument::parse_after(document, &now.first).map_err(Refusal::for_good)?;
    new.supply_files(files);
    // The plan would take a missing table for the removal of all addresses.
    new.check_sections().map_err(Refusal::for_good)?;
    let mut effects = settings_change::effects(&now.newest, &new).map_err(Refusal::for_good)?;
    layout.map_or(Ok(()), |layout| router_addresses::check(layout, &now.newest, &new))?;
    let planned = plan_for(settings, &now, &new, slots, has_flows)?;
    effects.extend(planned.effects);
    let address_plan = planned.tables.text_with(&planned.plan);
    check_size(document, &address_plan)?;
    let addresses = [addresses_in(&new), new.inside.clone()].concat();
    let added = new_functions::added(&now.newest, &new);
    let one_sided = layout.is_some_and(|it| it.has_one_side).then_some(new);
    Ok(Checked { effects, address_plan, added, addresses, one_sided })
}
