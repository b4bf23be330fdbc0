//! Describes the network functions of this program. Pure: it needs no cluster.

use nearstate_nf_node::extension::{Definition, Loss, State, StateClass, Term, definitions};
use serde::Serialize;
use thiserror::Error;
use utoipa::ToSchema;

/// The functions that a chain can list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct FunctionList {
    /// The functions, the shipped ones first.
    pub functions: Vec<FunctionReport>,
}

/// What a function declares, together with its parts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct FunctionReport {
    /// The name in `functions`.
    pub name: &'static str,
    /// What the function does.
    pub summary: &'static str,
    /// The table of its settings.
    pub table: String,
    /// Its parts, which run only if the settings use them.
    pub parts: Vec<FunctionTerm>,
    /// The kinds of its entries.
    pub states: Vec<FunctionState>,
    /// What it counts.
    pub counters: Vec<FunctionTerm>,
    /// Why it drops packets.
    pub reasons: Vec<FunctionTerm>,
    /// What it loses in which failure.
    pub losses: Vec<FunctionLoss>,
}

/// A part, a counter or a drop reason of a function.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct FunctionTerm {
    /// The stable name.
    pub name: &'static str,
    /// The meaning, in one sentence.
    pub meaning: &'static str,
}

/// One kind of a function's entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct FunctionState {
    /// The name in traces and listings.
    pub name: &'static str,
    /// The first byte of the keys.
    pub kind: u8,
    /// What an entry holds.
    pub meaning: &'static str,
    /// `hard` if a change is committed before its packet leaves, `soft` if it is replicated later.
    pub class: &'static str,
    /// When the timer of an entry ends it.
    pub lifetime: &'static str,
}

/// What a function loses in one kind of failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct FunctionLoss {
    /// What fails.
    pub failure: &'static str,
    /// The part that loses something, if it is not the function itself.
    pub part: Option<&'static str>,
    /// What is lost then.
    pub lost: &'static str,
}

/// This program has no function of a name.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error(
    "this program has no function {0:?}, only {known}; if another program adds it, ask that one",
    known = listable().map(|definition| definition.name).collect::<Vec<_>>().join(", ")
)]
pub struct UnknownFunction(String);

fn listable() -> impl Iterator<Item = &'static Definition> {
    definitions().filter(|definition| definition.whole.is_none())
}

/// Returns a function and its parts.
pub(crate) fn family(name: &str) -> impl Iterator<Item = &'static Definition> {
    definitions().filter(move |it| it.whole.unwrap_or(it.name) == name)
}

impl FunctionList {
    /// Lists the functions of this program.
    #[must_use]
    pub fn of_program() -> Self {
        Self { functions: listable().map(FunctionReport::new).collect() }
    }
}

impl FunctionReport {
    /// Finds a function by its name, or by that of its table or a part, in any letter case.
    ///
    /// # Errors
    /// If this program has no such function.
    pub fn named(text: &str) -> Result<Self, UnknownFunction> {
        let name = text.to_ascii_lowercase().replace('_', "-");
        let found = listable().find(|whole| family(whole.name).any(|it| it.name == name));
        found.map(Self::new).ok_or_else(|| UnknownFunction(text.to_owned()))
    }

    fn new(whole: &Definition) -> Self {
        let all = || family(whole.name);
        let term = |&Term { name, meaning, .. }| FunctionTerm { name, meaning };
        let parts = all().filter(|it| it.whole.is_some());
        let losses = all().flat_map(|it| {
            let part = it.whole.map(|_| it.name);
            it.losses.iter().map(move |&Loss { failure, lost, .. }| FunctionLoss {
                failure,
                part,
                lost,
            })
        });
        let mut losses: Vec<_> = losses.collect();
        losses.sort_by_key(|loss| loss.failure);
        Self {
            name: whole.name,
            summary: whole.summary,
            table: format!("chain.{}", whole.section()),
            parts: parts.map(|it| FunctionTerm { name: it.name, meaning: it.summary }).collect(),
            states: all().flat_map(|it| it.states).map(FunctionState::new).collect(),
            counters: all().flat_map(|it| it.counters).map(term).collect(),
            reasons: all().flat_map(|it| it.reasons).map(term).collect(),
            losses,
        }
    }
}

impl FunctionState {
    fn new(&State { name, kind, meaning, class, lifetime, .. }: &State) -> Self {
        let class = if class == StateClass::Hard { "hard" } else { "soft" };
        Self { name, kind, meaning, class, lifetime }
    }
}
