//! Reads and writes the lists of a `[chain]` as JSON. Unchanged values keep their text. Pure.

use super::kinds::{ItemKind, Keys};
use super::refused;
use crate::problem::Problem;
use crate::settings::parts::{other_spelling, push_table, set, table_at};
use serde_json::Value as Json;
use toml_edit::visit_mut::VisitMut;
use toml_edit::{Array, ArrayOfTables, DocumentMut, InlineTable, Item, Table, TableLike, Value};

/// Keys may have dashes in place of underscores.
fn spelling(table: &dyn TableLike, key: &str) -> String {
    table
        .iter()
        .map(|(own, _)| own)
        .find(|own| own.replace('-', "_") == key)
        .unwrap_or(key)
        .to_owned()
}

pub(super) fn to_json(item: &Item) -> Json {
    if let Some(table) = item.as_table_like() {
        return table.iter().map(|(key, it)| (key.replace('-', "_"), to_json(it))).collect();
    }
    match item {
        Item::ArrayOfTables(_) | Item::Value(Value::Array(_)) => {
            (0..).map_while(|at| item.get(at)).map(to_json).collect()
        }
        Item::Value(Value::String(it)) => it.value().as_str().into(),
        Item::Value(Value::Integer(it)) => (*it.value()).into(),
        Item::Value(Value::Float(it)) => (*it.value()).into(),
        Item::Value(Value::Boolean(it)) => (*it.value()).into(),
        _ => Json::Null,
    }
}

fn to_toml(value: &Json) -> Result<Value, Problem> {
    Ok(match value {
        Json::Bool(it) => (*it).into(),
        Json::String(it) => it.into(),
        Json::Array(all) => all.iter().map(to_toml).collect::<Result<Array, _>>()?.into(),
        Json::Object(keys) => inline(keys, ItemKind::Backends)?.into(),
        other => other
            .as_i64()
            .ok_or_else(|| refused(format_args!("{other} is no value of the settings")))?
            .into(),
    })
}

fn inline(keys: &Keys, kind: ItemKind) -> Result<InlineTable, Problem> {
    let mut all = Vec::from_iter(keys);
    let place =
        |key: &str| kind.usual_keys().iter().position(|it| it.key == key).unwrap_or(usize::MAX);
    all.sort_by_key(|(key, _)| (*key != "name", place(key)));
    all.into_iter().map(|(key, value)| Ok((key, to_toml(value)?))).collect()
}

/// Returns a list below `[chain]`. Creates it and its table if they are missing.
pub(super) fn list_at<'a>(
    document: &'a mut DocumentMut,
    path: &[&str],
) -> Result<&'a mut Item, Problem> {
    let mut item = document.as_item_mut();
    for (depth, key) in ["chain"].iter().chain(path).enumerate() {
        let mut implicit = Table::new();
        implicit.set_implicit(true);
        let empty: Item = match (depth == path.len(), item.is_table()) {
            (true, true) if !["rules", "functions"].contains(key) => ArrayOfTables::new().into(),
            (true, _) => Array::new().into(),
            (false, true) => implicit.into(),
            (false, false) => InlineTable::new().into(),
        };
        let table = item.as_table_like_mut().ok_or_else(other_spelling)?;
        item = table.entry(&spelling(table, key)).or_insert(empty);
    }
    Ok(item)
}

/// Gives the table at a position these keys, or adds a table with them.
pub(super) fn put(
    list: &mut Item,
    at: Option<usize>,
    kind: ItemKind,
    keys: &Keys,
) -> Result<(), Problem> {
    match at {
        Some(at) => write(table_at(list, at)?, keys),
        None => inline(keys, kind).map(|table| push_table(list, table)),
    }
}

fn write(table: &mut dyn TableLike, keys: &Keys) -> Result<(), Problem> {
    let gone = table
        .iter()
        .map(|(key, _)| key.to_owned())
        .filter(|it| !keys.contains_key(&it.replace('-', "_")));
    for key in Vec::from_iter(gone) {
        table.remove(&key);
    }
    for (key, value) in keys {
        let key = spelling(table, key);
        if table.get(&key).map(to_json).as_ref() == Some(value) {
            continue;
        }
        match (table.get_mut(&key).and_then(Item::as_table_like_mut), value) {
            (Some(inner), Json::Object(keys)) => write(inner, keys)?,
            _ => set(table, &key, to_toml(value)?),
        }
    }
    Ok(())
}

/// Applies a merge patch (RFC 7396).
pub(super) fn merged(mut old: Keys, patch: &Keys) -> Keys {
    for (key, value) in patch {
        let key = key.replace('-', "_");
        let before = old.remove(&key).and_then(|it| it.as_object().cloned());
        match value {
            Json::Null => {}
            Json::Object(inner) => {
                drop(old.insert(key, merged(before.unwrap_or_default(), inner).into()))
            }
            other => drop(old.insert(key, other.clone())),
        }
    }
    old
}

/// Replaces `@old` in all rules and selectors. Returns one that has it.
pub(super) fn rename_set(document: &mut DocumentMut, old: &str, new: &str) -> Option<String> {
    let mut renaming = Renaming { old, new, user: None };
    renaming.visit_document_mut(document);
    renaming.user
}

struct Renaming<'a> {
    old: &'a str,
    new: &'a str,
    user: Option<String>,
}

impl VisitMut for Renaming<'_> {
    fn visit_string_mut(&mut self, text: &mut toml_edit::Formatted<String>) {
        const SEPARATORS: [char; 2] = [' ', ','];
        let renamed = String::from_iter(text.value().split_inclusive(SEPARATORS).map(|word| {
            match word.trim_end_matches(SEPARATORS).strip_prefix('@') {
                Some(name) if name.eq_ignore_ascii_case(self.old) => {
                    self.user = Some(text.value().clone());
                    word.replacen(name, self.new, 1)
                }
                _ => word.to_owned(),
            }
        }));
        if self.old != self.new && renamed != *text.value() {
            let decor = text.decor().clone();
            *text = toml_edit::Formatted::new(renamed);
            *text.decor_mut() = decor;
        }
    }
}
