//! The flows that one rule can select: a set of values for each field.

use super::ranges::Ranges;
use crate::ImportError;
use core::cell::Cell;
use core::ops::Index;

/// Comparisons of regions in one import. They take some seconds.
const STEPS_MAX: usize = 400_000_000;
/// The price of a new region in steps. It bounds the memory too.
const STEPS_OF_REGION: usize = 64;

pub(crate) const ICMP: u128 = 1;
pub(crate) const TCP: u128 = 6;
pub(crate) const UDP: u128 = 17;
pub(crate) const ICMPV6: u128 = 58;

/// The protocol precedes the ports, so that a difference names ports only for TCP and UDP.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Field {
    FromZone,
    ToZone,
    Protocol,
    Source,
    Destination,
    SourcePort,
    Port,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Region([Ranges; 7]);

thread_local! {
    static ALL: Region = {
        let [any, port] = [Ranges::between(0, u128::MAX), Ranges::between(1, 65_535)];
        Region([&any, &any, &Ranges::between(0, 255), &any, &any, &port, &port].map(Clone::clone))
    };
}

impl Index<Field> for Region {
    type Output = Ranges;

    fn index(&self, field: Field) -> &Ranges {
        &self.0[field as usize]
    }
}

impl Region {
    pub(crate) fn all() -> Self {
        ALL.with(Self::clone)
    }

    pub(crate) fn of(field: Field, values: &Ranges) -> Self {
        Self::all().within(field, values)
    }

    pub(crate) fn of_family(addresses: &Ranges) -> Self {
        Self::of(Field::Source, addresses).within(Field::Destination, addresses)
    }

    pub(crate) fn within(self, field: Field, values: &Ranges) -> Self {
        let both = self[field].and(values);
        self.with(field, both)
    }

    pub(crate) fn with(mut self, field: Field, values: Ranges) -> Self {
        self.0[field as usize] = values;
        self
    }

    /// Returns the region without its conditions on these fields.
    pub(crate) fn ignoring(&self, fields: &[Field]) -> Self {
        let all = Self::all();
        fields.iter().fold(self.clone(), |region, it| region.with(*it, all[*it].clone()))
    }

    pub(crate) fn is_free(&self, field: Field) -> bool {
        ALL.with(|all| self[field] == all[field])
    }

    pub(crate) fn meets(&self, other: &Self) -> bool {
        self.0.iter().zip(&other.0).rev().all(|(a, b)| a.meets(b))
    }

    pub(crate) fn covers(&self, other: &Self) -> bool {
        self.0.iter().zip(&other.0).rev().all(|(a, b)| a.covers(b))
    }

    pub(crate) fn and(&self, other: &Self) -> Option<Self> {
        self.meets(other).then(|| Self(core::array::from_fn(|at| self.0[at].and(&other.0[at]))))
    }

    /// Returns the rest as regions that do not overlap.
    fn without(&self, other: &Self) -> Vec<Self> {
        let mut common = self.clone();
        let mut pieces = Vec::new();
        for at in (0..self.0.len()).filter(|at| !other.0[*at].covers(&self.0[*at])) {
            common.0[at] = self.0[at].without(&other.0[at]);
            pieces.push(common.clone());
            common.0[at] = self.0[at].and(&other.0[at]);
        }
        pieces
    }

    /// Returns the answers of these flows.
    pub(crate) fn reversed(&self) -> Self {
        let [from, to, protocol, source, destination, source_port, port] = self.0.clone();
        Self([to, from, protocol, destination, source, port, source_port])
    }

    /// Returns the cost of a region that was made from two others, with which it shares memory.
    fn price(&self, parents: [&Self; 2]) -> usize {
        let is_new = |at: &usize| {
            parents.iter().all(|it| !core::ptr::eq(it.0[*at].spans(), self.0[*at].spans()))
        };
        let spans: usize =
            (0..self.0.len()).filter(is_new).map(|at| self.0[at].spans().len()).sum();
        STEPS_OF_REGION + 8 * spans
    }
}

/// Does the operations on regions that an input can multiply, up to a limit.
#[derive(Default)]
pub(crate) struct Budget(Cell<usize>);

impl Budget {
    pub(crate) fn spend(&self, steps: usize) -> Result<(), ImportError> {
        self.0.set(self.0.get().saturating_add(steps));
        if self.0.get() > STEPS_MAX { Err(ImportError::TooComplex) } else { Ok(()) }
    }

    pub(crate) fn and(&self, a: &Region, b: &Region) -> Result<Option<Region>, ImportError> {
        let both = a.and(b);
        self.spend(both.as_ref().map_or(1, |it| it.price([a, b]))).map(|()| both)
    }

    pub(crate) fn product(
        &self,
        some: &[Region],
        others: &[Region],
    ) -> Result<Vec<Region>, ImportError> {
        let mut all = Vec::new();
        for a in some {
            for b in others {
                all.extend(self.and(a, b)?);
            }
        }
        Ok(all)
    }

    pub(crate) fn subtract(
        &self,
        from: &mut Vec<Region>,
        taken: &Region,
    ) -> Result<(), ImportError> {
        self.spend(from.len())?;
        for region in Vec::from_iter(from.extract_if(.., |it| it.meets(taken))) {
            for piece in region.without(taken) {
                self.spend(piece.price([&region, taken]))?;
                from.push(piece);
            }
        }
        Ok(())
    }

    pub(crate) fn difference(
        &self,
        mut from: Vec<Region>,
        taken: &[Region],
    ) -> Result<Vec<Region>, ImportError> {
        taken.iter().try_for_each(|it| self.subtract(&mut from, it)).map(|()| from)
    }
}
