//! Writes the settings of a policy.

use super::Policy;
use super::decisions::Decision;
use super::forwards::Forward;
use super::program::{Action, Program};
use super::ranges::{Ranges, Span, address_of};
use super::region::Field;
use super::selectors::{Selectors, WrittenSet};
use super::site::Site;
use crate::toml_text::{Names, comments, list, quoted};
use crate::{Import, ImportError};

/// Longer lists of rules or elements get a file, because the settings have at most 1 MiB.
const LISTED_MAX: usize = 2000;

struct WrittenRule {
    comments: Vec<String>,
    text: String,
}

struct Writer<'a> {
    site: &'a Site,
    selectors: Selectors<'a>,
    rule_names: Names,
    /// A rule with the name of a forward counts as a part of it.
    forward_names: Vec<String>,
    rules: Vec<WrittenRule>,
    import: Import,
}

pub(super) fn write(
    policy: &Policy,
    program: &Program,
    site: &Site,
) -> Result<Import, ImportError> {
    let selectors = Selectors::new(site, &program.sets);
    let mut rule_names = Names::default();
    let forward_names = policy.forwards.iter().map(|it| rule_names.take(&it.origin.name)).collect();
    let mut writer = Writer {
        site,
        selectors,
        rule_names,
        forward_names,
        rules: Vec::new(),
        import: Import::default(),
    };
    let has_nat = policy.has_nat();
    let functions = list(["firewall"].into_iter().chain(has_nat.then_some("nat")));
    let parts = [
        format!("[chain]\nfunctions = {functions}\n"),
        writer.zones(policy),
        writer.firewall(policy),
        if has_nat { writer.nat(policy)? } else { String::new() },
        writer.sets(),
    ];
    Ok(Import { settings: parts.concat(), ..writer.import })
}

