//! Finds selectors of named pools that can never choose an address.

use super::{ALL_COMPARISONS_MAX, Cause, Cover, Family, Shape, covering};
use crate::config::chain::ChainConfig;
use crate::nf::rules::Selector;

/// Returns a warning for each selector without IPv4 flows that earlier ones leave to it.
pub(in crate::config) fn warnings(chain: &ChainConfig) -> Vec<String> {
    let mut warnings = Vec::new();
    let Some(nat) = chain.nat.as_ref().filter(|nat| !nat.pools.is_empty()) else { return warnings };
    let Ok(sets) = chain.sets() else { return warnings };
    let all = nat.pools.iter().flat_map(|pool| pool.selectors.iter().map(move |it| (pool, it)));
    let mut covers = Vec::new();
    let mut spent = 0;
    for (number, (pool, text)) in (1..).zip(all) {
        let selector = Selector::parse(text, &sets).ok().filter(|_| spent <= ALL_COMPARISONS_MAX);
        let Some(mut shape) = selector.and_then(|it| Shape::of_selector(&it, false)) else {
            continue;
        };
        shape.boxes.retain(|flows| flows.family == Family::V4);
        if shape.boxes.iter().all(|flows| covering(*flows, &covers, &mut spent).is_some()) {
            let why = match shape.boxes.is_empty() {
                true => "this NAT translates only IPv4",
                false => "earlier selectors take its flows first",
            };
            warnings.push(format!("pool {:?}: '{text}' can never match: {why}", pool.name));
        } else if shape.is_exact {
            let cause = Cause::Rule(number);
            covers.extend(shape.boxes.into_iter().map(|flows| Cover { flows, cause }));
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use crate::config::{test_node, warnings::of_chain};

    #[test]
    fn only_a_selector_without_flows_of_its_own_gets_a_warning() {
        for (second, why) in [
            ("out any from 10.0.0.0/22", None),
            ("out tcp port 25", None),
            ("out tcp from 10.0.0.0/23", Some("take its flows first")),
            ("out any to 2001:db8::/32", Some("only IPv4")),
        ] {
            let config = test_node::config(&format!(
                "[chain]\nfunctions = ['nat']\n[chain.nat]\naddresses = ['198.51.100.1']\n\
                 mapping = 'address-and-port-dependent'\n\
                 [[chain.nat.pool]]\nname = 'a'\naddresses = ['198.51.100.2']\n\
                 match = ['out any from 10.0.0.0/24', 'out any from 10.0.1.0/24']\n\
                 [[chain.nat.pool]]\nname = 'b'\naddresses = ['198.51.100.3']\nmatch = ['{second}']"
            ));
            let said = of_chain(&config.chain);
            assert_eq!(said.len(), usize::from(why.is_some()), "{second}: {said:?}");
            assert!(why.is_none_or(|why| said[0].ends_with(why)), "{said:?}");
        }
    }
}
