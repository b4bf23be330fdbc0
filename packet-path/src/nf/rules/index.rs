//! Finds the first matching rule among thousands by examining a few.
//!
//! A node cuts one dimension into cells. A rule that touches few cells goes into each of them, and
//! the cells are nodes again. The other rules go into one further node, which every search visits.
//! So wide rules are not copied, and the index stays small.
//!
//! **Invariant:** The index only omits rules that cannot match. Test:
//! `the_index_finds_the_rule_that_the_model_finds`.

use super::ranges::Cuts;
use super::selector::{DIMENSIONS, Outline, Point, Selector};
use core::ops::RangeInclusive;
use nearstate_placement::Side;

/// Most rules that a node lists without trying a cut.
const LISTED_MAX: usize = 4;
/// Most cells that each range of a rule may touch, on average.
const CELLS_PER_SPAN_MAX: usize = 3;
/// A node cuts at every n-th edge of its rules. Ranges that overlap need wider cells.
const STRIDES: [usize; 4] = [1, 8, 64, 512];
/// Most ranges that a build examines for each rule. Nodes beyond that stay lists.
const WORK_PER_RULE_MAX: usize = 160;

/// The index of a list of rules, which it names by their positions.
#[derive(Debug, Default)]
pub(super) struct Index {
    inside: Node,
    outside: Node,
    branches: Vec<Branch>,
}

/// No rule, one rule, or a [`Branch`]. It is small, so that the processor's cache holds all cells.
#[derive(Clone, Copy, Debug)]
struct Node(u32);

impl Node {
    /// The numbers below this one are rules, and those above it branches.
    const EMPTY: u32 = 1 << 30;

    const fn branch(self) -> Option<usize> {
        (self.0 as usize).checked_sub(Self::EMPTY as usize + 1)
    }
}

impl Default for Node {
    fn default() -> Self {
        Self(Self::EMPTY)
    }
}

#[derive(Debug)]
enum Branch {
    List(Box<[u32]>),
    Cut(Box<Cut>),
}

#[derive(Debug)]
struct Cut {
    /// The first rule below this node.
    first: u32,
    dimension: usize,
    cuts: Cuts,
    cells: Box<[Node]>,
    wide: Node,
}

impl Index {
    pub(super) fn new(selectors: &[&Selector]) -> Self {
        let outlines: Vec<_> = selectors.iter().map(|selector| selector.outlines()).collect();
        let mut builder = Builder { outlines: &outlines, work_left: 0, branches: Vec::new() };
        let [inside, outside] = [Side::Inside, Side::Outside].map(|side| {
            let own = (0..)
                .zip(selectors)
                .filter(|(_, selector)| selector.direction.side() != Some(side.opposite()));
            let rules: Vec<u32> = own.map(|(rule, _)| rule).collect();
            builder.work_left = rules.len() * WORK_PER_RULE_MAX;
            builder.node(rules)
        });
        Self { inside, outside, branches: builder.branches }
    }

    /// Returns the first rule that may have the point, and that `matches` accepts.
    #[inline]
    pub(super) fn first(&self, point: &Point, matches: impl Fn(usize) -> bool) -> Option<usize> {
        let root = if point.side == Side::Inside { self.inside } else { self.outside };
        let found = self.first_before(root, Node::EMPTY, point, &matches);
        (found != Node::EMPTY).then_some(found as usize)
    }

    /// Returns the first matching rule of a node before `best`, or else `best`.
    fn first_before(
        &self,
        mut node: Node,
        mut best: u32,
        point: &Point,
        matches: &impl Fn(usize) -> bool,
    ) -> u32 {
        let rules = loop {
            match node.branch().map(|at| &self.branches[at]) {
                Some(Branch::Cut(cut)) if cut.first < best => {
                    let cell = cut.cells[cut.cuts.cell_of(point.numbers[cut.dimension])];
                    if cell.0 != Node::EMPTY {
                        best = self.first_before(cell, best, point, matches);
                    }
                    node = cut.wide;
                }
                Some(Branch::Cut(_)) => return best,
                Some(Branch::List(rules)) => break &rules[..],
                None => break core::slice::from_ref(&node.0),
            }
        };
        let mut earlier = rules.iter().copied().take_while(|rule| *rule < best);
        earlier.find(|rule| matches(*rule as usize)).unwrap_or(best)
    }
}

