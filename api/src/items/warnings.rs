//! Warns of rules that decide on an item's flows, and do not follow its change. Pure.

use super::catalogue::{Catalogue, Item};
use super::edit::ItemChange;
use super::kinds::ItemKind;
use super::rules::Target;

impl ItemChange {
    pub(super) fn warnings(&self, old: &str, new: &str) -> Vec<String> {
        let (kind, name) = match self.kind {
            ItemKind::Rules => return Vec::from_iter(of_rules_file(old)),
            ItemKind::Backends => {
                (ItemKind::Services, self.name.split_once('@').unwrap_or_default().1)
            }
            kind if kind.has_rule() && old != new => (kind, &*self.name),
            _ => return Vec::new(),
        };
        let (Ok(before), Ok(after)) = (Catalogue::read(old), Catalogue::read(new)) else {
            return Vec::new();
        };
        let old = before.find(kind, name);
        // A renamed item keeps its place.
        let is_it = |it: &Item| old.as_ref().is_some_and(|old| old.has_place_of(it));
        let new = after.find(kind, name).or_else(|| {
            let all = after.items(kind);
            let is_removed = all.len() < before.items(kind).len();
            all.into_iter().find(is_it).filter(|_| !is_removed)
        });
        let edit = Edit { kind, old, new };
        let all = [edit.of_hairpins(&before), edit.of_imported(&before), edit.of_other_rules()];
        all.into_iter().flatten().collect()
    }
}

fn of_rules_file(document: &str) -> Option<String> {
    let document = Some(document).filter(|it| it.contains("rules_file"))?;
    Catalogue::read(document).ok()?.chain["firewall"].get("rules_file")?;
    Some("the rules of `rules_file` stay, and come last".to_owned())
}

/// A forward or a service before and after a change.
struct Edit {
    kind: ItemKind,
    old: Option<Item>,
    new: Option<Item>,
}

impl Edit {
    /// Whether the item is new, or leads elsewhere.
    fn has_new_target(&self) -> bool {
        let target = |it: &Item| Target::of(self.kind, &it.keys);
        self.new.as_ref().is_some_and(|new| self.old.as_ref().and_then(target) != target(new))
    }

    fn of_hairpins(&self, before: &Catalogue) -> Option<String> {
        let name = &self.new.as_ref().filter(|_| before.has_inside_zones())?.name;
        let remedy = match self.kind {
            // The balancer chooses a backend only in the second pass of a hairpin.
            ItemKind::Services if self.old.is_none() => "limit them by `out` rules to that address",
            ItemKind::Forwards if self.has_new_target() => {
                if before.chain["firewall"]["judges_hairpins"] == true {
                    return Some(format!(
                        "hosts of other inside zones reach the forward {name} only if a rule lets \
                         them call its server directly"
                    ));
                }
                "set `judges_hairpins = true` in [chain.firewall]"
            }
            _ => return None,
        };
        Some(format!(
            "the rules between zones do not judge inside hosts that call the {} {name} at its \
             external address: {remedy}",
            self.kind.noun()
        ))
    }

    /// `nearstate import` denies inside hosts all ports that had no forward for them.
    fn of_imported(&self, before: &Catalogue) -> Option<String> {
        let [old, new] = [&self.old, &self.new].map(|it| it.as_ref()?.keys.get("external"));
        let has_moved = new.is_some() && (old != new || self.has_new_target());
        before.rule_named("no-hairpin").filter(|_| has_moved)?;
        Some("the rules `no-hairpin` may keep inside hosts from this external port".to_owned())
    }

    fn of_other_rules(&self) -> Option<String> {
        let has_no_rule = |it: &&Item| it.keys.get("from").is_some_and(|it| it == "none");
        let old = self.old.as_ref().filter(has_no_rule)?;
        let target = |it: &Item| Target::of(self.kind, &it.keys);
        let is_same =
            self.new.as_ref().filter(has_no_rule).is_some_and(|it| target(it) == target(old));
        (!is_same).then(|| {
            format!(
                "the {} {} had no rule of its own, and other rules stay as they are: they may \
                 admit more clients than you want, also directly, or none; check them",
                self.kind.noun(),
                old.name
            )
        })
    }
}
