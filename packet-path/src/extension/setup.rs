//! Builds the functions of a chain from their settings, and gives them their places.

use super::definition::{Definition, Phase};
use super::function::PacketFunction;
use super::halt::Reason;
use super::program::{Added, FUNCTIONS_MAX, Program, Stage};
use super::registry::definitions;
use crate::chain::{Chain, Function};
use crate::config::chain::{ChainConfig, ChainConfigError};
use crate::config::files::{FileContent, SettingsFile};
use crate::config::text;
use crate::function_counts::{Counter, CounterName, short_label};
use crate::term::Term;
use crate::verdict::DropReason;
use serde::de::DeserializeOwned;
use std::sync::Arc;
use thiserror::Error;

/// The name by which a function wraps all others.
const CHAIN: &str = "chain";
/// The place around those wrappers. No function has such a name.
const EDGE: &str = "edge of the chain";
/// The stage for clients inside a balancer. It follows all listed functions.
const HAIRPIN: &str = "hairpin";

/// Why a function cannot have its settings.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{message}")]
pub struct SettingsError {
    key: String,
    message: String,
}

impl SettingsError {
    /// Creates an error about a key of the function's table, such as `limit.0.rate`, or `""` for
    /// all of it. The message says what is wrong, and what to do.
    #[must_use]
    pub fn new(key: impl Into<String>, message: impl Into<String>) -> Self {
        Self { key: key.into(), message: message.into() }
    }
}

/// What a function builds itself from, for one version of the settings.
#[derive(Debug)]
pub struct Setup<'a> {
    config: &'a ChainConfig,
    built: &'a Chain,
    definition: &'static Definition,
    parts: &'a mut Parts,
}

#[derive(Debug, Default)]
struct Parts {
    functions: Vec<Added>,
    /// The place and the phase of each of these functions.
    places: Vec<Place>,
    phases: Vec<Phase>,
    counters: Vec<Arc<CounterName>>,
    skipped_verdicts: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Place {
    At(&'static str),
    Around(&'static str),
}

impl Definition {
    /// Reads this function's table as [`Setup::settings`] does, for other functions and tools.
    ///
    /// # Errors
    /// Names the key that does not fit the type.
    pub fn settings_in<T: DeserializeOwned>(
        &self,
        chain: &ChainConfig,
    ) -> Result<T, SettingsError> {
        let table = chain.extensions.table(&self.section()).cloned().unwrap_or_default();
        text::read_table(table).map_err(|wrong| SettingsError::new(wrong.key, wrong.message))
    }
}

impl<'a> Setup<'a> {
    /// Reads the function's table. A missing table counts as empty. Dashes in keys become
    /// underscores.
    ///
    /// # Errors
    /// Names the key that does not fit the type.
    pub fn settings<T: DeserializeOwned>(&self) -> Result<T, SettingsError> {
        self.definition.settings_in(self.config)
    }

    /// Returns the content of a file that the table names at a key of [`Definition::files`].
    ///
    /// [`crate::config::files::raw_byte`] finds the bytes that were not UTF-8. The text is empty in
    /// chains that never see packets, such as those of steerers. The function must accept that.
    ///
    /// # Errors
    /// If this process lacks the content.
    pub fn file(&self, file: &SettingsFile) -> Result<&'a FileContent, SettingsError> {
        self.config.content_of(file).map_err(|message| SettingsError::new("", message))
    }

    /// Returns the settings of the whole chain.
    #[must_use]
    pub const fn chain(&self) -> &'a ChainConfig {
        self.config
    }

    /// Returns the chain with its built-in functions.
    #[must_use]
    pub const fn built(&self) -> &'a Chain {
        self.built
    }

    /// Returns a counter. `label` tells several of one term apart, and may be empty. A label of
    /// more than 128 bytes is shortened.
    ///
    /// # Panics
    /// If the definition does not declare the term.
    pub fn counter(&mut self, term: &Term, label: &str) -> Counter {
        assert!(self.definition.counters.contains(term), "declare the counter {}", term.name);
        self.new_counter(*term, label, false)
    }

