//! The table of a pipe's tenants. The pipe borrows the entry of each packet by its frame.

use crate::counters::Counters;
use crate::frame::{Frame, Mark};
use crate::function_counts::CountTable;
use crate::packet::parsed::Parsed;
use crate::pipe::cached_flow::CacheTag;
use crate::pipe::extension::{ChainCounts, Extension, RuleCounts};
use crate::pipe::settings_check::SettingsCheck;
use crate::pipe::{PipeSettings, Stages, SteeredChain};
use crate::tenant_counts::TenantCounts;
use crate::verdict::DropReason;
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::TenantId;
use nearstate_store::mutant::AnyMutant;
use std::sync::Arc;

/// A tenant's chain, and the parts of a pipe that belong to it.
#[derive(Debug)]
pub struct TenantChain<C = SteeredChain> {
    pub(in crate::pipe) chain: C,
    pub(in crate::pipe) settings: SettingsCheck,
    /// Runs the functions of the interface, if the chain has more of them than its rules.
    pub(in crate::pipe) extension: Option<Box<Extension>>,
    /// Counts the rules of a chain without an extension.
    pub(in crate::pipe) rules: Option<Box<RuleCounts>>,
    pub(in crate::pipe) counts: Arc<TenantCounts>,
    /// Number of its parked packets, once frames have marks.
    pub(super) parked: usize,
    pub(super) is_removed: bool,
}

impl<C: Stages> TenantChain<C> {
    /// Allocates the parts for the tenant `default`, which has the functions' counters of the pipe.
    pub(in crate::pipe) fn of_default(chain: C, counters: &Counters, pipe: &PipeSettings) -> Self {
        let (version, slots) = chain.settings_version();
        let plain = Self::plain(chain, SettingsCheck::new(version, slots), Arc::default());
        plain.with_functions(&counters.functions.values, counters, pipe)
    }

    pub(super) const fn plain(
        chain: C,
        settings: SettingsCheck,
        counts: Arc<TenantCounts>,
    ) -> Self {
        Self { chain, settings, extension: None, rules: None, counts, parked: 0, is_removed: false }
    }

    /// Adds what the chain's functions of the interface need. Their counters are in `table`.
    pub(super) fn with_functions(
        mut self,
        table: &CountTable,
        counters: &Counters,
        pipe: &PipeSettings,
    ) -> Self {
        let Some(chain) = self.chain.steered() else { return self };
        let Some(counts) = ChainCounts::new(chain, table) else { return self };
        match RuleCounts::new(counts) {
            Ok(rules) => self.rules = Some(rules),
            Err(counts) => self.extension = Some(Extension::new(chain, counts, counters, pipe)),
        }
        self
    }

    /// Rewrites a frame and moves it to the other side. Returns whether it is a hairpin.
    #[inline(always)]
    pub(in crate::pipe) fn rewrite_frame(
        &self,
        frame: &mut Frame,
        parsed: &Parsed,
        translated: Option<&FlowTuple>,
    ) -> Result<bool, DropReason> {
        if let Some(tuple) = translated {
            self.chain.rewrite(frame, parsed, tuple)?;
        }
        let side = frame.side;
        frame.side = side.opposite();
        Ok(self.chain.turns_round(side, translated.unwrap_or(&parsed.tuple)))
    }

    /// Whether a packet has come from inside. No other has an address of the chain as its source.
    pub(in crate::pipe) fn is_hairpin(&self, side: Side, tuple: &FlowTuple) -> bool {
        self.chain.turns_round(side.opposite(), &tuple.reversed())
    }

    /// Whether the pipe needs pass buffers for this chain.
    pub const fn is_extended(&self) -> bool {
        self.extension.is_some()
    }
}

/// The tenants of a pipe.
#[derive(Debug)]
pub(in crate::pipe) struct Tenants<C> {
    /// The tenant `default`. A pipe without others follows no pointer to it.
    pub(in crate::pipe) first: TenantChain<C>,
    /// By id.
    pub(super) further: Vec<Option<Box<TenantChain<C>>>>,
    /// By id. They lie together, because a cached flow needs nothing else of its tenant.
    pub(super) tags: Vec<CacheTag>,
    /// Whether frames have marks. Until then all packets belong to the first tenant.
    pub(in crate::pipe) are_marked: bool,
    /// The number of further tenants.
    pub(super) count: usize,
    /// The number of all tenants with an extension.
    pub(super) extended: usize,
    /// Whether any tenant has had counts of rules.
    pub(super) has_counted: bool,
    /// Those that are removed, and may still have packets.
    pub(super) removed: Vec<TenantId>,
}

impl<C: Stages> Tenants<C> {
    pub(in crate::pipe) fn new(first: TenantChain<C>) -> Self {
        Self {
            extended: first.is_extended().into(),
            has_counted: first.rules.is_some(),
            first,
            further: Vec::new(),
            tags: Vec::new(),
            are_marked: false,
            count: 0,
            removed: Vec::new(),
        }
    }

    /// Whether the pipe has more tenants than `default`.
    #[inline]
    pub(in crate::pipe) const fn has_further(&self) -> bool {
        self.count > 0
    }

    /// Whether any cached flow can have watchers.
    #[inline(always)]
    pub(in crate::pipe) const fn has_extension(&self) -> bool {
        self.extended > 0
    }

    /// Whether any tenant may count rules in the plain loop.
    #[inline(always)]
    pub(in crate::pipe) const fn has_rule_counts(&self) -> bool {
        self.has_counted
    }

    /// Whether the tenant of a packet has an extension.
    #[inline(always)]
    pub(in crate::pipe) fn is_extended(&self, frame: &Frame) -> bool {
        self.has_extension() && self.of(frame).is_extended()
    }

    #[inline(always)]
    pub(in crate::pipe) fn id_of(&self, frame: &Frame) -> TenantId {
        if self.are_marked { frame.mark().tenant } else { Mark::CLUSTER }
    }

    /// Returns the tag of a marked frame's cached flows.
    #[inline(always)]
    pub(in crate::pipe) fn tag_of(&self, frame: &Frame) -> CacheTag {
        let tag = self.tags.get(usize::from(frame.mark().tenant.0)).copied();
        tag.filter(|_| !AnyMutant::CacheWithoutTenant.is_present()).unwrap_or(CacheTag::NONE)
    }

    #[inline(always)]
    pub(in crate::pipe) fn get(&self, id: TenantId) -> Option<&TenantChain<C>> {
        match id {
            Mark::CLUSTER => Some(&self.first),
            TenantId(id) => self.further.get(usize::from(id))?.as_deref(),
        }
    }

    #[inline(always)]
    pub(super) fn get_mut(&mut self, id: TenantId) -> Option<&mut TenantChain<C>> {
        match id {
            Mark::CLUSTER => Some(&mut self.first),
            TenantId(id) => self.further.get_mut(usize::from(id))?.as_deref_mut(),
        }
    }

    /// Returns the tenant of a packet in the pipe.
    #[inline(always)]
    pub(in crate::pipe) fn of(&self, frame: &Frame) -> &TenantChain<C> {
        if !self.are_marked {
            return &self.first;
        }
        self.get(frame.mark().tenant).unwrap_or_else(|| is_gone())
    }

    #[inline(always)]
    pub(in crate::pipe) fn of_mut(&mut self, frame: &Frame) -> &mut TenantChain<C> {
        if !self.are_marked {
            return &mut self.first;
        }
        self.get_mut(frame.mark().tenant).unwrap_or_else(|| is_gone())
    }
}

#[cold]
fn is_gone() -> ! {
    unreachable!("a tenant stays while it has packets")
}
