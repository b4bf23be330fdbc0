//! Opens the files and the backup that a node of each release has written, and asks that node the
//! release's questions.
//!
//! `facts.txt` has what the release's own program has found in these files.

use super::keys::Keys;
use super::site::{SERVICES, Site, VISITOR, VLAN, half, pass};
use super::{recording, releases_with};
use crate::process::{Node, PROGRAM};
use crate::tenants::rig::Wire;
use nearstate_placement::Side;
use nearstate_store::host::clock::wall_ms;
use rustix::process::Signal;
use serde_json::Value;
use std::path::Path;

const FACTS: &str = "facts.txt";
/// July 2036, before the first recorded token expires.
const TOKENS_END_MS: u64 = 2_100_000_000_000;
/// Commands, each with the places in its JSON that time does not change.
const SHOWN: &[(&str, &[&str])] = &[
    ("config history", &["/versions/1/document", "/versions/2/note"]),
    ("sets show loaded", &["/elements"]),
    ("tenant history t7", &["/versions/0/note"]),
    ("token list", &["/tokens"]),
    ("token list --tenant t7", &["/tokens"]),
    ("meter", &["/classes", "/hosts"]),
];

fn copy_directory(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in from.read_dir().unwrap().map(Result::unwrap) {
        let copy = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy_directory(&entry.path(), &copy);
        } else {
            std::fs::copy(entry.path(), copy).unwrap();
        }
    }
}

/// Lets a node write its files and a backup into a directory.
fn store(record: &Path) {
    let mut site = Site::new(Path::new(PROGRAM));
    site.start(Path::new(PROGRAM), &[]);
    site.fill();
    site.run(&format!("backup {}", record.join("flows.backup").display()));
    assert_eq!(site.nodes[0].end_by(Signal::TERM), Some(0));
    copy_directory(&site.directory.path().join("stored"), &record.join("stored"));
}

fn open(release: &Path) -> Site {
    let mut site = Site::new(Path::new(PROGRAM));
    copy_directory(&release.join("stored"), &site.directory.path().join("stored"));
    site.start(Path::new(PROGRAM), &[]);
    site
}

fn restore(release: &Path) -> Site {
    let mut site = Site::new(Path::new(PROGRAM));
    site.start(Path::new(PROGRAM), &["--restore", release.join("flows.backup").to_str().unwrap()]);
    site
}

/// Returns what the commands show, and what becomes of the next packet of each flow.
fn facts(site: &Site) -> String {
    let mut facts = Vec::new();
    for (command, places) in SHOWN {
        let said: Value = serde_json::from_str(&site.run(&format!("{command} --json"))).unwrap();
        let fact = |place: &&str| format!("{command} {place}: {}", said.pointer(place).unwrap());
        facts.extend(places.iter().map(fact));
    }
    let mut wire = Wire::new(&site.nodes[0]);
    for vlan in [0, VLAN] {
        facts.push(format!("the flow in VLAN {vlan} leaves from {}", wire.exchange(vlan)));
    }
    for service in SERVICES {
        let left = wire.deliver(Side::Outside, 0, VISITOR, service).tuple;
        facts.push(format!("the flow to {service} is {} to {}", left.source, left.destination));
    }
    let dropped = pass(&mut wire, Side::Inside, &half(1)).unwrap_err();
    facts.push(format!("the second half of the signature is dropped as {dropped}"));
    facts.join("\n") + "\n"
}

/// Returns the facts without those that have ended by now. A token lasts ten years at most.
fn lasting(facts: &str) -> Vec<String> {
    let has_ended = |fact: &str| fact.starts_with("token") && wall_ms() > TOKENS_END_MS;
    facts.lines().filter(|fact| !has_ended(fact)).map(str::to_owned).collect()
}

/// Returns the reason if an answer is a refusal.
fn refusal(answer: &[u8]) -> Option<String> {
    let answer: Value = serde_json::from_slice(answer).ok()?;
    answer["refused"]["reason"].as_str().map(str::to_owned)
}

/// Asks all questions of a release in their order. Each answer must have the keys of the release's.
fn ask_all(node: &Node, release: &Path, mut keys: Keys) {
    let ask = |question: &str| node.try_call(question.as_bytes().to_vec()).expect("it answers");
    let unknown = refusal(&ask(r#"{"of-a-later-release":{}}"#)).unwrap();
    let unknown = unknown.split(':').next().unwrap();
    let messages = std::fs::read_to_string(release.join("messages.txt")).unwrap();
    let questions = (1..).zip(messages.lines());
    for (line, question) in questions.filter_map(|(at, it)| Some((at, it.strip_prefix("> ")?))) {
        let name = question.split('"').nth(1).unwrap();
        keys.look(&format!("line {line}, {name}"), || {
            let answer = ask(question);
            assert!(!refusal(&answer).is_some_and(|it| it.starts_with(unknown)), "{question}");
            // A later release has a higher level to tell, where this one had no news.
            if answer.starts_with(br#"{"no-newer-"#) {
                return b"{}".to_vec();
            }
            // The parts of a backup are binary.
            if answer.starts_with(b"{") { answer } else { b"[]".to_vec() }
        });
    }
    keys.conclude();
}

#[test]
fn the_files_and_the_backup_of_each_release_open_with_all_their_state() {
    if let Some(record) = recording() {
        store(&record);
        std::fs::write(record.join(FACTS), facts(&open(&record))).unwrap();
    }
    for release in recording().map_or_else(|| releases_with(FACTS), |record| vec![record]) {
        let released = lasting(&std::fs::read_to_string(release.join(FACTS)).unwrap());
        assert_eq!(lasting(&facts(&restore(&release))), released, "the backup");
        let site = open(&release);
        site.run("upgrade confirm");
        assert_eq!(lasting(&facts(&site)), released, "the files");
    }
}

#[test]
fn a_node_answers_the_questions_of_each_release_with_the_same_keys() {
    const FILE: &str = "answer-keys.txt";
    for release in recording().map_or_else(|| releases_with(FILE), |record| vec![record]) {
        let expected = Vec::from_iter(recording().is_none().then(|| release.clone()));
        ask_all(&open(&release).nodes[0], &release, Keys::of_releases(FILE, &expected));
    }
}
