//! Compares the index with a model that examines each element of each rule.

use crate::nf::rules::index::Index;
use crate::nf::rules::{IPV4, Point, RuleSet, SetBuilder, Sets};
use core::cell::Cell;
use core::net::Ipv4Addr;
use nearstate_placement::Side;
use nearstate_store::Address;
use proptest::collection::vec;
use proptest::prelude::*;

/// Addresses below, among and above those of IPv4.
const BASES: [u128; 3] = [0, IPV4.first, u128::MAX - 1023];

/// The ranges of one list, as first and last number.
#[derive(Clone, Debug)]
struct List {
    ranges: Vec<[u128; 2]>,
    is_negated: bool,
}

fn list(bases: &'static [u128]) -> impl Strategy<Value = List> {
    let width = prop_oneof![8 => 0..4_u128, 1 => 0..512_u128];
    let range = (prop::sample::select(bases), 0..512_u128, width)
        .prop_map(|(base, first, width)| [base + first, base + first + width]);
    let ranges = prop_oneof![9 => vec(range.clone(), 1..3), 1 => vec(range, 0..40)];
    (ranges, prop::bool::weighted(0.15))
        .prop_map(|(ranges, is_negated)| List { ranges, is_negated })
}

impl List {
    fn holds(&self, number: u128) -> bool {
        self.ranges.iter().any(|[first, last]| (*first..=*last).contains(&number))
            != self.is_negated
    }

    fn text(&self, show: fn(u128) -> String, name: &str, sets: &mut Sets) -> String {
        let all: Vec<String> = self.ranges.iter().map(|ends| ends.map(show).join("-")).collect();
        let mut set = SetBuilder::default();
        set.include(&all.join(" ")).unwrap();
        sets.insert(name, set.finish()).unwrap();
        let list = if (1..3).contains(&all.len()) { all.join(",") } else { format!("@{name}") };
        if self.is_negated { format!("not {list}") } else { list }
    }
}

fn point([source, destination, port]: [u128; 3]) -> Point {
    Point { side: Side::Outside, numbers: [6, source, destination, 1, port] }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    #[test]
    fn the_index_finds_the_rule_that_the_model_finds(
        model in vec([list(&BASES), list(&BASES), list(&[1])], 1..200),
    ) {
        let mut sets = Sets::default();
        let address = |bits: u128| Address::from_octets(bits.to_be_bytes()).ip().to_string();
        let texts = model.iter().enumerate().map(|(at, [from, to, ports])| {
            let from = from.text(address, &format!("f{at}"), &mut sets);
            let to = to.text(address, &format!("t{at}"), &mut sets);
            let ports = ports.text(|port| port.to_string(), &format!("p{at}"), &mut sets);
            format!("deny in tcp from {from} to {to} port {ports}")
        });
        let rules = RuleSet::parse_with(&texts.collect::<Vec<_>>(), &sets).unwrap();
        for (lists, choice) in model.iter().flat_map(|it| (0..64).map(move |choice| (it, choice))) {
            let numbers = [0, 1, 2].map(|at| {
                let [first, last] = lists[at].ranges.first().copied().unwrap_or([1, 1]);
                [first.saturating_sub(1), first, last, last + 1][(choice >> (2 * at)) & 3_usize]
            });
            let matches = |lists: &[List; 3]| (0..3).all(|at| lists[at].holds(numbers[at]));
            prop_assert_eq!(rules.position(&point(numbers)), model.iter().position(matches));
        }
    }
}

#[test]
fn a_search_examines_few_of_ten_thousand_rules() {
    fn host(number: u32) -> Ipv4Addr {
        Ipv4Addr::from_bits(number)
    }
    let shapes: [fn(u32) -> String; 3] = [
        |at| format!("from {} to {}", host(at / 100), host(at % 100)),
        |at| format!("from {}-{} to any port {}", host(at), host(at + 3000), 1 + at % 5000),
        |at| match at % 3 {
            0 => format!("from {}", host(at)),
            1 => format!("to {} port 80,443", host(at)),
            _ => format!("from not 0.0.0.7 to any port {at}"),
        },
    ];
    for shape in shapes {
        let texts: Vec<_> = (0..10_000).map(|at| format!("deny in tcp {}", shape(at))).collect();
        let rules = RuleSet::parse(&texts).unwrap();
        let index = Index::new(&rules.all().iter().map(|it| &it.selector).collect::<Vec<_>>());
        for at in 0..10_000 {
            let examined = Cell::new(0);
            let _ = index.first(&point([IPV4.first + at, IPV4.first + at * 7 % 100, at]), |_| {
                examined.set(examined.get() + 1);
                false
            });
            assert!(examined.get() <= 8, "{examined:?} for {}", texts[0]);
        }
    }
}
