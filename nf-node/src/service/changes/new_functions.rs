//! Refuses settings that some member could not use. Its packets would wait for them in vain.
//!
//! The cluster's level vouches for the shipped functions. For other ones, each member is asked.

use crate::chain::{Chain, Function};
use crate::config::chain::{ChainConfig, ServiceConfig};
use crate::functions::{SHIPPED, ips};
use crate::service::messages::live::{LiveAnswer, LiveQuestion};
use crate::service::messages::refusal::Refusal;
use crate::service::state::cluster::Cluster;
use core::time::Duration;
use futures::future::try_join_all;
use nearstate_placement::Member;

/// The level from which chains have functions of the interface.
const FUNCTIONS_LEVEL: u32 = 2;
/// Timeout for a member's answer.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Checks that a cluster of this level may have a chain.
pub(super) fn check_level(level: u32, config: &ChainConfig, chain: &Chain) -> Result<(), Refusal> {
    let stage = || Some(format!("the function {}", chain.program()?.functions.first()?.name));
    let key = || config.needs_level_2().map(|key| format!("the new value of `{key}`"));
    let novelties = [
        (3, needs_level_3(config, chain).map(str::to_owned)),
        (FUNCTIONS_LEVEL, key().or_else(stage)),
    ];
    let mut lacking = novelties.into_iter().filter(|(needed, _)| level < *needed);
    let Some((needed, novelty)) = lacking.find_map(|(needed, it)| Some((needed, it?))) else {
        return Ok(());
    };
    Err(Refusal::for_good(lacks_level(&novelty, needed, level)))
}

/// Says that something needs a higher level than the cluster has, and how to get there.
pub(crate) fn lacks_level(novelty: &str, needed: u32, level: u32) -> String {
    format!(
        "{novelty} needs level {needed}, and the cluster is at level {level}: install this \
         release on all nodes, and run `nearstate upgrade confirm`"
    )
}

/// Returns the first feature of a chain that only a cluster of level 3 can have.
pub(crate) fn needs_level_3(config: &ChainConfig, chain: &Chain) -> Option<&'static str> {
    let shares = |function: &Function| match function {
        Function::Nat44(nat) => nat.static_map().has_shared_ends(),
        _ => false,
    };
    let features = [
        ("a mapping for each connection", config.maps_connections()),
        ("`service_timeout`", !config.service_timeouts.is_empty()),
        ("`url` or `timeout_s` of a set", config.has_feeds()),
        ("a firewall that reads domains", chain.runs("domains")),
        (
            "a weight, backup, probe or end of an uplink",
            config.uplinks.iter().any(|it| it.needs_level_3()),
        ),
        ("`name` of a forward, service or backend", config.has_item_names()),
        ("`log_flows`", config.logs_flows()),
        ("`judges_hairpins`", config.judges_hairpins()),
        ("a set of domains", config.sets.iter().any(|set| set.domains)),
        ("[chain.dns]", config.dns.is_some()),
        ("a named pool", config.nat.iter().any(|nat| !nat.pools.is_empty())),
        ("`refuses_direct_calls`", config.nat.iter().any(|nat| nat.refuses_direct_calls)),
        ("`check_handshake`", config.firewall.iter().any(|it| it.check_handshake.is_some())),
        ("a lifetime below that of its RFC", config.timeouts.below_rfcs().next().is_some()),
        ("a second forward to one inside endpoint", chain.built_in().iter().any(shares)),
    ];
    let of_services = config.services().iter().find_map(ServiceConfig::needs_level_3);
    of_services
        .or(ips::settings::needs_level_3(config))
        .or(features.into_iter().find_map(|(feature, is_used)| is_used.then_some(feature)))
}

/// Returns the functions that a change adds, except the shipped ones.
pub(super) fn added(old: &ChainConfig, new: &ChainConfig) -> Vec<&'static str> {
    foreign(&old.function_names(), new)
}

/// Returns the functions of a chain that are neither among `old` nor shipped.
pub(crate) fn foreign(old: &[&str], new: &ChainConfig) -> Vec<&'static str> {
    let mut names = new.function_names();
    names.retain(|name| !old.contains(name) && SHIPPED.iter().all(|it| it.name != *name));
    names
}

/// Checks that all members that may return have these functions.
pub(crate) async fn check_members(cluster: &Cluster, names: &[&str]) -> Result<(), Refusal> {
    if names.is_empty() {
        return Ok(());
    }
    let map = cluster.view.map();
    let others = map.members.iter().filter(|it| it.state.is_live() && it.id != cluster.me);
    try_join_all(others.map(|member| check_member(cluster, member, names))).await.map(drop)
}

async fn check_member(cluster: &Cluster, member: &Member, names: &[&str]) -> Result<(), Refusal> {
    let answer = cluster.call(member.id, LiveQuestion::Functions {}.encode(), TIMEOUT).await;
    let member = member.label();
    let Some(LiveAnswer::Functions(has)) = answer.as_deref().and_then(LiveAnswer::decode) else {
        return Err(Refusal::for_now(format!(
            "{member} does not answer, and may lack {}: start it, or wait until the cluster has \
             given it up",
            names.join(", ")
        )));
    };
    match names.iter().find(|name| has.known.iter().all(|known| known != *name)) {
        Some(name) => Err(Refusal::for_good(format!(
            "{member} lacks the function {name}: first start it with a program that has it"
        ))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::extension::{Definition, register};
    use crate::service::changes::new_addresses::plan_for;
    use crate::service::state::in_force::InForce;
    use nearstate_placement::system::settings::{Settings, SettingsVersion};

    static IDLER: Definition = Definition::new("idler", "Does nothing.", |_| Ok(()));

    #[test]
    fn a_new_function_needs_level_2_and_a_question_to_the_members() {
        register(&IDLER).unwrap();
        let document = "[chain]\nfunctions = ['firewall']".to_owned();
        let versions = vec![SettingsVersion { number: 1, document, ..SettingsVersion::default() }];
        let settings = Settings { versions, table_capacity: 1024, ..Settings::default() };
        let now = InForce::read(&settings).unwrap();
        let new: ChainConfig = toml::from_str("functions = ['firewall', 'idler']").unwrap();
        let plan = |level, chain| {
            plan_for(&Settings { level, ..settings.clone() }, &now, chain, 16, true).map(drop)
        };
        assert!(plan(1, &now.newest).is_ok() && plan(2, &new).is_ok());
        let said = format!("{:?}", plan(1, &new));
        assert!(said.contains("`functions` needs level 2") && said.contains("confirm"), "{said}");
        assert_eq!(added(&now.newest, &new), ["idler"]);
        assert!(added(&new, &new).is_empty());
    }

    #[test]
    fn shared_forwards_and_the_method_client_host_need_level_3() {
        let forward = |port| {
            format!("{{ protocol = 'tcp', external = '192.0.2.1:{port}', inside = '10.0.0.5:80' }}")
        };
        let forwards = format!("nat.static = [{}, {}]", forward(80), forward(81));
        let service = "[[load_balancer.service]]\nprotocol = 'tcp'\naddress = '192.0.2.2:80'\n\
                       backends = []\nmethod = 'client-host'";
        for text in [
            format!("functions = ['nat']\nnat.addresses = ['198.19.0.1']\n{forwards}"),
            format!("functions = ['load-balancer']\n{service}"),
        ] {
            let config: ChainConfig = toml::from_str(&text).unwrap();
            let chain = Chain::new(&config, 16).unwrap();
            assert!(check_level(3, &config, &chain).is_ok());
            assert!(format!("{:?}", check_level(2, &config, &chain)).contains("needs level 3"));
        }
    }
}
