//! The paths by which programs name the built-in functions. Their code lies in `functions`.

pub use crate::functions::balancer::{hairpin, load_balancer, maglev};
pub use crate::functions::firewall::{self, tcp_state};
pub use crate::functions::nat::{mapping, mapping_life, nat_filter, nat44, nat64, pcp};
pub use crate::functions::{entry_rules, entry_words};