struct Builder<'a> {
    outlines: &'a [[Outline; DIMENSIONS]],
    work_left: usize,
    branches: Vec<Branch>,
}

/// A possible cut.
struct Plan {
    dimension: usize,
    cuts: Cuts,
    /// The rules that a search would still examine.
    cost: usize,
}

impl Builder<'_> {
    fn node(&mut self, rules: Vec<u32>) -> Node {
        let Some(Plan { dimension, cuts, .. }) = self.best_plan(&rules) else {
            return match rules[..] {
                [] => Node::default(),
                [only] => Node(only),
                _ => self.add(Branch::List(rules.into())),
            };
        };
        let mut cells = vec![Vec::new(); cuts.cells()];
        let wide = self.distribute(&rules, dimension, &cuts, |cell, rule| cells[cell].push(rule));
        // Every search visits the wide rules, so they get their share of the work first.
        let wide = self.node(wide);
        let cells = cells.into_iter().map(|rules| self.node(rules)).collect();
        self.add(Branch::Cut(Box::new(Cut { first: rules[0], dimension, cuts, cells, wide })))
    }

    fn add(&mut self, branch: Branch) -> Node {
        self.branches.push(branch);
        Node(Node::EMPTY + self.branches.len() as u32)
    }

    /// Returns the cut that saves most, if one saves an eighth. That also limits the depth.
    fn best_plan(&mut self, rules: &[u32]) -> Option<Plan> {
        if rules.len() <= LISTED_MAX || self.work_left == 0 {
            return None;
        }
        let best =
            (0..DIMENSIONS).filter_map(|it| self.plan(rules, it)).min_by_key(|it| it.cost)?;
        (best.cost < rules.len() * 7 / 8).then_some(best)
    }

    fn plan(&mut self, rules: &[u32], dimension: usize) -> Option<Plan> {
        let spans = rules.iter().flat_map(|rule| &self.outlines[*rule as usize][dimension].spans);
        let mut edges: Vec<u128> = spans.flat_map(|span| span.edges()).collect();
        self.work_left = self.work_left.saturating_sub(edges.len() / 2);
        edges.sort_unstable();
        edges.dedup();
        let plans = STRIDES.into_iter().filter(|stride| *stride < edges.len()).map(|stride| {
            let cuts = Cuts::new(edges.iter().copied().step_by(stride));
            let mut sizes = vec![0_usize; cuts.cells()];
            let wide = self.distribute(rules, dimension, &cuts, |cell, _| sizes[cell] += 1);
            // Packets are likely where the rules are, so each cell counts by its size.
            let squares: usize = sizes.iter().map(|size| size * size).sum();
            let cost = wide.len() + squares / sizes.iter().sum::<usize>().max(1);
            Plan { dimension, cuts, cost }
        });
        plans.min_by_key(|plan| plan.cost)
    }

    /// Puts each narrow rule into its cells, and returns the wide ones.
    fn distribute(
        &self,
        rules: &[u32],
        dimension: usize,
        cuts: &Cuts,
        mut put: impl FnMut(usize, u32),
    ) -> Vec<u32> {
        let mut wide = Vec::new();
        let mut touched: Vec<RangeInclusive<usize>> = Vec::new();
        for rule in rules.iter().copied() {
            touched.clear();
            for span in &self.outlines[rule as usize][dimension].spans {
                let unseen = touched.last().map_or(0, |cells| cells.end() + 1);
                touched.push(cuts.cell_of(span.first).max(unseen)..=cuts.cell_of(span.last));
            }
            let count: usize = touched.iter().map(|cells| cells.end() + 1 - cells.start()).sum();
            if count > touched.len() * CELLS_PER_SPAN_MAX {
                wide.push(rule);
            } else {
                touched.iter().cloned().flatten().for_each(|cell| put(cell, rule));
            }
        }
        wide
    }
}
