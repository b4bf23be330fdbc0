//! Writes the document of a chain with the comments that it has in a node's file. Pure.
//!
//! The values are always those of the chain, with its defaults and the digests of its files. Only
//! comments and the lines of lists come from the file.

#![doc(hidden)]

use crate::config::chain::ChainConfig;
use crate::config::cluster_document::ClusterDocument;
use crate::config::text::TextError;
use nearstate_placement::packed_text::packed_bytes;
use nearstate_placement::system::settings::{DOCUMENT_BYTES_MAX, PACKED_DOCUMENT_BYTES_MAX};
use toml_edit::{Array, Decor, DocumentMut, Item, Key, RawString, TableLike, Value};

/// Returns the document of a chain, with one rule in each line, and with the comments of `file`.
#[must_use]
pub fn commented_document(chain: &ChainConfig, file: &str) -> String {
    let plain = ClusterDocument::text_of(chain);
    let Ok(mut document) = plain.parse::<DocumentMut>() else { return plain };
    let written = file.parse::<DocumentMut>().unwrap_or_default();
    adopt(document.as_table_mut(), Some(written.as_table()));
    document.set_trailing(last_comments(&written));
    let text = ClusterDocument::clean(&document.to_string());
    let fits = text.len() <= DOCUMENT_BYTES_MAX && packed_bytes(&text) <= PACKED_DOCUMENT_BYTES_MAX;
    if fits { text } else { plain }
}

/// Does [`ClusterDocument::with_adoption`], and keeps the comments of the earlier document.
///
/// # Errors
/// If a document is invalid.
pub fn with_adoption(earlier: &str, present: &str, adopts: bool) -> Result<String, TextError> {
    let text = ClusterDocument::with_adoption(earlier, present, adopts)?;
    if text == earlier {
        return Ok(text);
    }
    Ok(commented_document(&ClusterDocument::parse(&text)?.chain, earlier))
}

/// Returns the comments behind the chain's last key, except those right above the next header.
fn last_comments(file: &DocumentMut) -> &str {
    let of_chain = file.get("chain").map(headers).unwrap_or_default();
    let Some(last) = of_chain.iter().filter_map(|it| it.position()).max() else { return "" };
    let later = headers(file.as_item()).into_iter().filter(|it| it.position() > Some(last));
    let comments = match later.min_by_key(|it| it.position()) {
        None => text(Some(file.trailing())),
        Some(next) => {
            let above = text(next.decor().prefix());
            &above[..above.rfind("\n\n").or(above.rfind("\n\r\n")).unwrap_or(0)]
        }
    };
    comments.trim_end()
}

/// Returns all tables in an item, itself included.
fn headers(item: &Item) -> Vec<&toml_edit::Table> {
    let own = item.as_table().into_iter().chain(item.as_array_of_tables().into_iter().flatten());
    own.flat_map(|table| table.iter().flat_map(|(_, item)| headers(item)).chain([table])).collect()
}

/// Puts each value of a list of several on a line of its own, unless the list has lines.
pub fn spread(list: &mut Array) {
    if list.len() > 1 && !has_lines(list) {
        list.iter_mut().for_each(|value| *value.decor_mut() = Decor::new("\n  ", ""));
        list.set_trailing_comma(true);
        list.set_trailing("\n");
    }
}

fn has_lines(list: &Array) -> bool {
    list.iter().any(|value| text(value.decor().prefix()).contains('\n'))
}

fn text(raw: Option<&RawString>) -> &str {
    raw.and_then(RawString::as_str).unwrap_or_default()
}

/// Gives the keys of a table the comments of the same keys in the written one.
fn adopt(table: &mut dyn TableLike, written: Option<&dyn TableLike>) {
    for (mut key, item) in table.iter_mut() {
        let spellings = [key.get().to_owned(), key.get().replace('_', "-")];
        let old = written.and_then(|it| spellings.iter().find_map(|name| it.get_key_value(name)));
        // The comments of inline tables have no place among tables with headers.
        if !item.is_value() && old.is_some_and(|(key, it)| is_commented_value(key, it)) {
            item.make_value();
            key.fmt();
        }
        if let Some((old_key, _)) = old.filter(|_| item.is_value()) {
            keep_comments(key.leaf_decor_mut(), old_key.leaf_decor());
        }
        let old = old.map(|(_, item)| item);
        match item {
            Item::Table(table) => adopt_table(table, old),
            Item::ArrayOfTables(tables) => {
                for (at, table) in tables.iter_mut().enumerate() {
                    adopt_table(table, old.and_then(|all| all.get(at)));
                }
            }
            Item::Value(value) => adopt_value(value, old.and_then(Item::as_value)),
            Item::None => {}
        }
        if let Some(rules) = item.as_array_mut().filter(|_| key.get() == "rules") {
            spread(rules);
        }
    }
}

fn is_commented_value(key: &Key, item: &Item) -> bool {
    let has_comment = |value: &Value| value.to_string().contains('#');
    item.as_value()
        .is_some_and(|it| has_comment(it) || text(key.leaf_decor().prefix()).contains('#'))
}

fn adopt_table(table: &mut toml_edit::Table, written: Option<&Item>) {
    if let Some(old) = written.and_then(Item::as_table) {
        keep_comments(table.decor_mut(), old.decor());
        let below_header = text(table.decor().suffix()).to_owned() + &omitted_lines(table, old);
        table.decor_mut().set_suffix(below_header);
        // A table that has only other tables would get no header, and so no comments.
        if [table.decor().prefix(), table.decor().suffix()].map(text).concat().contains('#') {
            table.set_implicit(false);
        }
    }
    adopt(table, written.and_then(Item::as_table_like));
}

