//! Changes single rules, forwards and backends in the text of the settings. Pure.
//!
//! The rest of the text stays as the operator wrote it, with its comments. The cluster checks the
//! result as it checks any document.

pub(super) mod sets;

use crate::problem::{Problem, ProblemKind};
use core::fmt;
use nearstate_nf_node::commented_document::spread;
use nearstate_nf_node::config::chain::{BackendEnd, ChainConfig, FunctionName, ServiceProtocol};
use nearstate_nf_node::config::cluster_document::ClusterDocument;
use nearstate_nf_node::config::static_mapping::{StaticConfig, StaticPorts};
pub use sets::{SetChange, SetEdit};
use std::net::SocketAddr;
use toml_edit::{Array, ArrayOfTables, DocumentMut, InlineTable, Item, Table, TableLike, Value};

/// Names a forward. A forward of a whole address has no protocol.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ForwardName {
    pub(crate) protocol: Option<ServiceProtocol>,
    pub(crate) external: StaticPorts,
}

impl fmt::Display for ForwardName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.protocol.map_or("any", ServiceProtocol::name), self.external)
    }
}

/// Names a backend of a service.
#[derive(Clone, Debug)]
pub(crate) struct BackendName {
    pub(crate) protocol: ServiceProtocol,
    pub(crate) service: SocketAddr,
    pub(crate) endpoint: BackendEnd,
}

impl fmt::Display for BackendName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {} {}", self.endpoint, self.protocol.name(), self.service)
    }
}

/// A document, as text that can be edited and as the values that it had at first.
pub(crate) struct Editor {
    text: DocumentMut,
    chain: ChainConfig,
}

fn not_found(what: &str) -> Problem {
    Problem::new(ProblemKind::NotFound, format_args!("the settings have no such {what}"))
}

fn lacks(function: FunctionName) -> Problem {
    let detail = format_args!("the chain has no {function}: add it to the settings as a whole");
    Problem::new(ProblemKind::Conflict, detail)
}

