//! The names of forwards, services and backends. Packets never depend on them.

use super::{ChainConfig, ChainConfigError};
use crate::nf::rules::{NAME_BYTES_MAX, check_name};
use arrayvec::ArrayString;
use core::fmt;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The name of an item in files, commands, the API and the dashboard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ItemName(ArrayString<NAME_BYTES_MAX>);

impl TryFrom<String> for ItemName {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        check_name(&text)?;
        ArrayString::from(&text).map(Self).map_err(|error| error.to_string())
    }
}

impl From<ItemName> for String {
    fn from(name: ItemName) -> Self {
        name.to_string()
    }
}

impl fmt::Display for ItemName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Names that must differ, and the key of their list.
struct NameList {
    key: String,
    names: Vec<ItemName>,
}

impl ChainConfig {
    fn name_lists(&self) -> Vec<NameList> {
        let of_nat = self.nat.iter().flat_map(|nat| &nat.static_mappings);
        let forwards = of_nat.chain(self.nat64.iter().flat_map(|nat| &nat.static_mappings));
        let services = self.services().iter();
        let backends = services.clone().enumerate().map(|(at, service)| NameList {
            key: format!("load_balancer.service.{at}.backends"),
            names: service.written_backends().iter().filter_map(|it| it.name).collect(),
        });
        let names = services.filter_map(|it| it.name).collect();
        let services = NameList { key: "load_balancer.service".to_owned(), names };
        let names = forwards.filter_map(|it| it.name).collect();
        backends.chain([services, NameList { key: "nat.static".to_owned(), names }]).collect()
    }

    /// Whether a forward, a service or a backend has a name.
    #[doc(hidden)]
    pub fn has_item_names(&self) -> bool {
        self.name_lists().iter().any(|list| !list.names.is_empty())
    }

    pub(crate) fn check_item_names(&self) -> Result<(), ChainConfigError> {
        for NameList { key, names } in self.name_lists() {
            let mut seen = BTreeSet::new();
            if let Some(name) = names.into_iter().find(|name| !seen.insert(*name)) {
                let message = format!("two items have the name '{name}': rename one");
                return Err(ChainConfigError::Function { key, message });
            }
        }
        Ok(())
    }
}
