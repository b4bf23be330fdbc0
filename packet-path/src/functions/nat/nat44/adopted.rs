//! Connections with a given external port, such as those of a gateway that the cluster replaces.
//!
//! Such a port may steer answers to another slot than that of the connection. The entry `nat-in`
//! then lies there *apart*: it holds the port, points to the inside endpoint, and never changes.
//! Answers move to the connection's slot, and use `nat-out`. Packets need entries of two slots, so
//! they stay out of the flow cache. The entry apart lives as long as an idle connection.
//!
//! **Invariant:** A packet leaves only while both entries name each other, so a port has one holder
//! (P5) whichever of them is lost. Test: `half_an_adoption_passes_no_packet_to_the_wrong_host`.

use super::hosts::way_out_of_zone;
use super::{Mapping, Nat44, Remote, Way, connections};
use crate::chain::Chain;
use crate::extension::{Call, Definition, Halt, PacketFunction, Phase, SettingsError, Setup};
use crate::functions::nat::mapping::{Ends, is_apart, set_apart};
use crate::functions::nat::mapping_life::Life;
use crate::nf::state_key::KeyKind;
use crate::nf::{Changes, NetworkFunction, Packet};
use crate::packet::headers::{tcp, udp};
use crate::verdict::{DropReason, Verdict};
use nearstate_placement::{FlowTuple, Side, Steering};
use nearstate_store::{
    Condition, Endpoint, Entry, Fill, Key, SlotId, TenantId, Time, Value, Write,
};
use thiserror::Error;

/// Time by which an entry apart outlives an idle connection. Their owners have different clocks.
const MARGIN_S: u32 = 10;
const ICMP: u8 = 1;

pub(crate) static ADOPTED: Definition =
    Definition::new("adopted", "Serves connections that have brought their external port.", build)
        .in_phase(Phase::Rules)
        .part_of("nat");

fn build(setup: &mut Setup<'_>) -> Result<(), SettingsError> {
    if let Some(nat) = setup.built().nat().filter(|nat| nat.maps_connections()) {
        setup.wrap_all(Steerer(nat.clone()));
        setup.wrap_whole(Translator(nat.clone()));
    }
    Ok(())
}

/// Why a chain cannot hold a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[doc(hidden)]
#[non_exhaustive]
pub enum AdoptionError {
    #[error("the chain needs a NAT with `mapping = \"address-and-port-dependent\"`")]
    Mapping,
    #[error("only IPv4 flows with ports can keep their external port")]
    Protocol,
    #[error("the external address is not the NAT's: add it to `[chain.nat]`")]
    Address,
    #[error("a port forward or a service has one of the endpoints: remove it")]
    Reserved,
    #[error("the NAT does not translate this flow: check `untranslated` and the zones")]
    Untranslated,
}

impl Chain {
    /// Returns the transactions that give an open flow from inside an external endpoint. The caller
    /// commits them in this order, and may repeat them. A condition fails if an earlier attempt has
    /// got that far, or if an endpoint is in use. Going on is safe in both cases.
    #[doc(hidden)]
    pub fn adoption(
        &self,
        steering: &Steering,
        flow: &FlowTuple,
        external: Endpoint,
    ) -> Result<Vec<Changes>, AdoptionError> {
        let nat = self.nat().filter(|nat| nat.maps_connections());
        let nat = nat.ok_or(AdoptionError::Mapping)?;
        let has_port = match flow.protocol {
            tcp::PROTOCOL | udp::PROTOCOL => external.port != 0,
            other => other == ICMP,
        };
        if !has_port || flow.source.ipv4().and(flow.destination.ipv4()).is_none() {
            return Err(AdoptionError::Protocol);
        }
        if !external.ipv4().is_some_and(|address| nat.in_pool(address)) {
            return Err(AdoptionError::Address);
        }
        if nat.is_untranslated(flow)
            || nat.zones.as_ref().is_some_and(|it| way_out_of_zone(nat, it, flow) == Way::Pass)
        {
            return Err(AdoptionError::Untranslated);
        }
        let ends = Ends::of_flow(self.tenant(), flow, external);
        let is_service = |side| steering.service_map()?.classify(side, &ends.flow_from(side));
        if nat.way_out(flow) != Way::Out
            || nat.static_map.inside_of(flow.protocol, &external).is_some()
            || is_service(Side::Inside).or(is_service(Side::Outside)).is_some()
        {
            return Err(AdoptionError::Reserved);
        }
        let life = if flow.protocol == tcp::PROTOCOL { Life::Established } else { Life::Plain };
        let [mut own, mut other] = [Side::Inside, Side::Outside]
            .map(|side| Changes { slot: ends.slot(steering, side), ..Changes::default() });
        if own.slot == other.slot {
            nat.map_connection(ends, life, &mut own);
            return Ok(vec![own]);
        }
        nat.hold_port(&ends, &mut other);
        own.conditions.push(Condition::Absent(ends.out()));
        let mapping = Mapping { life, ..nat.mapping_to(external, &ends) };
        own.writes.push(put_apart(ends.out(), mapping, nat.idle_s(flow.protocol)));
        Ok(vec![other, own])
    }

