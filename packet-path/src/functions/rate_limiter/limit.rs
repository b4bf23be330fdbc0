//! One limit: its settings, and its buckets in the store.

use super::rate::Rate;
use super::{BUCKET, DRAWS, RATE_LIMITED, RATE_LIMITER};
use crate::extension::{Call, Counter, Halt, Reason, SettingsError, Setup};
use crate::functions::classifier::{Class, Classes, Name, Per, Scope, direction_of};
use nearstate_placement::Side;
use nearstate_store::splitmix::mix;
use nearstate_store::{Address, Bucket, Condition, Endpoint, Fill, Key, Tally, Value, Write};
use serde::Deserialize;

/// The default burst outlasts TCP's shortest timeout, so a sender that waits loses no tokens.
const BURST_MS: u64 = 250;
const BURST_MIN_MS: u64 = 20;
const BURST_MAX_MS: u64 = 60_000;
/// A burst has so many of the largest slices.
const SLICES: u64 = 16;
/// Longest time after a refusal in which a pipe draws no tokens.
const PAUSE_MAX_MS: u64 = 50;
/// A bucket outlives the debt for a long frame of this size.
const LONG_FRAME: Tally = Tally::new(128, 80_000);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct LimitSettings {
    name: String,
    rate: String,
    burst_ms: Option<u64>,
    class: Option<String>,
    #[serde(default)]
    direction: Direction,
    #[serde(default)]
    per: Per,
    ipv6_host_bits: Option<u8>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Direction {
    Out,
    In,
    #[default]
    Both,
}

#[derive(Debug)]
pub(super) struct Limit {
    pub(super) name: Name,
    pub(super) rate: Rate,
    pub(super) burst_ms: u64,
    pub(super) scope: Scope,
    pub(super) exceeded: Reason,
    class: Option<Class>,
    direction: Direction,
    draws: Counter,
    /// A hash of the settings, for the keys. Pipes with old and new settings would otherwise
    /// replace each other's bucket.
    shape: u32,
}

impl Limit {
    /// Checks the settings of the limit that follows the earlier ones.
    pub(super) fn new(
        settings: &LimitSettings,
        earlier: &[Self],
        classes: &Classes,
        setup: &mut Setup<'_>,
    ) -> Result<Self, SettingsError> {
        let LimitSettings { direction, per, ipv6_host_bits, .. } = *settings;
        let path = format!("limit.{}.", earlier.len());
        let wrong = |key, why: &str| SettingsError::new(format!("{path}{key}"), why);
        let name = Name::unique(&settings.name, earlier.iter().map(|limit| limit.name));
        let name = name.map_err(|why| wrong("name", &why))?;
        let rate: Rate = settings.rate.parse().map_err(|why| wrong("rate", why))?;
        let burst_ms = settings.burst_ms.unwrap_or(BURST_MS);
        if !(BURST_MIN_MS..=BURST_MAX_MS).contains(&burst_ms) {
            let range = format!("give a number from {BURST_MIN_MS} to {BURST_MAX_MS}");
            return Err(wrong("burst_ms", &range));
        }
        let class = settings.class.as_deref().map(|text| classes.find(text)).transpose();
        Ok(Self {
            name,
            rate,
            burst_ms,
            scope: Scope::new(setup.chain(), RATE_LIMITER.name, &path, per, ipv6_host_bits)?,
            exceeded: setup.labelled_reason(&RATE_LIMITED, &name.to_string()),
            class: class.map_err(|why| wrong("class", &why))?,
            direction,
            draws: setup.counter(&DRAWS, &name.to_string()),
            shape: mix(mix(rate.per_s) ^ (burst_ms << 1 | rate.unit as u64)) as u32,
        })
    }

    pub(super) fn applies_to(&self, class: Class, side: Side) -> bool {
        let other = if side == Side::Inside { Direction::In } else { Direction::Out };
        self.direction != other && self.class.is_none_or(|own| own == class)
    }

    /// Returns the most tokens that a pipe draws ahead at once.
    pub(super) const fn slice_max(&self) -> u64 {
        self.rate.per_s * self.burst_ms / SLICES
    }

    /// Returns the time in which a full bucket gets room for half a slice.
    pub(super) fn pause_ms(&self) -> u64 {
        (self.burst_ms / SLICES / 2).clamp(1, PAUSE_MAX_MS)
    }

    /// Returns the key of a packet's bucket. Its ports hold the shape, and then the side.
    pub(super) fn key(&self, call: &Call<'_>) -> Key {
        let ports = self.shape << 1 | u32::from(call.side() == Side::Outside);
        let host = Endpoint { address: self.scope.host_of(call), port: (ports >> 16) as u16 };
        BUCKET.key(call.tenant(), 0, host, Endpoint { address: self.name.0, port: ports as u16 })
    }

    /// Requests tokens. A bucket with any room grants all, and owes what exceeds its bound.
    ///
    /// So a long frame has the same chance as a short one, even if it is larger than the burst.
    pub(super) fn draw(&self, call: &mut Call<'_>, key: Key, tokens: u64) -> Halt {
        let slot = call.slot_of(&key);
        let exists = match call.peek(slot, &key) {
            Ok(found) => found.is_some(),
            Err(wait) => return wait,
        };
        call.count_commit(self.draws, 1);
        call.try_commit(slot, |changes| {
            if exists {
                changes.conditions.push(Condition::Present(key));
            } else {
                changes.conditions.push(Condition::Absent(key));
                changes.writes.push(self.new_bucket(key));
            }
            let to_level = Write::Add { key, at: 0, amount: tokens as i64 - 1 };
            changes.writes.extend([Bucket::add(key, 1), to_level]);
        })
    }

    fn new_bucket(&self, key: Key) -> Write {
        let Rate { per_s, unit } = self.rate;
        let value = Bucket::new(per_s * self.burst_ms, per_s).encode();
        let empty_after_ms = 2 * self.burst_ms + unit.cost(LONG_FRAME) / per_s;
        Write::Put { key, value, fill: Fill::default(), ttl_s: (empty_after_ms / 1000) as u32 + 10 }
    }
}

/// Names the bucket under a key.
pub(super) fn subject(key: &Key) -> String {
    let (host, limit) = key.ends();
    let side = if limit.port & 1 == 0 { Side::Inside } else { Side::Outside };
    let words = format!("the limit {} {}", Name(limit.address), direction_of(side));
    if host.address == Address::default() { words } else { format!("{words} of {}", host.address) }
}

pub(super) fn describe(key: &Key, value: Option<&Value>) -> String {
    let Some(Bucket { level, bound, .. }) = value.map(Bucket::decode) else {
        return format!("{} has its whole burst", subject(key));
    };
    let percent = 100.0 * level as f64 / bound as f64;
    format!("{} had used {percent:.0} % of its burst at the last draw", subject(key))
}
