//! Tests of changes of pages, and of their copies.

use super::*;
use crate::messages::pages::{PageAnswer, PageCopy};
use crate::system::SystemMachine;
use crate::system::records::Records;
use crate::system::settings::Settings;
use nearstate_store::Machine;

fn put(key: &str, bytes: usize) -> PageChange {
    PageChange::default().put(key, "ä".repeat(bytes / 2))
}

#[test]
fn a_refused_change_of_pages_writes_nothing() {
    let mut pages = Pages::default();
    assert_eq!(pages.apply(&put("a", 2).expect("a", 0)), Ok(1));
    assert_eq!(pages.apply(&put("b", PAGES_BYTES_MAX - 8)), Ok(2));
    let before = pages.clone();
    assert_eq!(pages.apply(&put("c", 0).delete("b").expect("a", 0)), Err(PageRefusal::Changed));
    assert_eq!(pages.apply(&put("c", 10).delete("a")), Err(PageRefusal::Full));
    assert!(pages == before);
    assert_eq!(pages.apply(&put("c", 10).delete("b").expect("a", 1)), Ok(3));
}

#[test]
fn snapshots_have_the_pages_and_refuse_any_damage() {
    let mut pages = Pages::default();
    pages.apply(&put("a", 6).put("b/ü", String::new())).unwrap();
    let settings = Settings { level: 2, ..Settings::default() };
    let snapshot = SystemMachine::unformed_with_pages(settings, Records::default(), pages.clone());
    let shared = tokio::sync::watch::Sender::default();
    let mut machine = SystemMachine::new(Arc::new(drop)).with_pages(shared.clone());
    for at in 0..snapshot.len() {
        let mut damaged = snapshot.clone();
        damaged[at] ^= 1;
        assert!(machine.install(&damaged).is_err(), "byte {at}");
        assert!(machine.install(&snapshot[..at]).is_err(), "{at} bytes");
    }
    machine.install(&snapshot).unwrap();
    assert_eq!((&*shared.borrow(), machine.snapshot()), (&pages, snapshot));
}

#[test]
fn a_copy_follows_pages_that_change_between_its_questions() {
    let mut pages = Pages::default();
    for number in 0..20 {
        pages.apply(&put(&format!("t/{number}"), 100_000).put("other", String::new())).unwrap();
    }
    let mut copy = PageCopy::new("t/");
    let mut questions = 0;
    while !copy.absorb(PageAnswer::of(&pages, &copy.question())) {
        questions += 1;
        let gone = format!("t/{}", questions * 2);
        pages.apply(&put("t/1", questions).delete(gone)).unwrap();
    }
    assert!(questions > 3, "no answer has all pages");
    assert!(copy.pages().under("").map(|it| it.1).eq(pages.under("t/").map(|it| it.1)));
    assert!(!copy.absorb(PageAnswer::of(&Pages::default(), &copy.question())), "an old replica");
    assert_eq!(copy.pages().revision(), pages.revision());
}

#[test]
fn the_usage_of_one_tenant_among_many_is_searched_in_several_steps() {
    let mut pages = Pages::default();
    let text = "other 1 1 1 1 1\n".repeat(20_000) + "own 1 0 0 0 0\n";
    for hour in 0..20 {
        let key = format!("usage/hour/{:017}", hour * 3600);
        pages.apply(&PageChange::default().put(key, text.clone())).unwrap();
    }
    let mut copy = PageCopy::of_usage(Some("own"), 0);
    let mut questions = 1;
    while !copy.absorb(PageAnswer::of(&pages, &copy.question())) {
        questions += 1;
    }
    assert_eq!(questions, 3);
    assert_eq!(copy.pages().usage().map(|row| row.usage.packets_out).sum::<u64>(), 20);
}