    /// Returns a reason to drop packets.
    ///
    /// # Panics
    /// If the definition does not declare the term.
    pub fn reason(&mut self, term: &Term) -> Reason {
        self.labelled_reason(term, "")
    }

    /// Returns a reason with a counter of its own for this label.
    ///
    /// # Panics
    /// If the definition does not declare the term.
    pub fn labelled_reason(&mut self, term: &Term, label: &str) -> Reason {
        assert!(self.definition.reasons.contains(term), "declare the reason {}", term.name);
        Reason { class: DropReason::RuleDenied, counter: self.new_counter(*term, label, true) }
    }

    /// Returns the counter of a reason that an earlier function has made.
    pub(crate) fn earlier_reason(&self, term: &Term, label: &str) -> Option<Counter> {
        let label = short_label(label);
        let at = self.parts.counters.iter().position(|it| it.term == *term && it.label == label);
        at.map(|at| Counter(at as u32))
    }

    fn new_counter(&mut self, term: Term, label: &str, is_reason: bool) -> Counter {
        let label = short_label(label);
        let name = CounterName { function: self.listed(), is_reason, term, label };
        self.parts.counters.push(Arc::new(name));
        Counter(self.parts.counters.len() as u32 - 1)
    }

    /// Returns the setup of a shipped function that this one builds on, for its table and terms.
    pub(crate) const fn borrowing(&mut self, definition: &'static Definition) -> Setup<'_> {
        Setup { config: self.config, built: self.built, definition, parts: self.parts }
    }

    fn listed(&self) -> &'static str {
        self.definition.whole.unwrap_or(self.definition.name)
    }

    /// Puts a function at the place of its name in `functions`.
    pub fn add(&mut self, function: impl PacketFunction) {
        self.place(Place::At(self.listed()), Box::new(function));
    }

    /// Does [`Setup::add`] for a function with tickets as its notes. If a flow has one ticket and
    /// no other watcher, the pipe pays by [`super::ticket::Ticket::pay`] and omits the call.
    pub(crate) fn add_with_tickets(&mut self, function: impl PacketFunction) {
        self.add(function);
        self.parts.functions.last_mut().expect("it was just added").has_tickets = true;
    }

    /// Puts a function around the listed one with this name, or around the whole `"chain"`. It
    /// runs that by [`super::Call::inner`]. It never runs if the chain lacks the name.
    pub fn wrap(&mut self, name: &'static str, function: impl PacketFunction) {
        self.place(Place::Around(name), Box::new(function));
    }

    pub(crate) const fn note_skipped_verdicts(&mut self, rules: usize) {
        self.parts.skipped_verdicts += rules;
    }

    /// Puts a part around the function that it belongs to.
    pub(crate) fn wrap_whole(&mut self, function: impl PacketFunction) {
        self.wrap(self.listed(), function);
    }

    /// Puts a function around the chain and its wrappers, also those of other programs.
    pub(crate) fn wrap_all(&mut self, function: impl PacketFunction) {
        self.place(Place::Around(EDGE), Box::new(function));
    }

    fn place(&mut self, place: Place, function: Box<dyn PacketFunction>) {
        let Parts { functions, places, phases, .. } = self.parts;
        let from = functions.last().map_or(0, |last| last.words.end);
        let words = from..from + function.memory_words();
        functions.push(Added { name: self.definition.name, function, words, has_tickets: false });
        places.push(place);
        phases.push(self.definition.phase);
    }
}

