//! Reads the JSON of answers, and compares long lists with a short message.

use serde_json::Value;
use std::collections::BTreeSet;
use std::fmt::Debug;

#[track_caller]
pub(super) fn list(value: &Value) -> &[Value] {
    value.as_array().expect("the answer has a list")
}

#[track_caller]
pub(super) fn text(value: &Value) -> &str {
    value.as_str().expect("the answer has a text")
}

#[track_caller]
pub(super) fn number(value: &Value) -> u64 {
    value.as_u64().expect("the answer has a number")
}

/// Returns the text that each item has at a JSON pointer.
pub(super) fn column(items: &[Value], pointer: &str) -> Vec<String> {
    let cell = |item: &Value| item.pointer(pointer).and_then(Value::as_str).map(str::to_owned);
    items
        .iter()
        .map(|item| cell(item).unwrap_or_else(|| panic!("no {pointer} in {item}")))
        .collect()
}

pub(super) fn sum(items: &[Value], key: &str) -> u64 {
    items.iter().map(|item| number(&item[key])).sum()
}

/// Returns the first item with this value of a key.
#[track_caller]
pub(super) fn item<'a>(items: &'a Value, key: &str, value: &str) -> &'a Value {
    let found = list(items).iter().find(|item| item[key] == value);
    found.unwrap_or_else(|| panic!("no item has the {key} {value}"))
}

pub(super) fn texts(items: impl IntoIterator<Item = impl ToString>) -> Vec<String> {
    items.into_iter().map(|item| item.to_string()).collect()
}

/// Checks that two lists have the same items equally often, in any order.
#[track_caller]
pub(super) fn assert_same<T: Ord + Debug>(mut found: Vec<T>, mut wanted: Vec<T>) {
    found.sort_unstable();
    wanted.sort_unstable();
    if found != wanted {
        let [has, needs] = [&found, &wanted].map(BTreeSet::from_iter);
        panic!(
            "{} items instead of {}, {} of them different; missing {:?}; unexpected {:?}",
            found.len(),
            wanted.len(),
            has.len(),
            Vec::from_iter(needs.difference(&has).take(3)),
            Vec::from_iter(has.difference(&needs).take(3)),
        );
    }
}

/// Checks that a list has this many different items, and that all of them are wanted.
#[track_caller]
pub(super) fn assert_part(found: &[String], count: usize, wanted: &[String]) {
    let [has, may] = [found, wanted].map(BTreeSet::from_iter);
    assert_eq!([found.len(), has.len()], [count; 2], "all items, and the different ones");
    assert_eq!(has.difference(&may).next(), None, "an unexpected item");
}
