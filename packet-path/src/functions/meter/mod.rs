//! The meter: counts packets and bytes by class and direction, and by host if asked.
//!
//! A packet only reads an entry in its flow's slot, and the store counts it there as at any flow.
//! So metered flows stay in the flow cache and in the kernel, and readers add up the slots.
//!
//! **Invariant:** The entries of a class together count each packet once, also after hosts have
//! expired. Test: `counts_equal_those_of_a_model`.

mod reading;
#[cfg(test)]
mod tests;

use super::classifier::{Class, Classes, Per, Scope};
use crate::config::chain::ChainConfig;
use crate::extension::{
    Call, Counter, Definition, Halt, Loss, PacketFunction, SettingsError, Setup, State, Term,
};
use nearstate_placement::{Affinity, Side};
use nearstate_store::{Address, Condition, Fill, Key, SlotId, TenantId, Value, Write};
pub use reading::MeterReading;
use reading::Subject;
use serde::Deserialize;

const HOST_IDLE_S: u32 = 3_600;
/// A host must outlast the reports of its last packets.
const HOST_IDLE_MIN_S: u32 = 60;
const HOST_IDLE_MAX_S: u32 = 7 * 86_400;
/// Time after a refused entry in which a pipe requests no other one.
const FULL_PAUSE_MS: u64 = 1_000;

const COUNT: State = State::new(36, "meter", "Packets and bytes of a class in a slot, or a host.")
    .soft()
    .lifetime("until `nearstate meter --reset`; for a host, `host_idle_s` after its last packet")
    .named_by(reading::subject)
    .described_by(reading::describe)
    .ended_by(reading::end);
const UNMETERED: Term = Term::new("unmetered", "Packets for which the table had no entry left.");

pub static METER: Definition =
    Definition::new("meter", "Counts packets and bytes by class or host.", build)
        .states(&[COUNT])
        .counters(&[UNMETERED])
        .losses(&[
            Loss::of_node("the counts of about the last 8 s in the shards that it owned"),
            Loss::of_majority("the shard's counts, unless a majority returns with its state"),
        ]);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Settings {
    classes: Option<Vec<String>>,
    #[serde(default)]
    per: Per,
    ipv6_host_bits: Option<u8>,
    host_idle_s: Option<u32>,
}

#[derive(Debug)]
struct Meter {
    classes: Classes,
    /// By class.
    is_metered: Vec<bool>,
    scope: Scope,
    host_idle_s: u32,
    unmetered: Counter,
}

fn build(setup: &mut Setup<'_>) -> Result<(), SettingsError> {
    let Settings { classes: named, per, ipv6_host_bits, host_idle_s } = setup.settings()?;
    let classes = Classes::for_function(setup.chain(), METER.name)?;
    let mut is_metered = vec![named.is_none(); classes.names.len()];
    for (at, text) in named.iter().flatten().enumerate() {
        let wrong = |why| SettingsError::new(format!("classes.{at}"), why);
        is_metered[classes.find(text).map_err(wrong)?.0] = true;
    }
    if !is_metered.contains(&true) {
        return Err(SettingsError::new("classes", "name a class, or remove the key to count all"));
    }
    let host_idle_s = host_idle_s.unwrap_or(HOST_IDLE_S);
    if !(HOST_IDLE_MIN_S..=HOST_IDLE_MAX_S).contains(&host_idle_s) {
        let range = format!("give a number from {HOST_IDLE_MIN_S} to {HOST_IDLE_MAX_S}");
        return Err(SettingsError::new("host_idle_s", range));
    }
    let scope = Scope::new(setup.chain(), METER.name, "", per, ipv6_host_bits)?;
    let unmetered = setup.counter(&UNMETERED, "");
    setup.add(Meter { classes, is_metered, scope, host_idle_s, unmetered });
    Ok(())
}

/// Returns the keys in these slots for each class and side, if the meter counts no hosts.
pub fn class_keys(chain: &ChainConfig, slots: &[SlotId]) -> impl Iterator<Item = Vec<Key>> {
    let is_by_class = METER.settings_in(chain).is_ok_and(|it: Settings| it.per == Per::Class);
    let tenant = TenantId(chain.tenant);
    let host = Address::default();
    let classes = Classes::names_in(chain).ok().filter(|_| is_by_class).unwrap_or_default();
    classes.into_iter().flat_map(move |class| {
        [Side::Inside, Side::Outside].map(|side| {
            slots.iter().map(|&slot| Subject { tenant, class, side, host, slot }.key()).collect()
        })
    })
}

impl Meter {
    fn subject(&self, call: &Call<'_>, Class(class): Class) -> Subject {
        let class = self.classes.names[class];
        let host = self.scope.host_of(call);
        let any =
            Subject { tenant: call.tenant(), class, side: call.side(), host, slot: SlotId(0) };
        let slot = match (self.scope.per, call.steering().affinity()) {
            (Per::Class, _) => call.slot(),
            (Per::InsideHost, Affinity::InsideHost)
                if call.steering().connections_of().is_none() =>
            {
                call.slot()
            }
            // The flows of this host are in all slots, and an entry in each would fill the table.
            _ => call.slot_of(&any.key()),
        };
        Subject { slot, ..any }
    }

    /// Requests an entry, and for a host also that of its class.
    fn create(&self, call: &mut Call<'_>, subject: Subject) -> Result<(), Halt> {
        let own = (subject.key(), subject.heir().map_or(0, |_| self.host_idle_s));
        let heir = match subject.heir() {
            Some(key) if call.peek(subject.slot, &key)?.is_none() => Some((key, 0)),
            _ => None,
        };
        Err(call.try_commit(subject.slot, |changes| {
            for (key, ttl_s) in heir.into_iter().chain([own]) {
                let fill = Fill::default();
                changes.conditions.push(Condition::Absent(key));
                changes.writes.push(Write::Put { key, value: Value::ZERO, fill, ttl_s });
            }
        }))
    }
}

impl PacketFunction for Meter {
    fn process(&self, call: &mut Call<'_>) -> Result<(), Halt> {
        let class = self.classes.of(call.side(), call.packet().tuple());
        if !self.is_metered[class.0] {
            return Ok(());
        }
        let subject = self.subject(call, class);
        if call.read(subject.slot, &subject.key())?.is_some() {
            return Ok(());
        }
        // A full table must not stop open flows.
        let now = call.now();
        if matches!(call.take_outcome(), Some(Err(_))) {
            call.memory()[0] = now.plus_ms(FULL_PAUSE_MS).0;
        }
        if now.0 < call.memory()[0] {
            call.count(self.unmetered, call.tally().packets());
            return Ok(());
        }
        self.create(call, subject)
    }

    /// The end of the pause after a refused entry.
    fn memory_words(&self) -> usize {
        1
    }
}
