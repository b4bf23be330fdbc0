//! Lists of which the first match decides, and their combination.

use super::program::{Action, Origin};
use super::region::{Budget, Field, Region};
use super::site::Site;
use crate::ImportError;
use std::rc::Rc;

/// So many rules in a row that differ in one field become one rule with a set.
const RUN_MIN: usize = 32;
/// The search for hidden decisions gives up at so many pieces, and so many earlier decisions.
const PIECES_MAX: usize = 64;
const EARLIER_MAX: usize = 1024;

#[derive(Clone, Debug)]
pub(super) struct Decision {
    pub(super) region: Region,
    pub(super) action: Action,
    pub(super) logs: bool,
    /// `None` where no rule has matched.
    pub(super) origin: Option<Rc<Origin>>,
    /// Whether the original lets the first packet pass, and denies later ones.
    pub(super) is_late: bool,
}

impl Decision {
    pub(super) fn new(region: Region, action: Action, origin: &Rc<Origin>) -> Self {
        Self { region, action, logs: false, origin: Some(origin.clone()), is_late: false }
    }

    pub(super) fn accept_all() -> Self {
        Self {
            region: Region::all(),
            action: Action::Accept,
            logs: false,
            origin: None,
            is_late: false,
        }
    }

    pub(super) fn accepts(&self) -> bool {
        self.action == Action::Accept
    }

    pub(super) fn at(&self, region: Region) -> Self {
        Self { region, ..self.clone() }
    }
}

/// Joins long runs of rules, such as the lines of a block list.
pub(super) fn merge_runs(mut list: Vec<Decision>) -> Vec<Decision> {
    for field in [Field::Source, Field::Destination, Field::Port] {
        let is_alike = |a: &Decision, b: &Decision| {
            (a.action, a.logs) == (b.action, b.logs)
                && a.origin.as_ref().map(|it| &it.comments).is_some_and(|own| {
                    b.origin
                        .as_ref()
                        .is_some_and(|it| it.comments.is_empty() || it.comments == *own)
                })
                && a.region.clone().with(field, b.region[field].clone()) == b.region
        };
        let mut merged = Vec::new();
        for run in list.chunk_by(is_alike) {
            if run.len() < RUN_MIN {
                merged.extend_from_slice(run);
            } else {
                let values = run.iter().flat_map(|it| it.region[field].spans()).copied().collect();
                merged.push(run[0].at(run[0].region.clone().with(field, values)));
            }
        }
        list = merged;
    }
    list
}

/// Returns the decisions of a list on some flows.
pub(super) fn narrowed(
    list: &[Decision],
    flows: &Region,
    budget: &Budget,
) -> Result<Vec<Decision>, ImportError> {
    let mut all = Vec::new();
    for decision in list {
        let Some(both) = budget.and(&decision.region, flows)? else { continue };
        all.push(decision.at(both));
        if decision.region.covers(flows) {
            break;
        }
    }
    Ok(all)
}

/// Returns the list of two chains in a row: the second decides on what the first accepts.
pub(super) fn chained(
    first: Vec<Decision>,
    second: &[Decision],
    budget: &Budget,
) -> Result<Vec<Decision>, ImportError> {
    let mut all = Vec::new();
    for outer in first {
        if !outer.accepts() {
            all.push(outer);
            continue;
        }
        let inner = narrowed(second, &outer.region, budget)?;
        let keeps_name = |it: &Decision| it.accepts() && outer.origin.is_some();
        all.extend(
            inner.into_iter().map(|it| if keeps_name(&it) { outer.at(it.region) } else { it }),
        );
    }
    Ok(all)
}

/// Combines and shortens lists of filters.
#[derive(Clone, Copy)]
pub(super) struct Combiner<'a> {
    pub(super) site: &'a Site,
    pub(super) budget: &'a Budget,
}

impl Combiner<'_> {
    /// Whether earlier decisions surely take all forwarded flows of a region.
    pub(super) fn is_hidden<'a>(
        self,
        region: &Region,
        earlier: impl Iterator<Item = &'a Decision> + Clone,
    ) -> Result<bool, ImportError> {
        let earlier = earlier.take(EARLIER_MAX);
        self.budget.spend(earlier.size_hint().0)?;
        if !self.site.forwards(region) || earlier.clone().any(|it| it.region.covers(region)) {
            return Ok(true);
        }
        let mut left = vec![region.clone()];
        for decision in earlier.filter(|it| it.region.meets(region)).take(PIECES_MAX) {
            // Long lists are costly to subtract, and seldom complete a cover.
            if [Field::Source, Field::Destination]
                .iter()
                .any(|it| decision.region[*it].spans().len() > PIECES_MAX)
            {
                continue;
            }
            self.budget.subtract(&mut left, &decision.region)?;
            left.retain(|it| self.site.forwards(it));
            if left.is_empty() || left.len() > PIECES_MAX {
                break;
            }
        }
        Ok(left.is_empty())
    }

    /// Removes the decisions that no flow reaches.
    pub(super) fn pruned(self, list: Vec<Decision>) -> Result<Vec<Decision>, ImportError> {
        let mut kept = Vec::new();
        for decision in list {
            if !self.is_hidden(&decision.region, kept.iter().rev())? {
                kept.push(decision);
            }
        }
        Ok(kept)
    }

    /// Adds the denials of a second list to the first, where they change its result.
    pub(super) fn restricted(
        self,
        first: Vec<Decision>,
        second: &[Decision],
    ) -> Result<Vec<Decision>, ImportError> {
        let second = &second[..second.iter().rposition(|it| !it.accepts()).map_or(0, |at| at + 1)];
        // These hold for all flows, so each needs to stand only once.
        let (leading, rest) = second.split_at(second.iter().take_while(|it| !it.accepts()).count());
        let mut leading = leading.to_vec();
        let mut all: Vec<Decision> = Vec::new();
        for outer in first {
            if outer.accepts() {
                self.budget.spend(leading.len())?;
                let meets = |it: &mut Decision| {
                    it.region.and(&outer.region).is_some_and(|it| self.site.forwards(&it))
                };
                let mut inner = Vec::from_iter(leading.extract_if(.., meets));
                inner.extend(narrowed(rest, &outer.region, self.budget)?);
                inner.truncate(inner.iter().rposition(|it| !it.accepts()).map_or(0, |at| at + 1));
                let mut needed = all.len();
                for decision in inner {
                    if decision.accepts() {
                        all.push(outer.at(decision.region));
                    } else if !self.is_hidden(&decision.region, all.iter().rev())? {
                        all.push(decision);
                        needed = all.len();
                    }
                }
                all.truncate(needed);
            }
            all.push(outer);
        }
        Ok(all)
    }
}

/// Returns those of some flows that a list gives an action.
pub(super) fn taken(
    list: &[Decision],
    action: Action,
    flows: &[Region],
    budget: &Budget,
) -> Result<Vec<Region>, ImportError> {
    let mut all = Vec::new();
    for region in flows {
        let mut left = vec![region.clone()];
        for decision in narrowed(list, region, budget)? {
            if decision.action == action {
                all.extend(budget.product(&left, core::slice::from_ref(&decision.region))?);
            }
            budget.subtract(&mut left, &decision.region)?;
        }
    }
    Ok(all)
}
