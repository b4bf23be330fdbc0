//! One limit with checked settings. The half-open budget of a side is a limit too.

use super::ledger::{Identity, NAME_BYTES_MAX, Rate};
use crate::config::guards::{HalfOpenConfig, LimitAction, LimitConfig, LimitScope};
use crate::extension::{Counter, Halt, SettingsError, Setup, Term};
use crate::functions::bounds::within;
use crate::functions::firewall::tcp_state::TcpState;
use crate::functions::firewall::{self, Flow, FlowState};
use crate::packet::prefix::Prefix;
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::{Endpoint, Value};

/// The longest period of a rate, and the longest time in which its burst recovers.
const PERIOD_S_MAX: u32 = 86_400;
/// After a refusal by a rate, a pipe refuses by itself for this part of the rate's recovery.
const PAUSE_SHARE: u64 = 32;
/// The longest such pause.
pub(super) const PAUSE_MS_MAX: u64 = 100;
/// The pause after a refusal by the budget.
const BUDGET_PAUSE_MS: u64 = 10;

pub(super) const ADMITTED: Term =
    Term::new("limit-admitted", "Connections that a limit or the half-open budget has admitted.");
pub(super) const TOO_MANY: Term =
    Term::new("connection-limit", "A limit of the firewall allows no more open connections.");
pub(super) const TOO_FAST: Term = Term::new(
    "connection-rate",
    "New connections come faster than a limit of the firewall allows.",
);
pub(super) const BUDGET_FULL: Term =
    Term::new("half-open-budget", "Too many TCP connections have not finished their handshake.");

/// A number that a limit enforces, and how it refuses a connection above it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bound<T> {
    pub(super) most: T,
    pub(super) refusal: Halt,
    /// After a refusal, a pipe refuses for so long without the store. So floods do not load it.
    pub(super) pause_ms: u64,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Limit {
    pub(super) identity: Identity,
    pub(super) scope: LimitScope,
    ipv4_prefix: u8,
    ipv6_prefix: u8,
    is_budget: bool,
    pub(super) connections: Option<Bound<u32>>,
    pub(super) rate: Option<Bound<Rate>>,
    pub(super) admitted: Counter,
}

impl Limit {
    /// Checks the limit with the key `at`, and creates its counters.
    pub(super) fn new(
        config: &LimitConfig,
        at: &str,
        setup: &mut Setup<'_>,
    ) -> Result<Self, SettingsError> {
        check(config, at)?;
        let mut refusal = |term| {
            let reason = setup.labelled_reason(term, &config.name);
            if config.action == LimitAction::Reject { reason.reject() } else { reason.drop() }
        };
        let connections =
            config.connections.map(|most| Bound { most, refusal: refusal(&TOO_MANY), pause_ms: 0 });
        let rate = rate_of(config).map(|most| {
            let pause_ms = (most.recovery_ms() / PAUSE_SHARE).min(PAUSE_MS_MAX);
            Bound { most, refusal: refusal(&TOO_FAST), pause_ms }
        });
        // One subscriber has a whole /64, but servers share theirs.
        let usual_prefix = if config.per == LimitScope::Source { 64 } else { 128 };
        Ok(Self {
            identity: Identity::of_limit(config),
            scope: config.per,
            ipv4_prefix: config.ipv4_prefix.unwrap_or(32),
            ipv6_prefix: config.ipv6_prefix.unwrap_or(usual_prefix),
            is_budget: false,
            connections,
            rate,
            admitted: setup.counter(&ADMITTED, &config.name),
        })
    }

    /// Creates the budget for connections from one side.
    pub(super) fn budget(
        config: HalfOpenConfig,
        side: Side,
        setup: &mut Setup<'_>,
    ) -> Result<Self, SettingsError> {
        let most = within("half_open.budget", config.budget, 1..=u32::MAX)?;
        let label = Identity::budget_name(side);
        let refusal = setup.labelled_reason(&BUDGET_FULL, label).drop();
        Ok(Self {
            identity: Identity::of_budget(side),
            scope: LimitScope::All,
            ipv4_prefix: 0,
            ipv6_prefix: 0,
            is_budget: true,
            connections: Some(Bound { most, refusal, pause_ms: BUDGET_PAUSE_MS }),
            rate: None,
            admitted: setup.counter(&ADMITTED, label),
        })
    }

    /// Whether a flow with this value at the firewall has a unit.
    pub(super) fn counts(&self, value: &Value) -> bool {
        if self.is_budget {
            return firewall::is_half_open(value);
        }
        let state = Flow::decode(value).map(|flow| flow.state);
        self.connections.is_some()
            && !matches!(state, Some(FlowState::Tcp(TcpState::Closing | TcpState::Reset)))
    }

    /// Returns the prefix of a flow's account, or `None` if all flows have one account.
    pub(super) fn prefix_of(&self, opening: &FlowTuple) -> Option<Endpoint> {
        let address = match self.scope {
            LimitScope::Source => opening.source.ip(),
            LimitScope::Destination => opening.destination.ip(),
            LimitScope::All => return None,
        };
        let length = if address.is_ipv4() { self.ipv4_prefix } else { self.ipv6_prefix };
        let prefix = Prefix::around(address, length).ok()?;
        Some(Endpoint::new(prefix.address(), length.into()))
    }
}

fn rate_of(config: &LimitConfig) -> Option<Rate> {
    let count = config.rate?;
    Some(Rate { count, period_ms: config.period_s * 1000, burst: config.burst.unwrap_or(count) })
}

fn check(config: &LimitConfig, at: &str) -> Result<(), SettingsError> {
    let LimitConfig { name, connections, rate, period_s, burst, .. } = config;
    let wrong = |key: &str, why: &str| {
        Err(SettingsError::new(format!("{at}.{key}"), format!("limit {name:?}: {why}")))
    };
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if !(1..=NAME_BYTES_MAX).contains(&name.len()) || !name.bytes().all(is_allowed) {
        return wrong(
            "name",
            &format!("use 1 to {NAME_BYTES_MAX} letters, digits, `-`, `_` or `.`"),
        );
    }
    let numbers = [
        ("connections", *connections, u32::MAX),
        ("rate", *rate, u32::MAX),
        ("burst", *burst, u32::MAX),
        ("period_s", Some(*period_s), PERIOD_S_MAX),
        ("ipv4_prefix", config.ipv4_prefix.map(u32::from), 32),
        ("ipv6_prefix", config.ipv6_prefix.map(u32::from), 128),
    ];
    for (key, found, most) in numbers {
        found.map(|found| within(&format!("{at}.{key}"), found, 1..=most)).transpose()?;
    }
    if config.per == LimitScope::All && config.ipv4_prefix.or(config.ipv6_prefix).is_some() {
        return wrong("per", "all addresses count together; remove the lengths of prefixes");
    }
    match rate_of(config) {
        None if connections.is_none() => {
            wrong("name", "it limits nothing; add `connections` or `rate`")
        }
        None if burst.is_some() => wrong("burst", "a burst belongs to a rate; add `rate`"),
        None if *period_s != 1 => wrong("period_s", "a period belongs to a rate; add `rate`"),
        Some(rate) if rate.recovery_ms() > u64::from(PERIOD_S_MAX) * 1000 => {
            wrong("burst", "the burst is more than the rate allows in a day; lower it")
        }
        _ => Ok(()),
    }
}