    /// Whether the NAT chooses the source of a flow, and could choose this address.
    pub(crate) fn may_map(&self, flow: &FlowTuple, external: Endpoint) -> bool {
        self.nat().zip(external.ipv4()).is_some_and(|(nat, address)| {
            nat.way_out(flow) == Way::Out
                && nat.pools.as_ref().is_none_or(|it| it.of(flow).holds(address))
        })
    }

    /// Returns the adoption that has written an entry of the NAT.
    #[doc(hidden)]
    pub fn adoption_of(&self, steering: &Steering, key: &Key, value: &Value) -> Vec<Changes> {
        let (own, destination) = key.ends();
        let other = Mapping::decode(value).to;
        let is_out = KeyKind::of(key) == Some(KeyKind::NatOut);
        let [source, external] = if is_out { [own, other] } else { [other, own] };
        let flow = FlowTuple { protocol: key.protocol(), source, destination };
        self.adoption(steering, &flow, external).unwrap_or_default()
    }
}

/// Whether an entry has the endpoint in a value of an adoption. Packets may have changed the rest.
#[doc(hidden)]
pub fn is_written(value: &Value, entry: &Entry) -> bool {
    Mapping::decode(value).to == Mapping::decode(&entry.value).to
}

/// Returns the write of one entry without the other.
pub(super) fn put_apart(key: Key, mapping: Mapping, ttl_s: u32) -> Write {
    Write::Put { key, value: set_apart(mapping.encode()), fill: Fill::default(), ttl_s }
}

impl Ends {
    const fn of_flow(tenant: TenantId, flow: &FlowTuple, external: Endpoint) -> Self {
        let FlowTuple { protocol, source: inside, destination: remote } = *flow;
        Self { tenant, protocol, inside, external, remote }
    }

    /// Returns the tuple with which the packets of a side arrive.
    const fn flow_from(&self, side: Side) -> FlowTuple {
        let Self { protocol, inside, external, remote, .. } = *self;
        match side {
            Side::Inside => FlowTuple { protocol, source: inside, destination: remote },
            Side::Outside => FlowTuple { protocol, source: remote, destination: external },
        }
    }

    fn slot(&self, steering: &Steering, side: Side) -> SlotId {
        steering.slot_in_branch(None, self.tenant, side, &self.flow_from(side))
    }
}

impl Nat44 {
    /// Returns a mapping by which the NAT translates nothing, until it has another phase.
    fn mapping_to(&self, to: Endpoint, ends: &Ends) -> Mapping {
        let life = Life::Unused;
        Mapping { to, pool: self.pool.nat(), life, remote: Remote::of(&ends.remote) }
    }

    fn hold_port(&self, ends: &Ends, changes: &mut Changes) {
        let ttl_s = self.idle_s(ends.protocol).saturating_add(MARGIN_S);
        changes.conditions.push(Condition::Absent(ends.back()));
        changes.writes.push(put_apart(ends.back(), self.mapping_to(ends.inside, ends), ttl_s));
    }

    /// Returns the slot of `nat-in` for a packet from outside that needs such an entry.
    fn slot_of_answer(&self, call: &Call<'_>) -> Option<SlotId> {
        let steering = call.steering();
        let tuple = call.packet().tuple();
        let is_answer = call.side() == Side::Outside
            && self.way(call.packet(), tuple) == Way::In
            && steering.service_map().is_none_or(|it| it.classify(Side::Outside, tuple).is_none());
        is_answer.then(|| steering.slot_in_branch(None, call.tenant(), Side::Outside, tuple))
    }
}

