//! Warns of rules that decide on an item's flows, and do not follow its change. Pure.

use super::catalogue::{Catalogue, Item};
use super::edit::{ItemChange, Order};
use super::hairpins::{Denial, IMPORTED, is_imported};
use super::kinds::{ItemKind, plain};
use super::rules::Target;

impl ItemChange {
    pub(super) fn warnings(&self, old: &str, new: &str) -> Vec<String> {
        let (kind, name) = match self.kind {
            ItemKind::Rules => {
                return of_rules_file(old).into_iter().chain(self.of_denial(old, new)).collect();
            }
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
        edit.of_hairpins(&before).into_iter().chain(edit.of_other_rules()).collect()
    }

    fn of_denial(&self, old: &str, new: &str) -> Option<String> {
        let is_weakened = !matches!(self.order, Order::Add(_)) && old != new;
        (is_weakened && self.name.starts_with(IMPORTED)).then(|| {
            format!(
                "without the rule {} as it was, hosts of each inside zone may reach the servers of \
                 forwards at their external addresses, whatever the rules between zones say",
                self.name
            )
        })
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
    fn of_hairpins(&self, before: &Catalogue) -> Vec<String> {
        let Some(new) = &self.new else { return Vec::new() };
        if self.kind == ItemKind::Services {
            let advice = "check which inside hosts may call it";
            let warning =
                format!("the imported rules do not name the service {}: {advice}", new.name);
            return Vec::from_iter((self.old.is_none() && is_imported(before)).then_some(warning));
        }
        let denial = Denial::after(before, self.old.as_ref().map(|it| &it.keys), &new.keys);
        let Some((denial, target)) = denial.zip(Target::of(self.kind, &new.keys)) else {
            return Vec::new();
        };
        let own = before.chain["nat"]["addresses"].as_array().into_iter().flatten().map(plain);
        vec![
            format!(
                "the rule {} denies new calls from inside, because the rules between zones never \
                 see them; admit a network by two rules at position 1: `allow out {}` and `{}`",
                denial.name,
                denial.flows.replacen(" to ", " from NETWORK to ", 1),
                target.rule(&Vec::from_iter(own).join(","))
            ),
            "open flows of inside hosts to this external endpoint now reach the new server, in \
             whichever zone; with --and-open-flows they end"
                .to_owned(),
        ]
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