/// Returns, as comments, the commented keys that a table omits because they have their default.
fn omitted_lines(table: &toml_edit::Table, written: &toml_edit::Table) -> String {
    let mut omitted = written.clone();
    omitted.retain(|name, _| {
        let is_kept = table.contains_key(name) || table.contains_key(&name.replace('-', "_"));
        !is_kept && written.get_key_value(name).is_some_and(|(key, it)| is_commented_value(key, it))
    });
    let lines = omitted.to_string();
    let lines = lines.lines().map(str::trim).filter(|line| !line.is_empty());
    lines.flat_map(|line| [if line.starts_with('#') { "\n" } else { "\n# " }, line]).collect()
}

fn adopt_value(value: &mut Value, written: Option<&Value>) {
    let Some(written) = written else { return };
    if let (Some(list), Some(old)) = (value.as_array_mut(), written.as_array())
        && has_lines(old)
        && list.len() == old.len()
    {
        list.iter_mut().zip(old).for_each(|(new, old)| *new.decor_mut() = old.decor().clone());
        list.set_trailing_comma(old.trailing_comma());
        list.set_trailing(old.trailing().clone());
    }
    match (&mut *value, written) {
        (Value::Array(list), Value::Array(old)) if list.len() == old.len() => {
            list.iter_mut().zip(old).for_each(|(new, old)| adopt_value(new, Some(old)));
        }
        (Value::InlineTable(table), Value::InlineTable(old)) => adopt(table, Some(old)),
        _ => {}
    }
    keep_comments(value.decor_mut(), written.decor());
}

fn keep_comments(decor: &mut Decor, written: &Decor) {
    let [prefix, suffix] = [written.prefix(), written.suffix()].map(text);
    if prefix.contains('#') {
        decor.set_prefix(prefix);
    }
    if suffix.contains('#') {
        decor.set_suffix(suffix);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = r#"# The chain.
[chain]
functions = ["firewall", "nat", "load-balancer"]  # in this order

[chain.firewall]
# Reviewed in May.
rules = [
  "allow in tcp port 443",  # ticket 7
  # For the office.
  "allow out any",
]

[chain.nat]
addresses = ["198.51.100.1"]

# The shop.
[[chain.nat.static]]
external = "198.51.100.1:443"  # public
inside = "10.0.0.5:443"
protocol = "tcp"

[[chain.load_balancer.service]]
protocol = "tcp"
address = "198.51.100.2:80"
backends = [
  { endpoint = "10.0.0.11:80", weight = 2 }, # rack 1
  # Rack 2.
  { endpoint = "10.0.0.12:80", weight = 2 },
]
# Asked for by the shop.
check = { kind = "tcp" }
"#;

    #[test]
    fn comments_stay_and_each_rule_has_a_line() {
        let chain = ClusterDocument::parse(FILE).unwrap().chain;
        let commented = commented_document(&chain, FILE);
        for line in FILE.lines().filter(|line| line.contains('#')) {
            assert!(commented.lines().any(|it| it == line), "{line}: {commented}");
        }
        let without_file = commented_document(&chain, "no TOML");
        assert!(without_file.contains("\n  \"allow out any\",\n]"), "{without_file}");
        for document in [commented, without_file] {
            assert_eq!(ClusterDocument::parse(&document).unwrap().chain, chain);
        }
    }

    #[test]
    fn comments_inside_inline_tables_stay() {
        let file = "chain = { functions = ['firewall'], set = [{ name = 'few', elements = [\n\
                    '192.0.2.1', # first\n'192.0.2.9', # second\n] }] }\n";
        let chain = ClusterDocument::parse(file).unwrap().chain;
        let document = commented_document(&chain, file);
        assert!(document.contains("# first\n") && document.contains("# second\n"), "{document}");
        assert_eq!(ClusterDocument::parse(&document).unwrap().chain, chain);
    }

    #[test]
    fn the_values_of_an_edited_file_do_not_count() {
        let chain = ClusterDocument::parse(FILE).unwrap().chain;
        let document = commented_document(&chain, &FILE.replace("allow", "deny"));
        assert_eq!(ClusterDocument::parse(&document).unwrap().chain, chain);
    }

    #[test]
    fn comments_behind_the_last_key_and_at_defaults_stay() {
        let chain = "[chain]\nfunctions = ['firewall']\n# one\ndetours = false # two\n# three\n";
        let parsed = ClusterDocument::parse(chain).unwrap().chain;
        for rest in ["", "\n# foreign\n[api]\n# foreign\n"] {
            for line_end in ["\n", "\r\n"] {
                let file = format!("{chain}{rest}").replace('\n', line_end);
                let document = commented_document(&parsed, &file);
                let counts =
                    ["# one", "# two", "# three", "foreign"].map(|it| document.matches(it).count());
                assert_eq!(counts, [1, 1, 1, 0], "{document}");
                assert_eq!(ClusterDocument::parse(&document).unwrap().chain, parsed);
            }
        }
    }

    #[test]
    fn comments_stay_when_an_undo_brings_back_the_firewall() {
        let undone = with_adoption(FILE, &FILE.replace("\"firewall\", ", ""), true).unwrap();
        assert!(undone.contains("adopts_open_flows = true"), "{undone}");
        assert_eq!(undone.matches('#').count(), FILE.matches('#').count(), "{undone}");
    }
}
