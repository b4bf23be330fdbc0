//! The released paths of the built-in functions, which lie in `functions`.

pub use crate::functions::balancer::{hairpin, load_balancer, maglev};
pub use crate::functions::firewall::{self, tcp_state};
pub use crate::functions::nat::{mapping, mapping_life, nat_filter, nat44, nat64, pcp};
pub use crate::functions::{entry_rules, entry_words};
