//! What a function declares: its name, state, counters, drop reasons, and losses in failures.

use super::setup::{SettingsError, Setup};
use crate::term::Term;
use nearstate_store::flow::upkeep::Ending;
use nearstate_store::{Endpoint, Entry, Key, TenantId, Value, Write};

/// The description of a network function, and the way to build it.
#[derive(Clone, Copy, Debug)]
#[must_use]
#[non_exhaustive]
pub struct Definition {
    /// The name in `functions`. The function's table has this name with underscores for dashes.
    pub name: &'static str,
    /// What the function does, in one sentence.
    pub summary: &'static str,
    /// The kinds of its entries.
    pub states: &'static [State],
    /// What it counts.
    pub counters: &'static [Term],
    /// Why it drops packets.
    pub reasons: &'static [Term],
    /// What it loses in which failure.
    pub losses: &'static [Loss],
    /// The keys of its table that name files.
    pub files: &'static [&'static str],
    /// The function that this one is a part of. Chains do not list parts.
    pub whole: Option<&'static str>,
    pub(crate) phase: Phase,
    pub(crate) build: fn(&mut Setup<'_>) -> Result<(), SettingsError>,
}

/// The order of wrappers around the same stage. A later phase lies around earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    /// Decides in the place of a built-in function, or carries its decision out.
    Rules,
    /// Overrules the rules for expected connections, but not the limits.
    Helpers,
    Limits,
    Windows,
    /// Gets only what the firewall and its guards let pass.
    Inspection,
    /// Changes the flow that all stages inside see.
    Translation,
    /// Shortens the lifetimes that all stages inside request.
    Lifetimes,
    /// Gives the flow its slot before any stage reads an entry.
    Steering,
    /// Sees both the client and the backend of a packet.
    Observation,
    /// Functions of other programs, in the order of their registration.
    Any,
}

impl Definition {
    /// Defines a function. Nodes call `build` for each version of the settings, and to check one.
    pub const fn new(
        name: &'static str,
        summary: &'static str,
        build: fn(&mut Setup<'_>) -> Result<(), SettingsError>,
    ) -> Self {
        Self {
            name,
            summary,
            states: &[],
            counters: &[],
            reasons: &[],
            losses: &[],
            files: &[],
            whole: None,
            phase: Phase::Any,
            build,
        }
    }

    /// Declares the kinds of the function's entries.
    pub const fn states(self, states: &'static [State]) -> Self {
        Self { states, ..self }
    }

    /// Declares what the function counts.
    pub const fn counters(self, counters: &'static [Term]) -> Self {
        Self { counters, ..self }
    }

    /// Declares why the function drops packets.
    pub const fn reasons(self, reasons: &'static [Term]) -> Self {
        Self { reasons, ..self }
    }

    /// Declares what the function loses in which failure.
    pub const fn losses(self, losses: &'static [Loss]) -> Self {
        Self { losses, ..self }
    }

    /// Declares the keys of its table that name a file, or a list of files. Each key ends in
    /// `file`. The files reach all nodes and backups, and [`Setup::file`] returns their content.
    pub const fn files(self, files: &'static [&'static str]) -> Self {
        Self { files, ..self }
    }

    /// Makes this a part of another function. Every chain with that function builds the part.
    pub(crate) const fn part_of(self, whole: &'static str) -> Self {
        Self { whole: Some(whole), ..self }
    }

    /// Says where the function's wrappers lie among others.
    pub(crate) const fn in_phase(self, phase: Phase) -> Self {
        Self { phase, ..self }
    }

    /// Returns the key of the function's table below `chain`.
    #[must_use]
    pub fn section(&self) -> String {
        self.whole.unwrap_or(self.name).replace('-', "_")
    }
}

/// What a function loses in one kind of failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Loss {
    /// What fails.
    pub failure: &'static str,
    /// What is lost then.
    pub lost: &'static str,
}

impl Loss {
    /// Describes the loss of a node, or of any minority of a shard's replicas.
    #[must_use]
    pub const fn of_node(lost: &'static str) -> Self {
        Self { failure: "a node", lost }
    }

    /// Describes the loss of the majority of a flow shard.
    #[must_use]
    pub const fn of_majority(lost: &'static str) -> Self {
        Self { failure: "a shard's majority", lost }
    }

    /// Describes another failure.
    #[must_use]
    pub const fn new(failure: &'static str, lost: &'static str) -> Self {
        Self { failure, lost }
    }
}

/// How well an entry's content survives failures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum StateClass {
    /// A change is committed before its packet leaves.
    Hard,
    /// Changes are replicated within a stated time, and so much may be lost.
    Soft,
}

/// One kind of a function's entries.
#[derive(Clone, Copy, Debug)]
#[must_use]
#[non_exhaustive]
pub struct State {
    /// The first byte of the keys. Stored keys contain it, so it must never change.
    pub kind: u8,
    /// The name in traces and listings.
    pub name: &'static str,
    /// What an entry holds, in one sentence.
    pub meaning: &'static str,
    /// How well the content survives failures.
    pub class: StateClass,
    /// When an entry ends, for operators.
    pub lifetime: &'static str,
    pub(crate) describe: Option<fn(&Key, Option<&Value>) -> String>,
    pub(crate) subject: Option<fn(&Key) -> String>,
    pub(crate) end: fn(&Key, &Entry, &mut Ending),
}

impl State {
    /// Declares hard state. An entry is deleted when no packet has read it for its lifetime.
    pub const fn new(kind: u8, name: &'static str, meaning: &'static str) -> Self {
        let lifetime = "until no packet has used it for a time";
        Self {
            kind,
            name,
            meaning,
            class: StateClass::Hard,
            lifetime,
            describe: None,
            subject: None,
            end: delete,
        }
    }

    /// Declares that the content is soft state.
    pub const fn soft(self) -> Self {
        Self { class: StateClass::Soft, ..self }
    }

    /// Tells operators when an entry ends.
    pub const fn lifetime(self, lifetime: &'static str) -> Self {
        Self { lifetime, ..self }
    }

    /// Sets the text for an entry, or for its absence, in `explain`, `trace` and listings.
    pub const fn described_by(self, describe: fn(&Key, Option<&Value>) -> String) -> Self {
        Self { describe: Some(describe), ..self }
    }

    /// Sets the words for a key, if it holds more than addresses and ports.
    pub const fn named_by(self, subject: fn(&Key) -> String) -> Self {
        Self { subject: Some(subject), ..self }
    }

    /// Sets the timer's action: the writes in the entry's slot when its lifetime is over, or an
    /// operator ends it. They take effect once (P5), and must delete or replace the entry.
    pub const fn ended_by(self, end: fn(&Key, &Entry, &mut Ending)) -> Self {
        Self { end, ..self }
    }

    /// Returns a key of this kind. `explain` finds entries by the addresses in their endpoints.
    #[must_use]
    #[inline]
    pub const fn key(&self, tenant: TenantId, protocol: u8, a: Endpoint, b: Endpoint) -> Key {
        Key::new(self.kind, protocol, tenant, (a, b))
    }
}

pub(super) fn delete(key: &Key, _: &Entry, ending: &mut Ending) {
    ending.writes.push(Write::Delete(*key));
}
