//! The tenants that a pipe serves in the kernel path, each with its account and its epoch.
//!
//! **Invariant:** No two accounts of a pipe ever have the same epoch. So a line counts only for its
//! own tenant, and a change of one tenant leaves the lines of the others. Test:
//! `a_changed_or_removed_tenant_loses_its_lines_and_the_others_keep_theirs`.

use super::line::NO_EPOCH;
use crate::frame::Mark;
use crate::router::layout::Layout;
use crate::router::vrf::Vrf;
use crate::tenant_counts::{KernelAccounts, TenantCounts};
use core::sync::atomic::Ordering;
use hashbrown::HashMap;
use nearstate_store::TenantId;
use std::sync::Arc;

/// What the new lines of a tenant have in common.
#[derive(Debug, Default)]
pub(super) struct TenantLines {
    pub(super) account: u16,
    pub(super) epoch: u32,
    /// The layout of its router, unless the side of a frame names its wire.
    pub(super) layout: Option<Arc<Layout>>,
    /// The count of changed routes of that router when the epoch began.
    route_changes: u64,
    /// Keeps the account from another tenant.
    counts: Option<Arc<TenantCounts>>,
}

impl TenantLines {
    /// Takes over the routes of the tenant's VRF. Returns whether they have changed.
    #[inline]
    pub(super) fn follow(&mut self, vrf: &Vrf) -> bool {
        let is_new = vrf.route_changes() != self.route_changes;
        if is_new {
            self.route_changes = vrf.route_changes();
            self.layout = vrf.layout_unless_plain().cloned();
        }
        is_new
    }
}

/// See the module documentation.
#[derive(Debug)]
pub(super) struct Epochs {
    accounts: Arc<KernelAccounts>,
    last: u32,
    pub(super) default: TenantLines,
    /// It grows only when the pipe gets a tenant.
    further: HashMap<TenantId, TenantLines>,
}

impl Epochs {
    pub(super) fn new(accounts: Arc<KernelAccounts>) -> Self {
        let default = TenantLines { account: KernelAccounts::DEFAULT, ..TenantLines::default() };
        let mut epochs = Self { accounts, last: NO_EPOCH, default, further: HashMap::new() };
        epochs.begin_all();
        epochs
    }

    /// Returns `None` for a tenant that stays in the pipe.
    #[inline]
    pub(super) fn get(&self, tenant: TenantId) -> Option<&TenantLines> {
        if tenant == Mark::CLUSTER { Some(&self.default) } else { self.further.get(&tenant) }
    }

    /// Returns all tenants but `default`.
    pub(super) fn further(&self) -> impl Iterator<Item = TenantId> {
        self.further.keys().copied()
    }

    /// Lets a further tenant have lines, for the present routes of its router. Returns whether it
    /// has an account.
    pub(super) fn follow(
        &mut self,
        tenant: TenantId,
        vrf: &Vrf,
        counts: &Arc<TenantCounts>,
    ) -> bool {
        let is_known = |it: &TenantLines| it.counts.iter().any(|it| Arc::ptr_eq(it, counts));
        if !self.further.get(&tenant).is_some_and(is_known) {
            self.remove(tenant);
        }
        let Some(account) = counts.kernel_account(&self.accounts) else { return false };
        let new = || TenantLines { account, counts: Some(counts.clone()), ..Default::default() };
        let lines = self.further.entry(tenant).or_insert_with(new);
        if lines.follow(vrf) || lines.epoch == NO_EPOCH {
            self.begin(tenant);
        }
        true
    }

    /// Ends the lines of a further tenant, and gives it no new ones.
    pub(super) fn remove(&mut self, tenant: TenantId) {
        if let Some(lines) = self.further.remove(&tenant) {
            self.accounts.epoch(lines.account).store(NO_EPOCH.into(), Ordering::SeqCst);
        }
    }

    /// Ends the present lines of a further tenant.
    pub(super) fn begin(&mut self, tenant: TenantId) {
        if let Some(lines) = self.further.get_mut(&tenant) {
            advance(&self.accounts, &mut self.last, lines);
        }
    }

    /// Ends the present lines of all tenants.
    pub(super) fn begin_all(&mut self) {
        for lines in self.further.values_mut().chain([&mut self.default]) {
            advance(&self.accounts, &mut self.last, lines);
        }
    }
}

fn advance(accounts: &KernelAccounts, last: &mut u32, lines: &mut TenantLines) {
    *last = last.wrapping_add(1).max(NO_EPOCH + 1);
    lines.epoch = *last;
    accounts.epoch(lines.account).store(lines.epoch.into(), Ordering::SeqCst);
}
