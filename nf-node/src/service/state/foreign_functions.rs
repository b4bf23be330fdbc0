//! Finds the functions in a cluster's settings that this program lacks. Pure.

use super::error::NodeError;
use crate::extension::registry::listable;
use nearstate_placement::system::settings::{LEVEL, Settings};
use toml::Table;

/// Takes the unknown functions and their tables out of a document, and returns their names.
fn take(document: &mut Table) -> Option<Vec<String>> {
    let chain = document.get_mut("chain")?.as_table_mut()?;
    let functions = chain.get_mut("functions")?.as_array_mut()?;
    let is_foreign = |name: &str| listable().all(|known| known.name != name);
    let taken = functions.extract_if(.., |name| name.as_str().is_some_and(is_foreign));
    let names: Vec<_> = taken.filter_map(|name| name.as_str().map(str::to_owned)).collect();
    if functions.is_empty() {
        // A chain needs a function, and a firewall has no influence on the steering.
        functions.push("firewall".into());
    }
    chain.retain(|key, _| !names.contains(&key.replace('_', "-")));
    (!names.is_empty()).then_some(names)
}

/// Checks that this program has all functions of the versions that a node needs.
pub(crate) fn check(settings: &Settings) -> Result<(), NodeError> {
    for version in settings.newest().into_iter().chain(settings.first()) {
        if let Some(names) = version.document.parse().ok().as_mut().and_then(take) {
            return Err(NodeError::LacksFunctions { version: version.number, names });
        }
    }
    Ok(())
}

/// Returns settings with the same steering, which this program can read. Functions of other
/// programs cannot change the steering. Those of a later release may, so they stay.
pub(super) fn without(settings: &Settings) -> Settings {
    let mut known = settings.clone();
    for version in known.versions.iter_mut().filter(|_| settings.level <= LEVEL) {
        if let Ok(mut document) = version.document.parse()
            && take(&mut document).is_some()
        {
            version.document = document.to_string();
        }
    }
    known
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::state::chain_steering::ChainSteering;
    use nearstate_placement::Map;
    use nearstate_placement::system::settings::SettingsVersion;

    const NAT: &str = "functions = ['nat']\nnat.addresses = ['198.19.0.0/28']";

    fn settings(chains: &[&str]) -> Settings {
        let version = |(chain, number)| SettingsVersion {
            number,
            document: format!("[chain]\n{chain}"),
            ..SettingsVersion::default()
        };
        let versions = chains.iter().zip(1..).map(version).collect();
        Settings { level: LEVEL, versions, table_capacity: 1024, ..Settings::default() }
    }

    fn with_gate(chain: &str) -> String {
        chain.replacen('[', "['toll-gate', ", 1) + "\ntoll_gate.price = 1"
    }

    #[test]
    fn a_node_needs_the_functions_of_the_first_and_the_newest_version() {
        let gate = &*with_gate(NAT);
        assert!(check(&settings(&[NAT, gate, NAT])).is_ok());
        for (chains, words) in [([NAT, gate], "version 2"), ([gate, NAT], "version 1")] {
            let said = check(&settings(&chains)).unwrap_err().to_string();
            assert!(said.contains(words) && said.contains("toll-gate"), "{said}");
        }
    }

    #[test]
    fn a_steerer_needs_no_function_of_another_program() {
        let map = Map { slots: 16, ..Map::unformed() };
        let steering = |settings: &Settings| {
            ChainSteering::of_settings(settings, &map, 7).map(|it| format!("{it:?}"))
        };
        for (others, alike) in [(NAT, NAT), ("functions = []", "functions = ['firewall']")] {
            let foreign = settings(&[&with_gate(others)]);
            assert_eq!(steering(&foreign).unwrap(), steering(&settings(&[alike])).unwrap());
            assert!(steering(&Settings { level: LEVEL + 1, ..foreign }).is_err());
        }
    }
}
