//! Tests rules through the crate's public interface, behind a small reassembler.

mod captures;
mod flows;
mod keywords;
mod loading;
mod reassembler;
mod side_files;
mod splits;

use nearstate_inspect::{Engine, RuleFile, RuleSet, Variables};

fn parse(text: &str) -> RuleSet {
    RuleSet::parse(&[RuleFile { name: "test.rules", text }], &Variables::default()).unwrap()
}

/// Returns the engine of rules that must all load.
fn engine(text: &str) -> Engine {
    let rules = parse(text);
    assert_eq!(rules.skipped(), [], "{text}");
    Engine::new(rules)
}

/// Returns the engine of one rule for TCP with these options.
fn engine_of(options: &str) -> Engine {
    engine(&format!("alert tcp any any -> any any ({options} sid:1;)"))
}