/// Returns the forwards of each NAT, with the key of its table.
pub(crate) fn forwards(chain: &ChainConfig) -> [(&'static str, &[StaticConfig]); 2] {
    [
        ("nat", chain.nat.as_ref().map_or(&[], |nat| &nat.static_mappings)),
        ("nat64", chain.nat64.as_ref().map_or(&[], |nat| &nat.static_mappings)),
    ]
}

/// Counts the items of a document that have a path of their own: forwards, backends and sets.
pub(super) fn count(document: &str) -> Result<usize, Problem> {
    let chain = ClusterDocument::parse(document)?.chain;
    let forwards: usize = forwards(&chain).iter().map(|(_, all)| all.len()).sum();
    let backends: usize = chain.services().iter().map(|it| it.written_backends().len()).sum();
    Ok(forwards + backends + chain.sets.len())
}

impl Editor {
    /// Returns a document after an edit.
    pub(crate) fn edit(
        document: &str,
        edit: impl FnOnce(&mut Self) -> Result<(), Problem>,
    ) -> Result<String, Problem> {
        let mut editor =
            Self { text: document.parse()?, chain: ClusterDocument::parse(document)?.chain };
        edit(&mut editor)?;
        Ok(editor.text.to_string())
    }

    /// Inserts a rule before the one at a position, counted from 1, or else after the last one.
    pub(crate) fn insert_rule(
        &mut self,
        position: Option<usize>,
        rule: &str,
    ) -> Result<(), Problem> {
        let rules = self.rules()?;
        let at = position.map_or(rules.len(), |position| position.wrapping_sub(1));
        if at > rules.len() {
            let detail = format_args!("give a position from 1 to {}", rules.len() + 1);
            return Err(Problem::new(ProblemKind::Refused, detail));
        }
        insert(rules, at, rule.into());
        spread(rules);
        Ok(())
    }

    /// Replaces the rule at a position, or removes it.
    pub(crate) fn set_rule(&mut self, position: usize, rule: Option<&str>) -> Result<(), Problem> {
        let rules = self.rules()?;
        let at = position.wrapping_sub(1);
        match rule {
            _ if at >= rules.len() => return Err(not_found("rule")),
            Some(rule) => drop(rules.replace(at, rule)),
            None => remove(rules, at),
        }
        Ok(())
    }

    /// Adds a forward, gives it another inside endpoint, or removes it.
    pub(crate) fn set_forward(
        &mut self,
        name: ForwardName,
        inside: Option<StaticPorts>,
    ) -> Result<(), Problem> {
        let is_named = |it: &StaticConfig| {
            (it.protocol, it.external_ports()) == (name.protocol, name.external)
        };
        let found = forwards(&self.chain)
            .iter()
            .find_map(|(nat, all)| Some((*nat, all.iter().position(is_named)?)));
        let Some(inside) = inside else {
            let (nat, at) = found.ok_or_else(|| not_found("forward"))?;
            remove_table(self.list(nat, "static")?, at);
            return Ok(());
        };
        if let Some((nat, at)) = found {
            set(table_at(self.list(nat, "static")?, at)?, "inside", inside.to_string().into());
            return Ok(());
        }
        let nat =
            if inside.first.address.is_ipv4() { FunctionName::Nat } else { FunctionName::Nat64 };
        self.require(nat)?;
        let mut forward = InlineTable::new();
        forward.insert("external", name.external.to_string().into());
        forward.insert("inside", inside.to_string().into());
        forward.extend(name.protocol.map(|protocol| ("protocol", protocol.name())));
        let is_inline = |it: &Item| it.as_table().is_none();
        let has_inline_nat = is_inline(&self.text["chain"])
            || self.text["chain"].get(nat.name()).is_none_or(is_inline);
        let list = self.list(nat.name(), "static")?;
        // Operators add a forward as `[[chain.nat.static]]`, which cannot follow `static = [..]`.
        if !has_inline_nat && list.as_array().is_some_and(Array::is_empty) {
            *list = ArrayOfTables::new().into();
        }
        push_table(list, forward);
        Ok(())
    }

    /// Adds a backend, gives it another weight, or removes it.
    pub(crate) fn set_backend(
        &mut self,
        name: &BackendName,
        weight: Option<u16>,
    ) -> Result<(), Problem> {
        let mut services = self.chain.load_balancer.iter().flat_map(|it| &it.service).enumerate();
        let (service, config) = services
            .find(|(_, it)| (it.protocol, it.address) == (name.protocol, name.service))
            .ok_or_else(|| not_found("service"))?;
        let end = match name.endpoint.clone() {
            BackendEnd::Endpoint(endpoint) => config.written_end(endpoint),
            other => other,
        };
        let found = config.written_backends().iter().position(|it| it.endpoint == end);
        let is_address = !matches!(end, BackendEnd::Name { .. });
        if found.is_none() && is_address && !config.named_backends.is_empty() {
            let detail = "an entry for this address could override that of a name, with its limit: \
                          change the name's weight, or the settings as a whole";
            return Err(Problem::new(ProblemKind::Conflict, detail));
        }
        let service = table_at(self.list("load_balancer", "service")?, service)?;
        let backends = service.get_mut("backends").ok_or_else(other_spelling)?;
        match (found, weight.map(i64::from)) {
            (Some(at), Some(weight)) => set(table_at(backends, at)?, "weight", weight.into()),
            (Some(at), None) => remove_table(backends, at),
            (None, Some(weight)) => {
                let endpoint = Value::from(end.to_string());
                let backend = [("endpoint", endpoint), ("weight", weight.into())];
                push_table(backends, backend.into_iter().collect());
            }
            (None, None) => return Err(not_found("backend")),
        }
        // An empty list of tables would leave out the key, which a service needs.
        if backends.as_array_of_tables().is_some_and(ArrayOfTables::is_empty) {
            *backends = Array::new().into();
        }
        Ok(())
    }

    fn require(&self, function: FunctionName) -> Result<(), Problem> {
        if self.chain.functions.contains(&function) { Ok(()) } else { Err(lacks(function)) }
    }

    fn rules(&mut self) -> Result<&mut Array, Problem> {
        self.require(FunctionName::Firewall)?;
        self.list("firewall", "rules")?.as_array_mut().ok_or_else(other_spelling)
    }

    /// Returns a list in a table below `[chain]`. Creates both if they are missing.
    fn list(&mut self, table: &str, key: &str) -> Result<&mut Item, Problem> {
        let chain = self.text.get_mut("chain").ok_or_else(other_spelling)?;
        let empty = if chain.is_table() { Table::new().into() } else { InlineTable::new().into() };
        let chain = chain.as_table_like_mut().ok_or_else(other_spelling)?;
        // Keys may have dashes in place of underscores.
        let dashed = table.replace('_', "-");
        let table = if chain.contains_key(&dashed) { &dashed } else { table };
        let table = chain.entry(table).or_insert(empty).as_table_like_mut();
        Ok(table.ok_or_else(other_spelling)?.entry(key).or_insert(Array::new().into()))
    }
}

pub(crate) fn other_spelling() -> Problem {
    let detail = "the settings spell this part in an unusual way: change them as a whole";
    Problem::new(ProblemKind::Conflict, detail)
}

/// Returns one of the tables of a list, whether it is `[[name]]` or `name = [{ .. }]`.
pub(crate) fn table_at(list: &mut Item, at: usize) -> Result<&mut dyn TableLike, Problem> {
    list.get_mut(at).and_then(Item::as_table_like_mut).ok_or_else(other_spelling)
}

pub(crate) fn push_table(list: &mut Item, table: InlineTable) {
    if let Some(tables) = list.as_array_of_tables_mut() {
        tables.push(table.into_table());
    } else if let Some(values) = list.as_array_mut() {
        insert(values, values.len(), table.into());
    }
}

pub(crate) fn remove_table(list: &mut Item, at: usize) {
    if let Some(tables) = list.as_array_of_tables_mut() {
        tables.remove(at);
    } else if let Some(values) = list.as_array_mut() {
        remove(values, at);
    }
}

/// Sets a value, and keeps the comment behind it.
pub(crate) fn set(table: &mut dyn TableLike, key: &str, mut value: Value) {
    match table.get_mut(key).and_then(Item::as_value_mut) {
        Some(old) => {
            *value.decor_mut() = old.decor().clone();
            *old = value;
        }
        None => {
            // The last value of an inline table has a space that would precede the new comma.
            let values = table.iter_mut().filter_map(|(_, item)| item.as_value_mut());
            for decor in values.map(Value::decor_mut) {
                if decor.suffix().and_then(|it| it.as_str()) == Some(" ") {
                    decor.set_suffix("");
                }
            }
            table.insert(key, value.into());
        }
    }
}

/// Returns the text before the element at a position, or before the closing bracket. Its first line
/// ends the line of the element before, and its other lines belong to the element itself.
fn gap(list: &Array, at: usize) -> String {
    let text = |raw: Option<&toml_edit::RawString>| raw?.as_str().map(str::to_owned);
    match list.get(at) {
        Some(value) => text(value.decor().prefix()).unwrap_or_default(),
        // Without a last comma, the parser gives the text before the bracket to the last element.
        None => {
            let last = list.iter().last().and_then(|last| text(last.decor().suffix()));
            last.into_iter().chain(text(Some(list.trailing()))).collect()
        }
    }
}

fn set_gap(list: &mut Array, at: usize, gap: &str) {
    if let Some(value) = list.get_mut(at) {
        value.decor_mut().set_prefix(gap);
    } else {
        list.iter_mut().last().into_iter().for_each(|last| last.decor_mut().set_suffix(""));
        list.set_trailing_comma(gap.contains('\n') && !list.is_empty());
        list.set_trailing(gap);
    }
}

/// Inserts a value in the layout of the list. Comments stay with their elements.
pub(crate) fn insert(list: &mut Array, at: usize, value: Value) {
    let old = gap(list, at);
    let Some(line_end) = old.find('\n') else {
        let is_one_line = !list.to_string().trim().contains('\n');
        list.insert(at, value);
        return if is_one_line {
            list.fmt()
        };
    };
    let neighbour = gap(list, at.min(list.len().saturating_sub(1)));
    let indent = neighbour.rsplit_once('\n').map_or("", |(_, indent)| indent);
    set_gap(list, at, &old[line_end..]);
    list.insert_formatted(at, value.decorated(format!("{}\n{indent}", &old[..line_end]), ""));
}

/// Removes a value with its comments. Other comments stay with their elements.
pub(crate) fn remove(list: &mut Array, at: usize) {
    let before = gap(list, at);
    let after = gap(list, at + 1);
    list.remove(at);
    match (before.find('\n'), after.find('\n')) {
        (Some(one), Some(other)) => set_gap(list, at, &[&before[..one], &after[other..]].concat()),
        (None, Some(_)) => set_gap(list, at, &after),
        (None, None) if at == list.len() => set_gap(list, at, &after),
        (_, None) => set_gap(list, at, &before),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIREWALL: &str = "# edge\n[chain]\nfunctions = [\"firewall\"]\n";

    fn rules(list: &str, edit: impl FnOnce(&mut Editor) -> Result<(), Problem>) -> String {
        let head = format!("{FIREWALL}[chain.firewall]\nrules = ");
        let edited = Editor::edit(&format!("{head}{list}\n"), edit).unwrap();
        edited.strip_prefix(&head).unwrap().trim_end().to_owned()
    }

    #[test]
    fn a_new_key_leaves_the_comments_and_the_spaces_of_the_others() {
        for (before, after) in [
            ("[t]\n# above\na = 1 # behind\n", "[t]\n# above\na = 1 # behind\nb = 2\n"),
            ("t = { a = 1 } # behind\n", "t = { a = 1, b = 2 } # behind\n"),
        ] {
            let mut document: DocumentMut = before.parse().unwrap();
            set(document["t"].as_table_like_mut().unwrap(), "b", 2.into());
            assert_eq!(document.to_string(), after);
        }
    }

    #[test]
    fn comments_stay_with_their_rules() {
        let list = "[\n  \"a\", # of a\n  # of b\n  \"b\" # last\n]";
        for (position, expected) in [
            (Some(1), "[\n  \"x\",\n  \"a\", # of a\n  # of b\n  \"b\" # last\n]"),
            (Some(2), "[\n  \"a\", # of a\n  \"x\",\n  # of b\n  \"b\" # last\n]"),
            (None, "[\n  \"a\", # of a\n  # of b\n  \"b\", # last\n  \"x\",\n]"),
        ] {
            assert_eq!(rules(list, |it| it.insert_rule(position, "x")), expected);
        }
        assert_eq!(rules(list, |it| it.set_rule(1, None)), "[\n  # of b\n  \"b\" # last\n]");
        assert_eq!(rules(list, |it| it.set_rule(2, None)), "[\n  \"a\", # of a\n]");
        assert_eq!(rules(list, |it| it.set_rule(2, Some("x"))), list.replace("\"b\"", "\"x\""));
        assert_eq!(rules("[\"a\"]", |it| it.insert_rule(Some(1), "x")), "[\n  \"x\",\n  \"a\",\n]");
        assert_eq!(rules("[\"a\", \"b\"]", |it| it.set_rule(1, None)), "[\"b\"]");
    }

    #[test]
    fn no_layout_of_a_list_lets_a_comment_swallow_a_rule() {
        let values = |list: String| -> Vec<String> {
            format!("a = {list}").parse::<toml::Table>().unwrap()["a"].clone().try_into().unwrap()
        };
        let gaps = ["", " ", "\n", " # c\n", "\n# c\n  "];
        for number in 0..gaps.len().pow(4) {
            let [a, b, c, d] = [1, 5, 25, 125].map(|weight| gaps[number / weight % 5]);
            let comma = if number % 2 == 0 { "," } else { "" };
            let list = format!("[{a}'1'{b},{c}'2'{comma}{d}]");
            for at in 0..=2 {
                let mut expected = vec!["1", "2"];
                expected.insert(at, "x");
                assert_eq!(values(rules(&list, |it| it.insert_rule(Some(at + 1), "x"))), expected);
            }
            assert_eq!(values(rules(&list, |it| it.set_rule(1, None))), ["2"], "{list}");
            assert_eq!(values(rules(&list, |it| it.set_rule(2, None))), ["1"], "{list}");
        }
    }

    #[test]
    fn a_rule_stays_one_value_in_each_form_of_the_document() {
        let rule = "a\"]\n[chain.nat]\u{1b}'''";
        let dotted = "chain.functions = ['firewall']\nchain.firewall.rule_epoch = 1";
        for document in [FIREWALL, "chain = { functions = ['firewall'] }", dotted] {
            let edited = Editor::edit(document, |it| it.insert_rule(None, rule)).unwrap();
            let chain = ClusterDocument::parse(&edited).unwrap().chain;
            assert_eq!((chain.firewall.unwrap().rules, chain.nat), (vec![rule.to_owned()], None));
        }
        let kind = |edit: Result<String, Problem>| edit.unwrap_err().kind();
        assert_eq!(kind(Editor::edit(FIREWALL, |it| it.set_rule(0, None))), ProblemKind::NotFound);
        let beyond = Editor::edit(FIREWALL, |it| it.insert_rule(Some(2), "a"));
        assert_eq!(kind(beyond), ProblemKind::Refused);
    }

    #[test]
    fn forwards_are_added_changed_and_removed_in_both_forms_of_a_list() {
        let head = "[chain]\nfunctions = ['nat']\n[chain.nat]\naddresses = ['198.19.0.1']\n";
        let table = "[[chain.nat.static]]\nexternal = '203.0.113.9'\ninside = '10.0.0.9' # mail\n";
        let end = |text: &str| text.parse::<StaticPorts>().unwrap();
        let name = ForwardName {
            protocol: Some(ServiceProtocol::Tcp),
            external: end("198.19.0.1:443-444"),
        };
        for (mut document, others) in [(head.to_owned(), 0), (format!("{head}{table}"), 1)] {
            for inside in [Some(end("10.0.0.5:443-444")), Some(end("10.0.0.6:8443-8444")), None] {
                document = Editor::edit(&document, |it| it.set_forward(name, inside)).unwrap();
                let all = ClusterDocument::parse(&document).unwrap().chain.nat.unwrap();
                assert_eq!(all.static_mappings.get(others).map(StaticConfig::inside_ports), inside);
            }
            assert_eq!(document.matches("# mail").count(), others);
        }
        let of_nat64 = Editor::edit(head, |it| it.set_forward(name, Some(end("[2001:db8::5]:1"))));
        assert_eq!(of_nat64.unwrap_err().kind(), ProblemKind::Conflict);
    }

    #[test]
    fn backends_are_added_drained_and_removed_in_both_forms_of_a_list() {
        let head = "[chain]\nfunctions = ['load-balancer']\n[[chain.load-balancer.service]]\n\
                    protocol = 'tcp'\naddress = '203.0.113.80:443'\n";
        let name = |port| BackendName {
            protocol: ServiceProtocol::Tcp,
            service: ([203, 0, 113, 80], 443).into(),
            endpoint: BackendEnd::Endpoint(([10, 0, 1, 1], port).into()),
        };
        let named = format!("{head}backends = [{{ endpoint = 'web:1' }}]");
        let shadowing = Editor::edit(&named, |it| it.set_backend(&name(1), Some(0)));
        assert_eq!(shadowing.unwrap_err().kind(), ProblemKind::Conflict);
        for list in [
            "backends = [{ endpoint = '10.0.1.1:1' }]",
            "[[chain.load-balancer.service.backends]]\nendpoint = '10.0.1.1:1'",
        ] {
            let mut document = format!("{head}{list}\n");
            for (port, weight, weights) in
                [(2, Some(5), &[1, 5][..]), (1, Some(0), &[0, 5]), (1, None, &[5]), (2, None, &[])]
            {
                document =
                    Editor::edit(&document, |it| it.set_backend(&name(port), weight)).unwrap();
                let balancer = ClusterDocument::parse(&document).unwrap().chain.load_balancer;
                let backends = &balancer.unwrap().service[0].backends;
                assert_eq!(backends.iter().map(|it| it.weight).collect::<Vec<_>>(), weights);
            }
        }
    }
}