/// Returns the connection of an answer, if its entry in this slot lies apart.
fn ends_apart(call: &mut Call<'_>, slot: SlotId) -> Result<Option<Ends>, Halt> {
    let entry = call.peek(slot, &connections::key_of(call.packet()))?;
    Ok(entry.filter(|entry| is_apart(&entry.value)).map(|entry| {
        let answer = call.tuple();
        let flow = FlowTuple { source: Mapping::decode(&entry.value).to, ..answer.reversed() };
        Ends::of_flow(call.tenant(), &flow, answer.destination)
    }))
}

/// Gives an answer the slot of its connection before any function uses it.
#[derive(Debug)]
struct Steerer(Nat44);

impl PacketFunction for Steerer {
    fn process(&self, call: &mut Call<'_>) -> Result<(), Halt> {
        if let Some(slot) = self.0.slot_of_answer(call) {
            let ends = ends_apart(call, slot)?;
            // An earlier pass may have moved the packet by an entry that has ended since.
            call.move_to(ends.map_or(slot, |ends| ends.slot(call.steering(), Side::Inside)));
        }
        call.inner()
    }
}

/// The wrapper of the NAT.
#[derive(Debug)]
struct Translator(Nat44);

impl PacketFunction for Translator {
    fn process(&self, call: &mut Call<'_>) -> Result<(), Halt> {
        if call.side() == Side::Inside {
            return self.send_out(call);
        }
        let Some(slot) = self.0.slot_of_answer(call).filter(|slot| *slot != call.slot()) else {
            return call.inner();
        };
        let is_here =
            |call: &Call<'_>, it: &Ends| it.slot(call.steering(), Side::Inside) == call.slot();
        let ends = ends_apart(call, slot)?.filter(|ends| is_here(call, ends));
        let ends = ends.ok_or(DropReason::NoMapping)?;
        let entry = call.peek(call.slot(), &ends.out())?.and_then(|entry| {
            let mapping = Mapping::decode(&entry.value);
            let value = set_apart(Mapping { to: ends.inside, ..mapping }.encode());
            (mapping.to == ends.external).then_some(Entry { value, ..entry })
        });
        call.keep_from_cache();
        call.run(&Answer { nat: &self.0, entry })
    }
}

impl Translator {
    fn send_out(&self, call: &mut Call<'_>) -> Result<(), Halt> {
        let flow = call.tuple();
        call.inner()?;
        let ends = Ends::of_flow(call.tenant(), &flow, call.tuple().source);
        let steering = call.steering();
        let [own, external] = [ends.inside, ends.external].map(|it| steering.port_like(it.port, 0));
        if own == external || self.0.way(call.packet(), &flow) != Way::Out {
            return Ok(());
        }
        call.keep_from_cache();
        let slot = ends.slot(steering, Side::Outside);
        // The entry can only be lost if an operator has ended it, or has raised the lifetimes.
        match call.peek(slot, &ends.back())?.map(|entry| Mapping::decode(&entry.value).to) {
            Some(holder) if holder == ends.inside => call.renew(slot, &ends.back()),
            Some(_) => return Err(give_up(call, ends.out())?),
            None => return Err(call.commit(slot, |changes| self.0.hold_port(&ends, changes))),
        }
        Ok(())
    }
}

/// Ends a mapping that has lost its port to another one. Its own packets would keep it alive.
fn give_up(call: &mut Call<'_>, key: Key) -> Result<Halt, Halt> {
    let entry = call.peek(call.slot(), &key)?.filter(|entry| is_apart(&entry.value));
    let version = entry.ok_or(DropReason::NoMapping)?.version;
    Ok(call.commit(call.slot(), |changes| {
        changes.conditions.push(Condition::Version(key, version));
        changes.writes.push(Write::Delete(key));
    }))
}

/// Translates an answer as if `nat-in` were this entry.
struct Answer<'a> {
    nat: &'a Nat44,
    entry: Option<Entry>,
}

impl NetworkFunction for Answer<'_> {
    fn name(&self) -> &'static str {
        self.nat.name()
    }

    fn key(&self, _: &Packet<'_>) -> Option<Key> {
        None
    }

    fn process(
        &self,
        now: Time,
        packet: &mut Packet<'_>,
        _: Option<&Entry>,
        changes: &mut Changes,
    ) -> Verdict {
        self.nat.process(now, packet, self.entry.as_ref(), changes)
    }
}
