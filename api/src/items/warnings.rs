//! Warns of rules that decide on an item's flows, and do not follow its change. Pure.

use super::catalogue::Catalogue;
use super::edit::ItemChange;
use super::kinds::ItemKind;
use super::rules::Target;

const HAIRPINS: &str = "the imported rules no-hairpin stay as they are: they may admit more inside \
    hosts than you want, or none; check them";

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
        let item = before.find(kind, name);
        let after = Catalogue::read(new).ok()?.find(kind, name);
        let [had, has] = [&item, &after].map(|it| it.as_ref().map(|it| it.keys.get("external")));
        let Some(item) =
            item.as_ref().filter(|it| it.keys.get("from").is_some_and(|it| it == "none"))
        else {
            before.rule_named("no-hairpin").filter(|_| has.is_some() && has != had)?;
            return Some(HAIRPINS.to_owned());
        };
        let is_same = after.is_some_and(|it| {
            it.keys.get("from") == item.keys.get("from")
                && Target::of(kind, &it.keys) == Target::of(kind, &item.keys)
        });
        (!is_same && old != new).then(|| {
            format!(
                "the {} {name} had no rule of its own, and other rules stay as they are: they may \
                 admit more clients than you want, also directly, or none; check them",
                kind.noun()
            )
        })
    }
}
