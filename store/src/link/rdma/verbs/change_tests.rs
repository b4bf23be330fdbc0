//! Tests of a card that loses its address, or is removed. Each adds a card in software of its own.

use super::tests::{cards, connect, result, wait};
use super::{CardChoice, Cards as _, VerbsCards};
use crate::host::region::Region;
use crate::link::rdma::{AcceptedCard, CardFailure, CardRead, OpenCard};
use core::net::{IpAddr, Ipv4Addr};
use nearstate_test_needs::{Need, skip};
use std::process::{Child, Command};
use std::sync::Arc;

const CARD: &str = "rxe-changing";
const INTERFACE: &str = "changing0";
const ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(198, 18, 7, 1));

fn start(line: &str) -> Child {
    let mut words = line.split(' ');
    Command::new(words.next().unwrap()).args(words).spawn().unwrap()
}

fn run(line: &str) {
    assert!(start(line).wait().unwrap().success(), "{line}");
}

/// A card in software on an interface of its own. It has only a link-local address at first.
struct OwnCard;

impl OwnCard {
    fn new() -> Option<Self> {
        if !cards()?[0].name()?.0.starts_with("rxe") {
            skip(Need::RdmaCard, "only a host with cards in software gets a further one");
            return None;
        }
        run(&format!("/bin/ip link add {INTERFACE} up type veth peer name changing1"));
        run("/bin/ip link set changing1 up");
        let card = Self;
        card.add();
        Some(card)
    }

    fn add(&self) {
        run(&format!("/bin/rdma link add {CARD} type rxe netdev {INTERFACE}"));
        wait(Self::address);
    }

    /// The address that a starting node would use. The kernel changes it a moment after `ip` ends.
    fn address() -> Option<IpAddr> {
        Some(VerbsCards::open(by_name()).ok()?.name()?.1)
    }

    fn set_address(&self, has_it: bool) {
        let verb = if has_it { "add" } else { "delete" };
        run(&format!("/bin/ip address {verb} {ADDRESS}/24 dev {INTERFACE}"));
        wait(|| ((Self::address()? == ADDRESS) == has_it).then_some(()));
    }
}

impl Drop for OwnCard {
    fn drop(&mut self) {
        let _ = start(&format!("/bin/rdma link delete {CARD}")).wait();
        let _ = start(&format!("/bin/ip link delete {INTERFACE}")).wait();
    }
}

fn by_name() -> CardChoice {
    CardChoice { name: Some(CARD.to_owned()), address: None }
}

fn by_address() -> CardChoice {
    CardChoice { name: None, address: Some(ADDRESS) }
}

/// An owner with a table, and a reader.
struct Nodes {
    cards: [VerbsCards; 2],
    table: Arc<Region>,
}

/// A connection through which the reader has read the table.
struct Reading {
    card: OpenCard,
    read: CardRead,
    _accepted: AcceptedCard,
}

impl Nodes {
    fn new(choice: &CardChoice) -> Self {
        let cards = [(); 2].map(|()| VerbsCards::open(choice.clone()).unwrap());
        Self { cards, table: Arc::new(Region::anonymous(1 << 16).unwrap()) }
    }

    /// Checks the cards as nodes do each second. Returns the card and address that both then use.
    fn check(&self) -> Option<(String, IpAddr)> {
        let [owner, reader] = self.cards.each_ref().map(|card| {
            card.register(&self.table).ok()?;
            card.name()
        });
        owner.filter(|owner| Some(owner) == reader.as_ref())
    }

    fn read(&self) -> Reading {
        let key = self.cards[0].register(&self.table).unwrap();
        let address = self.table.address();
        let read = CardRead { key, address, words: 2, into: 0, is_fenced: false };
        let (mut card, _accepted) = connect(&self.cards);
        assert_eq!(result(&mut card, &[read]), Ok(()));
        Reading { card, read, _accepted }
    }
}

#[test]
fn a_card_that_gets_its_address_late_uses_it() {
    let Some(card) = OwnCard::new() else { return };
    let nodes = Nodes::new(&by_name());
    assert!(nodes.check().unwrap().1.is_ipv6());
    card.set_address(true);
    assert_eq!(nodes.check(), Some((CARD.to_owned(), ADDRESS)));
    nodes.read();
}

#[test]
fn an_address_that_returns_between_two_checks_is_used_again() {
    let Some(card) = OwnCard::new() else { return };
    card.set_address(true);
    let nodes = Nodes::new(&by_name());
    // The connection holds the address's index, so the address returns at another one.
    let mut old = nodes.read();
    card.set_address(false);
    card.set_address(true);
    nodes.read();
    nodes.cards[0].revoke(&nodes.table);
    assert_eq!(Arc::strong_count(&nodes.table), 1, "no registration is left");
    assert_eq!(result(&mut old.card, &[old.read]), Err(CardFailure));
}

#[test]
fn a_node_stays_with_its_card_while_the_address_is_away() {
    let Some(card) = OwnCard::new() else { return };
    card.set_address(true);
    let nodes = Nodes::new(&by_address());
    card.set_address(false);
    assert_eq!(nodes.check().unwrap().0, CARD);
    card.set_address(true);
    assert_eq!(nodes.check(), Some((CARD.to_owned(), ADDRESS)));
    nodes.read();
}

#[test]
fn a_removed_card_is_released_and_used_again_once_it_is_back() {
    let Some(card) = OwnCard::new() else { return };
    card.set_address(true);
    let [named, unnamed] = [by_name(), by_address()].map(|choice| Nodes::new(&choice));
    let mut old = named.read();
    let mut removal = start(&format!("/bin/rdma link delete {CARD}"));
    wait(|| unnamed.check().filter(|(other, _)| other != CARD));
    assert_eq!(named.check(), None, "no other card replaces a named one");
    assert_eq!(result(&mut old.card, &[old.read]), Err(CardFailure));
    drop(old);
    // The kernel removes a card in software only after all programs have closed it.
    assert!(removal.wait().unwrap().success());
    card.add();
    for nodes in [named, unnamed] {
        wait(|| nodes.check().filter(|used| *used == (CARD.to_owned(), ADDRESS)));
        nodes.read();
    }
}
