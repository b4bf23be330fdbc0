//! Compares JSON of a release with that of this build, which may have more.

use serde_json::{Value, json};

/// Returns the place of a part of `released` that `present` lacks. Lists may have another order.
pub(crate) fn missing_part(released: &Value, present: &Value) -> Option<String> {
    match (released, present) {
        (Value::Object(released), Value::Object(present)) => {
            released.iter().find_map(|(key, part)| {
                let Some(other) = present.get(key) else { return Some(format!(".{key}")) };
                missing_part(part, other).map(|place| format!(".{key}{place}"))
            })
        }
        (Value::Array(released), Value::Array(present)) => {
            let lacks = |item: &&Value| present.iter().all(|it| missing_part(item, it).is_some());
            released.iter().find(lacks).map(|item| format!("[{item}]"))
        }
        _ => (released != present).then(|| format!(" = {released}")),
    }
}

#[test]
fn additions_are_allowed_and_losses_are_named() {
    let released = json!({ "a": { "b": 1 }, "list": [{ "c": null }] });
    let missing = |present| missing_part(&released, &present);
    assert_eq!(missing(json!({ "a": { "b": 1, "d": 2 }, "list": [3, { "c": null }] })), None);
    assert_eq!(missing(json!({ "a": { "b": "1" }, "list": [] })).unwrap(), ".a.b = 1");
    assert_eq!(missing(json!({ "a": { "b": 1 } })).unwrap(), ".list");
    assert_eq!(missing(json!({ "a": { "b": 1 }, "list": [{}] })).unwrap(), r#".list[{"c":null}]"#);
}
