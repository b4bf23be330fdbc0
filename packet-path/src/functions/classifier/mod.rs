//! The classifier: gives names to classes of traffic, for the rate limiter and the meter.
//!
//! It has no state. Packets from outside pass the chain backwards, so no function comes first in
//! both directions. Each function therefore asks `Classes` itself, on the parsed packet.
//!
//! **Invariant:** A packet and its answer have the same class. Test:
//! `classes_equal_those_of_a_model_in_both_directions`.

mod name;
mod scope;
#[cfg(test)]
pub(super) mod tests;

use crate::config::chain::ChainConfig;
use crate::extension::{Call, Definition, Halt, Loss, PacketFunction, SettingsError, Setup};
use crate::nf::rules::Selector;
pub(super) use name::Name;
use nearstate_placement::{FlowTuple, Side};
pub use scope::{Per, Scope, direction_of};
use serde::Deserialize;

/// Most classes, besides the one for all other traffic.
const CLASSES_MAX: usize = 64;
/// Most selectors of all classes. A packet outside the flow cache may meet each one twice.
const SELECTORS_MAX: usize = 256;
/// The class of the packets that no selector matches.
const OTHER: Name = Name::of("other");
/// The only class of a chain without a classifier.
const ALL: Name = Name::of("all");

pub(super) static CLASSIFIER: Definition =
    Definition::new("classifier", "Names classes of traffic for other functions.", build)
        .losses(&[Loss::new("any", "nothing, because it has no state")]);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Settings {
    #[serde(default)]
    class: Vec<ClassSettings>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ClassSettings {
    name: String,
    #[serde(rename = "match")]
    selectors: Vec<String>,
}

/// The index of a class in [`Classes::names`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Class(pub(super) usize);

/// The classes of a chain.
#[derive(Debug)]
pub(super) struct Classes {
    /// The last class has all remaining traffic.
    pub(super) names: Vec<Name>,
    selectors: Vec<(Selector, Class)>,
}

fn build(setup: &mut Setup<'_>) -> Result<(), SettingsError> {
    let classes = Classes::read(setup.chain())?;
    if classes.selectors.is_empty() {
        let message = "there is no class: add [[chain.classifier.class]] with `name` and `match`";
        return Err(SettingsError::new("", message));
    }
    setup.add(classes);
    Ok(())
}

impl Classes {
    /// Returns the classes for the function with this name, which must see the same addresses.
    pub(super) fn for_function(chain: &ChainConfig, user: &str) -> Result<Self, SettingsError> {
        let names = chain.function_names();
        let place = |name: &str| names.iter().position(|listed| *listed == name);
        let ends = place(CLASSIFIER.name).zip(place(user));
        let between = ends.map_or(&[][..], |(a, b)| &names[a.min(b)..a.max(b)]);
        let translates = |name: &&&str| matches!(**name, "nat" | "nat64" | "load-balancer");
        let Some(translator) = between.iter().find(translates) else { return Self::read(chain) };
        let message = format!(
            "{translator} changes the addresses between classifier and {user}: list both on one \
             side of it in `functions`"
        );
        Err(SettingsError::new("", message))
    }

    /// Returns the names without reading any selector.
    pub(super) fn names_in(chain: &ChainConfig) -> Result<Vec<Name>, SettingsError> {
        let Settings { class: classes } = CLASSIFIER.settings_in(chain)?;
        let selectors: usize = classes.iter().map(|class| class.selectors.len()).sum();
        if classes.len() > CLASSES_MAX || selectors > SELECTORS_MAX {
            let message = format!(
                "at most {CLASSES_MAX} classes with {SELECTORS_MAX} selectors in all are \
                 possible: put addresses and ports into lists or sets"
            );
            return Err(SettingsError::new("class", message));
        }
        let mut taken = vec![OTHER, ALL];
        for (at, class) in classes.iter().enumerate() {
            let name = Name::unique(&class.name, taken.iter().copied());
            taken.push(name.map_err(|why| SettingsError::new(format!("class.{at}.name"), why))?);
        }
        let rest = if classes.is_empty() { ALL } else { OTHER };
        Ok(taken.into_iter().skip(2).chain([rest]).collect())
    }

    fn read(chain: &ChainConfig) -> Result<Self, SettingsError> {
        let names = Self::names_in(chain)?;
        let Settings { class: classes } = CLASSIFIER.settings_in(chain)?;
        let sets = chain.sets().map_err(|error| SettingsError::new("", error.to_string()))?;
        let mut selectors = Vec::new();
        for (at, class) in classes.iter().enumerate() {
            let key = format!("class.{at}.match");
            if class.selectors.is_empty() {
                return Err(SettingsError::new(key, "give a selector, such as `out tcp port 443`"));
            }
            for (line, text) in class.selectors.iter().enumerate() {
                let selector = Selector::parse(text, &sets)
                    .map_err(|why| SettingsError::new(format!("{key}.{line}"), why.to_string()))?;
                selectors.push((selector, Class(at)));
            }
        }
        Ok(Self { names, selectors })
    }

    /// Finds the class that an operator names.
    pub(super) fn find(&self, text: &str) -> Result<Class, String> {
        let name = text.parse().ok();
        let found = self.names.iter().position(|known| Some(*known) == name);
        found.map(Class).ok_or_else(|| {
            let known: Vec<_> = self.names.iter().map(Name::to_string).collect();
            let known = known.join(", ");
            format!("there is no class {text:?}: define it in a classifier, or use one of: {known}")
        })
    }

    /// Returns the first class that matches a packet or its answer.
    pub(super) fn of(&self, side: Side, tuple: &FlowTuple) -> Class {
        let answer = tuple.reversed();
        let found = self.selectors.iter().find(|(selector, _)| {
            selector.matches(side, tuple) || selector.matches(side.opposite(), &answer)
        });
        found.map_or(Class(self.names.len() - 1), |(_, class)| *class)
    }
}

impl PacketFunction for Classes {
    fn process(&self, call: &mut Call<'_>) -> Result<(), Halt> {
        let side = call.side();
        let tuple = call.tuple();
        call.remark(|| format!("class {}", self.names[self.of(side, &tuple).0]));
        Ok(())
    }
}
