//! Warns of rules that decide on an item's flows, and do not follow its change. Pure.

use super::catalogue::Catalogue;
use super::edit::ItemChange;
use super::kinds::ItemKind;
use super::rules::Target;

impl ItemChange {
    pub(super) fn warning(&self, old: &str, new: &str) -> Option<String> {
        let (kind, name) = match self.kind {
            ItemKind::Rules if old.contains("rules_file") => {
                Catalogue::read(old).ok()?.chain["firewall"].get("rules_file")?;
                return Some("the rules of `rules_file` stay, and come last".to_owned());
            }
            ItemKind::Backends => (ItemKind::Services, self.name.split_once('@')?.1),
            kind if kind.has_rule() => (kind, &*self.name),
            _ => return None,
        };
        let before = Catalogue::read(old).ok()?;
        let Some(item) = before.find(kind, name) else {
            before.rule_named("no-hairpin").filter(|_| old != new)?;
            return Some("the imported rules no-hairpin may keep inside hosts from it".to_owned());
        };
        item.keys.get("from").filter(|it| *it == "none" && old != new)?;
        let after = Catalogue::read(new).ok()?.find(kind, name);
        let is_same = after.is_some_and(|it| {
            it.keys.get("from") == item.keys.get("from")
                && Target::of(kind, &it.keys) == Target::of(kind, &item.keys)
        });
        (!is_same).then(|| {
            format!(
                "the {} {name} had no rule of its own, and other rules stay as they are: they may \
                 admit more clients than you want, also directly, or none; check them",
                kind.noun()
            )
        })
    }
}
