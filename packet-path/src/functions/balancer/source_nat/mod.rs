//! Source NAT for services: backends see an address of the cluster in place of each client's, so
//! they need no route through the cluster.
//!
//! The function lies between the backends and the whole chain, so rules and limits see the client.
//! Its changes join the balancer's transaction if that has room, and otherwise follow it.
//!
//! **Invariant:** At each backend a source has one holder (P5), because its entry is written only
//! if it is absent. Test: `each_source_has_one_holder_as_in_the_model`.

mod aliases;
mod entries;
mod ports;
mod proxy;
mod settings;
#[cfg(test)]
mod tests;

use crate::extension::{
    self, Call, Counter, Definition, Halt, Loss, PacketFunction, Reason, SettingsError, Setup, Term,
};
use crate::functions::balancer::BACKEND_TAKEN;
use crate::functions::balancer::balanced_life::{Place, Turn, has_ended_handshake, is_aborted};
use crate::functions::balancer::by_service::ByService;
use crate::functions::balancer::load_balancer::entries::ClientFlow;
use crate::functions::balancer::load_balancer::{Choice, Phase, segment};
use crate::nf::decisions::BalancerStep;
use crate::nf::state_key;
use crate::nf::timeouts::Timeouts;
use crate::packet::headers::tcp::{self, Segment};
use crate::packet::parsed::Transport;
use crate::verdict::DropReason;
use aliases::OF_ALIAS;
use entries::partner;
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::{Address, Condition, Endpoint, Entry, Key, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

const GIVEN: Term = Term::new("source-ports-given", "Flows that got a port of source NAT.");
const EXHAUSTED: Term =
    Term::new("no-source-port", "Source NAT found no free port: give the service more addresses.");

pub(crate) static SOURCE_NAT: Definition =
    Definition::new("source-nat", "Shows backends an address of the cluster as the client.", build)
        .in_phase(extension::Phase::Translation)
        .part_of("load-balancer")
        .states(entries::STATES)
        .counters(&[GIVEN, proxy::DELIVERED])
        .reasons(&[EXHAUSTED, proxy::MISSING])
        .losses(&[Loss::of_node("no port of source NAT")]);

fn build(setup: &mut Setup<'_>) -> Result<(), SettingsError> {
    let Some(section) = &setup.chain().load_balancer else { return Ok(()) };
    if !setup.chain().has_source_nat() {
        return Ok(());
    }
    let in_use = settings::addresses_in_use(setup);
    let sharing = section.sharing_backends();
    let mut services = ByService::new(setup);
    let numbered = section.service.iter().enumerate();
    for (number, service) in numbered.filter(|(_, it)| !it.source_nat.is_empty()) {
        let addresses = settings::addresses(service, setup.chain(), &in_use, setup.built().slots())
            .map_err(|why| SettingsError::new(format!("service.{number}.source_nat"), why))?;
        let label = format!("{} {}", service.protocol.name(), service.address);
        let given = setup.counter(&GIVEN, &label);
        let exhausted =
            setup.labelled_reason(&EXHAUSTED, &label).of_class(DropReason::PortsExhausted);
        let shares = sharing.contains(&number);
        let taken = shares.then(|| setup.earlier_reason(&BACKEND_TAKEN, &label)).flatten();
        services.insert(service, Sources { addresses, given, exhausted, taken });
    }
    let timeouts = setup.chain().timeouts;
    let level = setup.built().level();
    setup.wrap_all(SourceNat { services, seed: section.seed, timeouts, level });
    proxy::build(setup);
    Ok(())
}

/// The source NAT of one service.
#[derive(Debug)]
struct Sources {
    addresses: Vec<Address>,
    given: Counter,
    exhausted: Reason,
    /// The balancer's reason to refuse a second flow, if the service shares backends.
    taken: Option<Counter>,
}

#[derive(Debug)]
struct SourceNat {
    services: ByService<Sources>,
    seed: u64,
    timeouts: Timeouts,
    level: Arc<AtomicU32>,
}

impl PacketFunction for SourceNat {
    fn process(&self, call: &mut Call<'_>) -> Result<(), Halt> {
        let FlowTuple { protocol, source, destination } = call.tuple();
        let map = call.steering().service_map();
        let is_own = |end: Endpoint| map.is_some_and(|map| map.is_source(&end.address));
        match call.side() {
            _ if is_own(source) => Err(DropReason::NatSource.into()),
            Side::Inside if is_own(destination) => self.answer(call),
            Side::Inside => call.inner(),
            Side::Outside if is_own(destination) => Err(without_flow(call)),
            Side::Outside => match self.services.get(protocol, &destination) {
                Some(sources) => self.serve(call, sources),
                None => call.inner(),
            },
        }
    }
}

impl SourceNat {
    /// Runs the chain for a client's packet, and then translates it.
    fn serve(&self, call: &mut Call<'_>, sources: &Sources) -> Result<(), Halt> {
        let flow = ClientFlow::of(call.packet());
        // A connection keeps its alias when the service no longer shares backends.
        let is_open =
            flow.protocol == tcp::PROTOCOL && segment(call.packet()) != Some(Segment::Syn);
        let alias = match sources.taken.is_some() || is_open {
            true => aliases::find(call, flow, &self.timeouts)?,
            false => None,
        };
        let mut seen = flow;
        if let Some(alias) = &alias {
            seen.client = Choice::decode(&alias.value).to;
            call.packet_mut().tuple_mut().source = seen.client;
        }
        if let Err(halt) = call.inner() {
            if halt.dropped_as() == Some(DropReason::NoBackend) {
                self.follow_abort(call, seen.key())?;
            }
            let needs_alias = sources.taken.is_some()
                && halt.own_reason() == sources.taken
                && aliases::may_open(call)
                && self.level.load(Ordering::Relaxed) >= aliases::LEVEL;
            return Err(match needs_alias {
                true => aliases::replace(call, flow, alias.as_ref(), &self.timeouts)?,
                false => halt,
            });
        }
        self.request(call, sources, seen, if alias.is_some() { OF_ALIAS } else { 0 })?;
        if let Some(alias) = &alias {
            let turn = Turn::of_client(call.packet(), Choice::decode(&alias.value).phase, alias);
            self.follow(call, turn, aliases::key(flow), alias);
        }
        Ok(())
    }

    /// Replaces the source of a packet that goes to its backend. The balancer has seen `flow`, and
    /// `epoch` is that of the source's entries.
    fn request(
        &self,
        call: &mut Call<'_>,
        sources: &Sources,
        flow: ClientFlow,
        epoch: u64,
    ) -> Result<(), Halt> {
        let FlowTuple { protocol, source: client, destination: backend } = call.tuple();
        let key = state_key::source_of_client(call.tenant(), protocol, client, backend);
        let Some(entry) = call.read(call.slot(), &key)? else {
            return self.open(call, sources, key, epoch);
        };
        let Choice { to: source, phase, epoch: stored } = Choice::decode(&entry.value);
        let is_removed =
            !sources.addresses.contains(&source.address) && !is_of_newer_settings(call, flow)?;
        if is_removed && protocol == tcp::PROTOCOL && segment(call.packet()) != Some(Segment::Syn) {
            // The backend knows the connection only by this source, so its reset needs it.
            if segment(call.packet()).is_some_and(|it| it != Segment::Reset) {
                return Err(self.abort(call, flow)?);
            }
        } else if is_removed || stored != epoch {
            ports::begin_search(call);
            call.request_if_room(1, |changes| {
                changes.conditions.push(Condition::Version(key, entry.version));
                changes.writes.extend([key, partner(&key, source)].map(Write::Delete));
            });
            return Ok(());
        }
        let turn = Turn::of_client(call.packet(), phase, &entry);
        self.follow(call, turn, key, &entry);
        call.packet_mut().tuple_mut().source = source;
        Ok(())
    }

    /// Requests a source for a flow without one. A connection from before source NAT gets none.
    fn open(
        &self,
        call: &mut Call<'_>,
        sources: &Sources,
        key: Key,
        epoch: u64,
    ) -> Result<(), Halt> {
        let segment = segment(call.packet());
        let balancing = call.decisions().balancing;
        let is_new = balancing == Some(BalancerStep::Opens);
        let leaves_backend = balancing == Some(BalancerStep::Moves);
        let is_udp = call.packet().parsed.transport == Transport::Udp;
        let is_chosen = is_new || leaves_backend || ports::is_searching(call);
        if !(is_udp || is_chosen || segment == Some(Segment::Syn) && !is_established(call)?) {
            return Ok(());
        }
        ports::begin_search(call);
        let source = ports::search(call, &key, &sources.addresses, self.seed)?;
        let source = source.ok_or(sources.exhausted.drop())?;
        let port = partner(&key, source);
        // Of two first packets only one writes the choice, which saves the second condition.
        let absent = &[port, key][..if is_new { 1 } else { 2 }];
        let (of_client, of_backend) = Phase::at_first(segment);
        let is_requested = call.request_if_room(absent.len(), |changes| {
            changes.conditions.extend(absent.iter().copied().map(Condition::Absent));
            for (key, to, phase) in [(key, source, of_client), (port, key.ends().0, of_backend)] {
                changes.writes.push(Choice { to, phase, epoch }.put(key, &self.timeouts));
            }
        });
        if is_requested {
            call.count_commit(sources.given, 1);
        }
        Ok(())
    }

    /// Gives a backend's answer the client as its destination, and runs the chain.
    fn answer(&self, call: &mut Call<'_>) -> Result<(), Halt> {
        let FlowTuple { protocol, source: backend, destination: source } = call.tuple();
        let key = state_key::source_port(call.tenant(), protocol, source, backend);
        let entry = call.read(call.slot(), &key)?.ok_or_else(|| without_flow(call))?;
        let Choice { to: client, phase, epoch } = Choice::decode(&entry.value);
        call.packet_mut().tuple_mut().destination = client;
        call.inner()?;
        // The flow has left this backend, so the balancer has not translated the answer.
        if call.tuple().source == backend {
            return Err(without_flow(call));
        }
        let turn = Turn::of_backend(call.packet(), phase, &entry);
        self.follow(call, turn, key, &entry);
        if epoch == OF_ALIAS { self.answer_alias(call) } else { Ok(()) }
    }

    /// Gives an answer to an alias the port of its client.
    #[cold]
    fn answer_alias(&self, call: &mut Call<'_>) -> Result<(), Halt> {
        let FlowTuple { protocol, source: service, destination: client } = call.tuple();
        let key =
            aliases::holder_key(ClientFlow { tenant: call.tenant(), protocol, client, service });
        let entry = call.read(call.slot(), &key)?.ok_or_else(|| without_flow(call))?;
        let Choice { to, phase, .. } = Choice::decode(&entry.value);
        call.packet_mut().tuple_mut().destination = to;
        let turn = Turn::of_backend(call.packet(), phase, &entry);
        self.follow(call, turn, key, &entry);
        Ok(())
    }

    /// Requests the next phase of a connection. `entry` is that of the packet's sender.
    fn follow(&self, call: &mut Call<'_>, turn: Option<Turn>, key: Key, entry: &Entry) {
        let Some(turn) = turn else { return };
        let other = other_place(&key, entry);
        call.request_if_room(1, |changes| turn.request(key, entry, other, &self.timeouts, changes));
    }

    /// Closes a connection for all nodes, and then tells its client.
    #[cold]
    fn abort(&self, call: &mut Call<'_>, flow: ClientFlow) -> Result<Halt, Halt> {
        let open = call.peek(call.slot(), &flow.key())?.filter(|it| !is_aborted(&it.value));
        if let Some(open) = open {
            return Ok(
                call.commit(call.slot(), |it| flow.turn(Turn::ABORT, &open, &self.timeouts, it))
            );
        }
        self.follow_abort(call, flow.key())?;
        Ok(Halt::from(DropReason::NoState).rejecting())
    }

    /// Closes a connection that the balancer has reset. It would hold its port for hours.
    fn follow_abort(&self, call: &mut Call<'_>, choice: Key) -> Result<(), Halt> {
        let aborted = call.peek(call.slot(), &choice)?.filter(|it| is_aborted(&it.value));
        let Some(aborted) = aborted else { return Ok(()) };
        let client = choice.ends().0;
        let backend = Choice::decode(&aborted.value).to;
        let key = state_key::source_of_client(call.tenant(), choice.protocol(), client, backend);
        let open = call.peek(call.slot(), &key)?.filter(|it| !is_aborted(&it.value));
        let Some(open) = open else { return Ok(()) };
        Err(call.commit(call.slot(), |changes| {
            // A SYN may open the next connection meanwhile.
            changes.conditions.push(Condition::Version(choice, aborted.version));
            Turn::ABORT.request(key, &open, other_place(&key, &open), &self.timeouts, changes);
        }))
    }
}

/// Whether another node has opened a flow under settings that this node lacks yet.
#[cold]
fn is_of_newer_settings(call: &mut Call<'_>, flow: ClientFlow) -> Result<bool, Halt> {
    let choice = call.peek(call.slot(), &flow.key())?.map(|it| Choice::decode(&it.value));
    let balancer = super::balancer_in(call.built_in());
    Ok(choice.zip(balancer).is_some_and(|(choice, balancer)| choice.epoch > balancer.epoch()))
}

fn other_place(key: &Key, entry: &Entry) -> Place {
    Place { key: partner(key, Choice::decode(&entry.value).to), to: key.ends().0 }
}

/// Whether a client's packet belongs to an established connection, as a late copy of its SYN does.
fn is_established(call: &mut Call<'_>) -> Result<bool, Halt> {
    let FlowTuple { protocol, source: client, destination: backend } = call.tuple();
    let key = state_key::balance_reply(call.tenant(), protocol, client, backend);
    let reply = call.peek(call.slot(), &key)?;
    Ok(reply.is_some_and(|reply| has_ended_handshake(&reply.value)))
}

fn without_flow(call: &Call<'_>) -> Halt {
    match call.packet().parsed.transport {
        Transport::IcmpError { .. } => DropReason::IcmpUnrelated.into(),
        _ => DropReason::NoState.into(),
    }
}
