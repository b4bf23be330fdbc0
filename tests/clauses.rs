//! Checks what documents refer to.
//!
//! In docs/nat-clauses.md, docs/development/nat-cases.md and docs/bad-inputs.md, every clause and
//! every bad input is listed once, every named test exists, and every test of a bad input is named.
//! Tests that module documentation names for invariants exist as well. Links between documents
//! resolve, and so do the pages that sources and configurations name.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

/// The clauses of each RFC, with the letters of its list of requirements. The RFCs of NAT64 have no
/// numbered requirements, so their sections are listed, with our own letters for sections with
/// several requirements.
const CLAUSES: &[(&str, &str)] = &[
    ("4787", "1 2 3 3a 4 5 5a 5b 5c 6 6a 7 8 9 9a 10 10a 11 12 12a 12b 13 13a 14 14a"),
    ("5382", "1 2 2a 3 3a 3b 4 4a 5 5a 6 7 8 9 10"),
    ("5508", "1 1a 2 3 3a 3b 3c 3d 4 5 6 7 7a 8 9 10 11"),
    ("6888", "1 2 3 4 5 6 7 8 9 10 11 12 13 14 15"),
    ("6887", "7.3 7.4 8.2 8.5 9 11 11.1 11.3 11.3d 12 13.1 13.2 13.3 14.1 15 15.1 18.1"),
    ("7857", "1 2 3 4 5 6 7 8 9 10 11 12 13"),
    ("6052", "2.1 2.2 2.3 2.4 3.1 4.1"),
    (
        "6146",
        "3.1 3.2 3.4 3.4f 3.4u 3.5 3.5.1 3.5.1.1 3.5.2 3.5.2v 3.5.3 3.5.4 3.6.1 3.6.2 3.7 3.8 4 \
         5.3",
    ),
    ("7915", "4 4.1 4.1h 4.1m 4.2 4.2e 4.3 4.4 4.5 4.5p 4.6 5 5.1 5.1.1 5.2 5.3 5.4 5.5 5.6 6"),
];

/// A row of a table in these documents.
struct Row {
    rfc: String,
    clause: String,
    status: String,
    how: String,
}

fn rows(text: &str) -> Vec<Row> {
    let mut rfc = String::new();
    let mut rows = Vec::new();
    for line in text.lines() {
        if let Some(heading) = line.strip_prefix("## RFC ") {
            rfc = heading.chars().take_while(char::is_ascii_digit).collect();
        }
        let cells: Vec<&str> = line.split('|').map(str::trim).collect();
        let [_, clause, _, _, status, how, _] = cells[..] else { continue };
        if clause.starts_with(|c: char| c.is_ascii_digit()) {
            rows.push(Row {
                rfc: rfc.clone(),
                clause: clause.to_owned(),
                status: status.to_owned(),
                how: how.to_owned(),
            });
        }
    }
    rows
}

/// Returns the names in backticks that may be tests: those with two words or more.
fn named(how: &str) -> impl Iterator<Item = &str> {
    let quoted = how.split('`').skip(1).step_by(2);
    quoted.filter(|name| name.contains('_'))
}

/// Returns the tests that a module's documentation names, as in "Test: `name`".
fn tests_of_invariants(text: &str) -> Vec<String> {
    let lines = text.lines().filter_map(|line| line.strip_prefix("//! "));
    let text = lines.collect::<Vec<_>>().join(" ");
    let named = text.split("Test: `").skip(1);
    named.filter_map(|rest| Some(rest.split_once('`')?.0.to_owned())).collect()
}

/// Calls `see` with every file of the project that has this extension, and its text.
fn for_each_file(directory: &Path, extension: &str, see: &mut impl FnMut(&Path, &str)) {
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            if !path.ends_with("target") && !path.ends_with(".git") {
                for_each_file(&path, extension, see);
            }
        } else if path.extension().is_some_and(|found| found == extension) {
            see(&path, &fs::read_to_string(&path).unwrap());
        }
    }
}