impl Program {
    /// Builds the functions of a chain. Returns `None` if the built-in ones do all the work.
    ///
    /// Functions are built in the order of the registry. Their phases order the wrappers.
    pub(crate) fn build(
        config: &ChainConfig,
        built: &Chain,
    ) -> Result<Option<Self>, ChainConfigError> {
        config.extensions.check()?;
        let names = config.function_names();
        let mut parts = Parts::default();
        for definition in definitions().filter(|it| names.contains(&it.whole.unwrap_or(it.name))) {
            let mut setup = Setup { config, built, definition, parts: &mut parts };
            (definition.build)(&mut setup).map_err(|SettingsError { key, message }| {
                let dot = if key.is_empty() { "" } else { "." };
                let key = format!("{}{dot}{key}", definition.section());
                ChainConfigError::Function { key, message }
            })?;
        }
        match parts.functions.len() {
            0 => return Ok(None),
            1..=FUNCTIONS_MAX => {}
            count => return Err(ChainConfigError::Stages(count)),
        }
        let stages = names.into_iter().chain([HAIRPIN]).filter_map(|name| parts.stage(name, built));
        let root = parts.wrapped(EDGE, parts.wrapped(CHAIN, row(stages.collect())));
        let Parts { functions, counters, skipped_verdicts, .. } = parts;
        let seeing = (0..).zip(&functions).filter(|(_, it)| it.function.sees_later_fragments());
        let seeing: Vec<_> =
            seeing.map(|(number, _)| Stage::Added { number, inner: None }).collect();
        let for_fragments = (!seeing.is_empty()).then(|| row(seeing));
        Ok(Some(Self { root, for_fragments, functions, counters, skipped_verdicts }))
    }

    /// Returns the number of steps in a trace.
    pub(crate) fn steps(&self) -> usize {
        fn count(stage: &Stage) -> usize {
            match stage {
                Stage::Row(stages) => stages.iter().map(count).sum(),
                Stage::Added { inner: Some(inner), .. } => count(inner),
                Stage::Added { .. } | Stage::BuiltIn(_) => 1,
            }
        }
        count(&self.root)
    }
}

impl Chain {
    /// Whether packets pass the function or the part with this name.
    #[doc(hidden)]
    pub fn runs(&self, name: &str) -> bool {
        let added = self.program().into_iter().flat_map(|it| &it.functions).map(|it| it.name);
        self.built_in().iter().map(listed_as).chain(added).any(|running| running == name)
    }
}

impl Parts {
    /// Returns the stage for a name in `functions`, if it has any work.
    fn stage(&self, name: &'static str, built: &Chain) -> Option<Stage> {
        let built_in = built.built_in().iter().enumerate().filter(|(_, it)| listed_as(it) == name);
        let added = self.at(Place::At(name)).map(|number| Stage::Added { number, inner: None });
        let stages: Vec<_> = built_in.map(|(at, _)| Stage::BuiltIn(at)).chain(added).collect();
        (!stages.is_empty()).then(|| self.wrapped(name, row(stages)))
    }

    fn wrapped(&self, name: &'static str, stage: Stage) -> Stage {
        let wrap = |inner, number| Stage::Added { number, inner: Some(Box::new(inner)) };
        let mut wrappers: Vec<u8> = self.at(Place::Around(name)).collect();
        wrappers.sort_by_key(|number| self.phases[usize::from(*number)]);
        wrappers.into_iter().fold(stage, wrap)
    }

    fn at(&self, place: Place) -> impl Iterator<Item = u8> + '_ {
        (0..).zip(&self.places).filter(move |(_, it)| **it == place).map(|(number, _)| number)
    }
}

fn row(stages: Vec<Stage>) -> Stage {
    <[Stage; 1]>::try_from(stages).map_or_else(Stage::Row, |[only]| only)
}

const fn listed_as(function: &Function) -> &'static str {
    match function {
        Function::Firewall(_) => "firewall",
        Function::NatFilter(_) | Function::Nat44(_) => "nat",
        Function::Nat64Filter(_) | Function::Nat64(_) => "nat64",
        Function::LoadBalancer(_) => "load-balancer",
        Function::Hairpin(_) => HAIRPIN,
    }
}