impl Writer<'_> {
    fn zones(&self, policy: &Policy) -> String {
        let lacks_nat = |zone| policy.has_nat() && !policy.nat.zones.has(zone);
        if let [_, only] = &self.site.zones[..]
            && !lacks_nat(1)
        {
            return format!("inside = {}\n", list(&only.networks));
        }
        let mut text = String::new();
        for (at, zone) in (0..).zip(&self.site.zones).skip(1) {
            let link = comments("", &[format!("The interface {}", zone.links[0].name)]);
            text += &format!("\n{link}[[chain.zone]]\nname = {}\n", quoted(&zone.name));
            text += &format!("networks = {}\n", list(&zone.networks));
            if lacks_nat(at) {
                text += "nat = false\n";
            }
        }
        text
    }

    fn add_rules(&mut self, list: &[Decision], types: &[&str]) {
        for decision in list {
            let action = match decision.action {
                Action::Accept => "allow",
                Action::Reject if types.is_empty() && !decision.is_late => "reject",
                _ => "deny",
            };
            let origin = decision.origin.as_deref();
            let mut comments = origin.map(|it| it.comments.clone()).unwrap_or_default();
            let log = if decision.logs { " log" } else { "" };
            for selector in self.selectors.of(&decision.region, types) {
                let name = self.rule_names.take(origin.map_or("default", |it| &it.name));
                let text = format!("{action} {selector}{log} name {name}");
                self.rules.push(WrittenRule { comments: std::mem::take(&mut comments), text });
            }
        }
    }

    /// Without zones, nodes would forward an IP version that has no inside network.
    fn deny_other_family(&mut self) {
        let [family] = &self.site.families[..] else { return };
        if self.site.zones.len() != 2 {
            return;
        }
        let [name, all] = if family.addresses == Ranges::ipv4() {
            ["IPv6", "::/0"]
        } else {
            ["IPv4", "0.0.0.0/0"]
        };
        let mut comments = vec![format!("The inside had no network of {name}.")];
        for direction in ["out", "in"] {
            let name = self.rule_names.take(&format!("no-{name}-{direction}"));
            let text = format!("deny {direction} any from {all} name {name}");
            self.rules.push(WrittenRule { comments: std::mem::take(&mut comments), text });
        }
    }

    fn firewall(&mut self, policy: &Policy) -> String {
        self.deny_other_family();
        policy.errors.iter().for_each(|it| self.add_rules(&it.list, &it.types));
        self.add_rules(&policy.rules, &[]);
        // A decision for both directions gives two rules, and one of them may come too late.
        let mut decided = Vec::new();
        self.rules.retain(|rule| {
            let words = Vec::from_iter(rule.text.split(' ').map(str::to_owned));
            let can_match = !decided.contains(&words[1]);
            if words[2] == "any" && words.get(3).is_none_or(|it| it == "name") {
                decided.push(words[1].clone());
            }
            can_match
        });
        let mut table = "\n[chain.firewall]\n".to_owned();
        // Also without a forward, because the operator may add one.
        if policy.has_nat() && self.site.zones.len() > 2 {
            table += "judges_hairpins = true\n";
        }
        if self.rules.len() > LISTED_MAX {
            let lines =
                self.rules.iter().map(|it| format!("{}{}\n", comments("", &it.comments), it.text));
            self.import.files.insert("imported.rules".to_owned(), lines.collect());
            return table + "rules_file = \"imported.rules\"\n";
        }
        self.give_rules_to_forwards(policy);
        let lines = self
            .rules
            .iter()
            .map(|it| format!("{}  {},\n", comments("  ", &it.comments), quoted(&it.text)));
        format!("{table}rules = [\n{}]\n", String::from_iter(lines))
    }

    /// Makes the only rule for a forward's endpoint a part of it, which then follows its changes.
    fn give_rules_to_forwards(&mut self, policy: &Policy) {
        let forwards = &policy.forwards;
        let targets = Vec::from_iter(forwards.iter().map(|it| it.after(&it.before())));
        for ((forward, name), target) in forwards.iter().zip(&self.forward_names).zip(&targets) {
            let is_alone = targets.iter().filter(|it| it.meets(target)).count() == 1;
            // A denial of further clients would not follow.
            let is_about = |it: &Decision| {
                it.region[Field::Destination] == target[Field::Destination]
                    && it.region.meets(target)
                    && !it.accepts()
            };
            if !is_alone || policy.rules.iter().any(is_about) {
                continue;
            }
            let rules = self.rules.iter_mut();
            let mut own = rules.filter_map(|it| Some((as_own_rule(&it.text, forward)?, it)));
            if let (Some((text, rule)), None) = (own.next(), own.next()) {
                rule.text = format!("{text} name {name}");
            }
        }
    }

    fn nat(&mut self, policy: &Policy) -> Result<String, ImportError> {
        let Policy { nat, forwards, .. } = policy;
        let main = nat.pools.last();
        let addresses = main.map(|it| it.addresses).or(self.site.external().next().map(Span::one));
        let addresses = addresses.ok_or_else(|| {
            ImportError::Options("give the gateway's IPv4 address with --outside".to_owned())
        })?;
        let mut text =
            format!("\n{}[chain.nat]\n", comments("", main.map_or(&[], |it| &it.origin.comments)));
        text += &format!("addresses = {}\n", list([addresses.address_text()]));
        text += "mapping = \"address-and-port-dependent\"\n";
        if policy.refuses_direct_calls {
            text += "refuses_direct_calls = true\n";
        }
        let untranslated = nat.untranslated();
        if untranslated.meets(&self.site.zones[0].addresses) {
            text += &format!(
                "untranslated = {}\n",
                list(untranslated.spans().iter().flat_map(|it| it.prefixes()))
            );
        }
        let mut names = Names::default();
        for pool in &nat.pools[..nat.pools.len().saturating_sub(1)] {
            text += &format!("\n{}[[chain.nat.pool]]\n", comments("", &pool.origin.comments));
            text += &format!("name = {}\n", quoted(names.take(&pool.origin.name)));
            text += &format!("addresses = {}\n", list([pool.addresses.address_text()]));
            text += &format!(
                "match = {}\n",
                list(pool.flows.iter().flat_map(|it| self.selectors.of(it, &[])))
            );
        }
        text.extend(forwards.iter().zip(&self.forward_names).map(|(it, name)| forward(it, name)));
        Ok(text)
    }

    fn sets(&mut self) -> String {
        let mut text = String::new();
        for WrittenSet { name, comments: remarks, elements } in &self.selectors.sets {
            text += &format!("\n{}[[chain.set]]\nname = {}\n", comments("", remarks), quoted(name));
            if elements.len() > LISTED_MAX {
                let file = format!("imported-{name}.txt");
                text += &format!("file = {}\n", quoted(&file));
                self.import.files.insert(file, elements.join("\n") + "\n");
            } else {
                text += &format!("elements = {}\n", list(elements));
            }
        }
        text
    }
}

/// Returns a rule as `nearstate forward` writes it, if it only lets clients in to this forward.
fn as_own_rule(rule: &str, forward: &Forward) -> Option<String> {
    let rest = match rule.strip_prefix("allow from zone outside to zone ") {
        Some(rest) => rest.split_once(' ')?.1,
        None => rule.strip_prefix("allow in ")?,
    };
    let (protocol, ports) = forward.ports.map_or(("any", String::new()), |ports| {
        let last = ports.first_inside + ports.external.last - ports.external.first;
        let inside = Span { first: ports.first_inside, last };
        (ports.protocol_name(), format!(" port {}", inside.number_text()))
    });
    let target = format!(" to {}{ports}", address_of(forward.inside));
    let clients = rest.strip_prefix(protocol)?.rsplit_once(" name ")?.0.strip_suffix(&target)?;
    let is_plain =
        clients.is_empty() || clients.starts_with(" from ") && !clients.contains(" port ");
    is_plain.then(|| format!("allow in {protocol}{clients}{target}"))
}

fn forward(Forward { external, inside, ports, origin, .. }: &Forward, name: &str) -> String {
    let mut text = format!(
        "\n{}[[chain.nat.static]]\nname = {}\n",
        comments("", &origin.comments),
        quoted(name)
    );
    let [mut external, mut inside] = [external, inside].map(|it| address_of(*it).to_string());
    if let Some(ports) = ports {
        text += &format!("protocol = {}\n", quoted(ports.protocol_name()));
        external += &format!(":{}", ports.external.number_text());
        inside += &format!(":{}", ports.first_inside);
    }
    text + &format!("external = {}\ninside = {}\n", quoted(external), quoted(inside))
}