/// Collects the names of all tests of the project.
fn tests(root: &Path) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for_each_file(root, "rs", &mut |_, text| {
        let mut is_test = false;
        for line in text.lines().map(str::trim_start) {
            is_test |= line.starts_with("#[test]") || line.starts_with("#[tokio::test");
            if let Some(name) = line.trim_start_matches("async ").strip_prefix("fn ")
                && core::mem::take(&mut is_test)
            {
                found.insert(name.chars().take_while(|c| *c != '(').collect());
            }
        }
    });
    assert!(found.len() > 300, "only {} tests were found; has the tree moved?", found.len());
    found
}

#[test]
fn every_clause_is_listed_once_and_every_named_test_exists() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let text = fs::read_to_string(root.join("docs/nat-clauses.md")).unwrap();
    let rows = rows(&text);
    for (rfc, clauses) in CLAUSES {
        let there = rows.iter().filter(|row| row.rfc == *rfc).map(|row| row.clause.as_str());
        assert_eq!(there.collect::<Vec<_>>().join(" "), *clauses, "clauses of RFC {rfc}");
    }
    assert_eq!(rows.len(), CLAUSES.iter().map(|(_, list)| list.split(' ').count()).sum());
    let all = tests(root);
    for name in named(&text) {
        assert!(
            all.contains(name),
            "docs/nat-clauses.md names the test {name}, which does not exist"
        );
    }
    for Row { rfc, clause, status, how } in &rows {
        let place = format!("RFC {rfc} clause {clause}");
        match status.as_str() {
            "done" => assert!(named(how).next().is_some(), "{place}: no test checks it"),
            "exception" => assert!(how.len() > 10, "{place}: an exception has a reason"),
            other => panic!("{place}: '{other}' is not a status"),
        }
    }
}

#[test]
fn every_covered_case_names_existing_tests() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let text = fs::read_to_string(root.join("docs/development/nat-cases.md")).unwrap();
    let all = tests(root);
    let mut cases = 0;
    for line in text.lines() {
        let cells: Vec<&str> = line.split('|').map(str::trim).collect();
        let [_, case, status, how, _] = cells[..] else { continue };
        match status {
            "covered" => assert!(named(how).next().is_some(), "{case}: no test covers it"),
            "not covered" => assert!(how.len() > 10, "{case}: a reason is missing"),
            _ => continue,
        }
        cases += 1;
        for name in named(how) {
            assert!(all.contains(name), "{case}: the test {name} does not exist");
        }
    }
    assert!(cases > 30, "{cases} cases were found");
}

/// Numbers of the bad inputs for network functions, for nodes and for shared memory.
const BAD_INPUTS: core::ops::RangeInclusive<usize> = 1..=86;

/// Statuses that need a test, alone or combined.
const HELD: [&str; 2] = ["dropped", "handled"];

#[test]
fn every_bad_input_is_listed_once_and_its_tests_are_named() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let text = fs::read_to_string(root.join("docs/bad-inputs.md")).unwrap();
    let all = tests(root);
    let mut numbers = vec![];
    for line in text.lines() {
        let cells: Vec<&str> = line.split('|').map(str::trim).collect();
        let [_, number, _, done, status, how, _] = cells[..] else { continue };
        let Ok(number) = number.parse::<usize>() else { continue };
        numbers.push(number);
        if status == "not here" {
            assert!(how.len() > 10, "{number}: a reason is missing");
        } else {
            assert!(status.split(", ").all(|status| HELD.contains(&status)), "{number}: {status}");
            assert!(!done.is_empty() && named(how).next().is_some(), "{number}: no test checks it");
        }
        for name in named(how) {
            assert!(all.contains(name), "bad input {number}: the test {name} does not exist");
        }
    }
    assert_eq!(numbers, BAD_INPUTS.collect::<Vec<_>>());
    let named: BTreeSet<&str> = named(&text).collect();
    let is_of_one = |name: &&String| {
        let number = name.strip_prefix("bad_inputs_").or(name.strip_prefix("bad_input_"));
        number.is_some_and(|number| number.starts_with(|c: char| c.is_ascii_digit()))
    };
    for name in all.iter().filter(is_of_one) {
        assert!(named.contains(name.as_str()), "docs/bad-inputs.md does not name {name}");
    }
}

