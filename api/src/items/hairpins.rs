//! Keeps inside hosts from a new or moved forward of an imported gateway. Pure.
//!
//! The imported rules name only the forwards of that day. A node sees a hairpin go to the outside
//! and come from there, so the rules between two inside zones would never meet it.

use super::catalogue::Catalogue;
use super::kinds::{ItemKind, Keys};
use super::rules::Target;
use serde_json::{Value, json};

/// The name of the first rule by which `nearstate import` denies hairpins.
pub(super) const IMPORTED: &str = "no-hairpin";
/// The file of an import with many rules. The rule above is then out of sight.
const IMPORTED_FILE: &str = "imported.rules";

pub(super) fn is_imported(settings: &Catalogue) -> bool {
    settings.rule_named(IMPORTED).is_some()
        || settings.chain["firewall"]["rules_file"].to_string().contains(IMPORTED_FILE)
}

/// The rule that denies the hairpins to one external endpoint.
pub(super) struct Denial {
    pub(super) name: String,
    /// The protocol and the endpoint, in the words of a rule.
    pub(super) flows: String,
}

impl Denial {
    pub(super) fn of(forward: &Keys) -> Option<Self> {
        let external = forward.get("external")?.as_str()?.replace(' ', "");
        let protocol = forward.get("protocol").and_then(Value::as_str).unwrap_or("any");
        Some(Self {
            name: format!("{IMPORTED}-{protocol}-{}", external.replace(':', "-")),
            flows: format!("{protocol} to {}", external.replace(':', " port ")),
        })
    }

    /// Returns the denial that a forward needs after a change.
    pub(super) fn after(before: &Catalogue, old: Option<&Keys>, new: &Keys) -> Option<Self> {
        Self::of(new).filter(|_| is_imported(before) && old.is_none_or(|old| has_moved(old, new)))
    }

    /// Returns the keys of its item. No imported rule may come before it.
    pub(super) fn keys(&self) -> Value {
        json!({ "name": self.name, "rule": format!("deny out {}", self.flows), "position": 1 })
    }
}

pub(super) fn has_moved(old: &Keys, new: &Keys) -> bool {
    let way = |it| (Denial::of(it).map(|it| it.name), Target::of(ItemKind::Forwards, it));
    way(old) != way(new)
}
