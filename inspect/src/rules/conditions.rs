//! `flowint`, `xbits` and `bypass`: what a rule tests beside its packet, and what it changes.

use super::draft::Draft;
use super::problem::{Parsed, Problem};
use super::rule::{Flowbit, Operator};
use super::values::{first_word, number, parts};
use crate::alert::Target;
use crate::byte_set::ByteSet;
use std::sync::Arc;

/// The lifetime of an xbit without `expire`, as in Suricata.
const XBIT_S: u32 = 30;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Amount {
    Fixed(u32),
    /// That of another flowint, or 0.
    Of(Flowbit),
}

/// A bit of one host, or of both hosts together.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Xbit {
    pub(crate) name: Flowbit,
    pub(crate) host: Option<Target>,
}

#[derive(Clone, Debug)]
pub(crate) enum Fact {
    HasFlowint(Flowbit),
    /// A flowint that is not set fails this, also if negated.
    Flowint(Flowbit, Operator, Amount),
    Xbit(Xbit),
    Address(Target, Arc<ByteSet>),
}

#[derive(Clone, Debug)]
pub(crate) struct Condition {
    pub(crate) fact: Fact,
    pub(crate) is_negated: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Effect {
    Assign(Flowbit, Amount),
    Add(Flowbit, Amount),
    Subtract(Flowbit, Amount),
    /// Without a value the bit toggles.
    Xbit {
        bit: Xbit,
        value: Option<bool>,
        seconds: u32,
    },
    Bypass,
}

pub(super) fn flowint(draft: &mut Draft<'_>, value: &str) -> Parsed<()> {
    let (name, command, amount) = match Vec::from_iter(parts(value))[..] {
        [name, command @ ("isset" | "notset" | "isnotset")] if !name.is_empty() => {
            draft.demand(Fact::HasFlowint(Flowbit::named(name)), command != "isset");
            return Ok(());
        }
        [name, command, amount] if !name.is_empty() => (Flowbit::named(name), command, amount),
        _ => return Err(Problem::expected("a name, an operator and a value", value)),
    };
    let amount = match amount.starts_with(char::is_alphabetic) {
        true => Amount::Of(Flowbit::named(amount)),
        false => Amount::Fixed(number(amount)?),
    };
    let compare = |operator| Fact::Flowint(name, operator, amount);
    match command {
        "=" => draft.effects.push(Effect::Assign(name, amount)),
        "+" => draft.effects.push(Effect::Add(name, amount)),
        "-" => draft.effects.push(Effect::Subtract(name, amount)),
        "==" | "!=" => draft.demand(compare(Operator::Equal), command == "!="),
        "<" | ">=" => draft.demand(compare(Operator::Less), command == ">="),
        ">" | "<=" => draft.demand(compare(Operator::Greater), command == "<="),
        _ => return Err(Problem::expected("=, +, - or a comparison", command)),
    }
    Ok(())
}

pub(super) fn xbits(draft: &mut Draft<'_>, value: &str) -> Parsed<()> {
    let mut all = parts(value);
    let [command, name] = [(); 2].map(|()| all.next().unwrap_or_default());
    let mut host = None;
    let mut seconds = XBIT_S;
    for part in all {
        match first_word(part) {
            ("track", "ip_src") => host = Some(Some(Target::Source)),
            ("track", "ip_dst") => host = Some(Some(Target::Destination)),
            ("track", "ip_pair") => host = Some(None),
            ("expire", digits) if digits != "0" => seconds = number(digits)?,
            _ => return Err(Problem::expected("track ip_src, ip_dst or ip_pair, or expire", part)),
        }
    }
    let bit =
        host.filter(|_| !name.is_empty()).map(|host| Xbit { name: Flowbit::named(name), host });
    let bit = bit.ok_or_else(|| Problem::syntax("an xbit needs a name and `track`"));
    match command {
        "noalert" => draft.is_silent = true,
        "isset" | "isnotset" => draft.demand(Fact::Xbit(bit?), command != "isset"),
        "set" | "unset" | "toggle" => {
            let value = (command != "toggle").then_some(command == "set");
            draft.effects.push(Effect::Xbit { bit: bit?, value, seconds });
        }
        _ => return Err(Problem::expected("set, unset, toggle, isset or isnotset", command)),
    }
    Ok(())
}
