//! Lists the commands from the program's help, and the routes from the OpenAPI document.

use super::EXEMPT;
use super::site::Site;
use crate::process::PROGRAM;
use std::collections::BTreeSet;
use std::process::Command;

/// Adds a command and all below it. A mere group of commands is left out.
fn add_commands(command: &str, all: &mut Vec<String>) {
    if EXEMPT.iter().any(|(name, _)| *name == command) {
        return all.push(command.to_owned());
    }
    let output = Command::new(PROGRAM).args(command.split_whitespace()).arg("-h").output();
    let help = String::from_utf8(output.unwrap().stdout).unwrap();
    let usage = help.lines().find(|line| line.starts_with("Usage:")).expect("a usage");
    if !usage.ends_with("<COMMAND>") {
        all.push(command.to_owned());
    }
    let sections = help.split("ommands:\n").skip(1);
    for line in sections.flat_map(|it| it.lines().take_while(|line| !line.is_empty())) {
        // The further lines of a description have a deeper indent.
        let name = line[2..].split(' ').next().unwrap();
        if !["", "help"].contains(&name) {
            add_commands(format!("{command} {name}").trim_start(), all);
        }
    }
}

fn commands() -> Vec<String> {
    let mut all = Vec::new();
    add_commands("", &mut all);
    all
}

/// Returns the routes that read, as `GET /v1/sets/{name}`.
fn routes(site: &Site) -> Vec<String> {
    let document = site.get("/v1/openapi.json");
    let paths = document["paths"].as_object().unwrap().iter();
    paths.filter(|(_, it)| it["get"].is_object()).map(|(path, _)| format!("GET {path}")).collect()
}

/// Tells whether a call, with its arguments, is one of this command or route.
fn is_call_of(call: &str, definition: &str) -> bool {
    if !definition.starts_with("GET ") {
        return format!("{call} ").starts_with(&format!("{definition} "));
    }
    let parts = Vec::from_iter(call.split('?').next().unwrap().split('/'));
    let fits = |(wanted, part): (&str, &&str)| wanted == *part || wanted.starts_with('{');
    definition.split('/').count() == parts.len() && definition.split('/').zip(&parts).all(fits)
}

/// Returns the definitions without a call. A call counts for the longest one that it fits.
fn not_called<'a>(definitions: &'a [String], calls: &BTreeSet<String>) -> Vec<&'a str> {
    let definition_of = |call: &String| {
        definitions.iter().filter(|it| is_call_of(call, it)).max_by_key(|it| it.len())
    };
    let called: BTreeSet<_> = calls.iter().filter_map(definition_of).collect();
    definitions.iter().filter(|it| !called.contains(it)).map(String::as_str).collect()
}

/// Returns a failure for each command and each reading route that no step has judged.
pub(super) fn forgotten(site: &Site) -> Vec<String> {
    let definitions = [commands(), routes(site)].concat();
    let mut calls = site.judged.take();
    calls.extend(EXEMPT.iter().map(|(name, _)| (*name).to_owned()));
    let failure = |name| format!("no step has run `{name}`: add one, or an entry of `EXEMPT`");
    not_called(&definitions, &calls).into_iter().map(failure).collect()
}

#[test]
fn the_help_names_all_commands() {
    let all = commands();
    let has = |name: &str| all.iter().any(|it| it == name);
    assert!(["status", "start-anew", "config apply", "slots", "slots move"].into_iter().all(has));
    assert!(!has("config") && !has("help") && !has(""), "{all:?}");
    assert!(EXEMPT.iter().all(|(name, _)| has(name)), "an exempt command is gone");
}

#[test]
fn a_definition_without_a_call_is_found() {
    let definitions =
        ["slots", "slots move", "nat", "GET /v1/sets", "GET /v1/sets/{name}"].map(str::to_owned);
    let calls = ["slots move --to 1", "native", "GET /v1/sets/a?limit=1"].map(str::to_owned);
    assert_eq!(not_called(&definitions, &calls.into()), ["slots", "nat", "GET /v1/sets"]);
}