#[test]
fn every_invariant_names_an_existing_test() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let all = tests(root);
    let mut count = 0;
    for_each_file(root, "rs", &mut |path, text| {
        for name in tests_of_invariants(text) {
            count += 1;
            assert!(all.contains(&name), "{}: the test {name} does not exist", path.display());
        }
    });
    assert!(count > 50, "{count} invariants with tests were found");
}

/// Returns the lines of a document that are outside its blocks of code.
fn prose(text: &str) -> impl Iterator<Item = &str> {
    text.split("```").step_by(2).flat_map(str::lines)
}

/// Returns the targets of a document's links and pictures, except those on other sites.
fn links(text: &str) -> impl Iterator<Item = &str> {
    let starts = prose(text).flat_map(|line| line.split("](").skip(1));
    starts.filter_map(|rest| Some(rest.split_once(')')?.0)).filter(|link| !link.contains("://"))
}

/// Returns the anchors of a document's headings, as GitHub forms them.
fn anchors(text: &str) -> impl Iterator<Item = String> {
    prose(text).filter(|line| line.starts_with('#')).map(|line| {
        let heading = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        heading.chars().filter(|c| c.is_alphanumeric() || matches!(c, '-' | '_')).collect()
    })
}

/// Whether a link in this document leads to a file, and to a heading if it names one.
fn resolves(document: &Path, link: &str) -> bool {
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = if file.is_empty() { document.to_owned() } else { document.with_file_name(file) };
    if anchor.is_empty() {
        return target.exists();
    }
    fs::read_to_string(target).is_ok_and(|text| anchors(&text).any(|found| found == anchor))
}

#[test]
fn every_link_in_a_document_resolves() {
    let mut count = 0;
    let mut broken = Vec::new();
    for_each_file(Path::new(env!("CARGO_MANIFEST_DIR")), "md", &mut |path, text| {
        count += links(text).count();
        let wrong = links(text).filter(|link| !resolves(path, link));
        broken.extend(wrong.map(|link| format!("{}: {link}", path.display())));
    });
    assert!(count > 100, "{count} links were found");
    assert!(broken.is_empty(), "broken links:\n  {}", broken.join("\n  "));
}

#[test]
fn every_page_that_a_source_or_configuration_names_exists() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let is_of_path = |c: char| c.is_alphanumeric() || "/-_.".contains(c);
    let mut missing = Vec::new();
    for extension in ["rs", "toml", "yml", "service"] {
        for_each_file(root, extension, &mut |path, text| {
            let words = text.split(|c| !is_of_path(c)).map(|word| word.trim_end_matches('.'));
            let pages = words.filter(|word| word.starts_with("docs/") && word.ends_with(".md"));
            let wrong = pages.filter(|page| !root.join(page).exists());
            missing.extend(wrong.map(|page| format!("{}: {page}", path.display())));
        });
    }
    assert!(missing.is_empty(), "missing pages:\n  {}", missing.join("\n  "));
}

#[test]
fn links_and_anchors_are_parsed_and_broken_ones_are_found() {
    let text = "## The node's `key`\n[a](b#c), [d](https://e)\n```\n# f [g](h)\n```\n![i](j)\n";
    assert!(links(text).eq(["b#c", "j"]));
    assert!(anchors(text).eq(["the-nodes-key"]));
    let readme = Path::new(env!("CARGO_MANIFEST_DIR")).join("README.md");
    assert!(resolves(&readme, "#nearstate") && resolves(&readme, "Cargo.toml"));
    assert!(!resolves(&readme, "#no-such-heading") && !resolves(&readme, "no-such-file"));
}

#[test]
fn table_rows_and_test_names_are_parsed() {
    let text = "## RFC 1: x\n|clause|level|a|status|b|\n| 1 | MUST | x | done | `a_b_c` `x` |\n";
    let rows = rows(text);
    assert_eq!((rows.len(), rows[0].rfc.as_str(), rows[0].status.as_str()), (1, "1", "done"));
    assert_eq!(named(&rows[0].how).collect::<Vec<_>>(), ["a_b_c"]);
    assert_eq!(tests_of_invariants("//! Holds. Test:\n//! `one`. Test: `two`.\n"), ["one", "two"]);
}
