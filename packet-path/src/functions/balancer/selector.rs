//! Decides for a client's packet whether its flow keeps its backend, gets a new one, or is reset.
//!
//! **Invariant:** A node never undoes a choice that was made under newer verdicts or settings than
//! its own (L3). Test: `a_node_with_an_old_verdict_leaves_newer_connections_alone`.
//!
//! **Invariant:** A client's endpoint reaches a backend through one service at a time, because the
//! answers name no service. Test: `a_shared_backend_answers_as_the_service_of_each_flow`.

use super::choice::Candidates;
use super::{BACKEND_DOWN, BACKEND_TAKEN, SERVICE_DOWN, settings};
use crate::chain::Function;
use crate::config::chain::{BalancingMethod, ServiceConfig};
use crate::extension::{Call, Halt, PacketFunction, Reason, SettingsError, Setup};
use crate::functions::balancer::balanced_life::{self, Turn};
use crate::functions::balancer::load_balancer::entries::{Chosen, ClientFlow, REVISION_WORD};
use crate::functions::balancer::load_balancer::{Choice, LoadBalancer, Phase, Table, segment};
use crate::packet::headers::tcp::Segment;
use crate::packet::parsed::Transport;
use crate::siphash::siphash;
use crate::verdict::DropReason;
use core::ops::Range;
use nearstate_placement::Side;
use nearstate_store::{Condition, Endpoint, Entry, Write};
use std::collections::BTreeMap;

/// The stage around the load balancer.
#[derive(Debug)]
struct Selector {
    /// The services that need more than a hash, by protocol and endpoint.
    policies: BTreeMap<(u8, Endpoint), Policy>,
    memory_words: usize,
}

/// How one service treats its flows.
#[derive(Debug)]
struct Policy {
    method: BalancingMethod,
    keeps_connections: bool,
    shares_backends: bool,
    /// Whether the choice follows more than a hash of the flow and the settings.
    is_adaptive: bool,
    /// The words of a pipe's memory for least connections, one for each backend.
    picks: Range<usize>,
    backend_down: Reason,
    service_down: Reason,
    backend_taken: Reason,
}

pub(super) fn build(setup: &mut Setup<'_>) -> Result<(), SettingsError> {
    let Some(section) = &setup.chain().load_balancer else { return Ok(()) };
    settings::check(&section.service)?;
    let shared = section.shared_backends();
    let mut selector = Selector { policies: BTreeMap::new(), memory_words: 0 };
    for service in &section.service {
        let mut backends = service.backends.iter();
        let shares = backends.any(|it| shared.contains(&(service.protocol.number(), it.endpoint)));
        if shares || service.check.is_some() || is_adaptive(service, setup) {
            selector.add(service, shares, setup);
        }
    }
    if !selector.policies.is_empty() {
        setup.wrap_whole(selector);
    }
    Ok(())
}

fn is_adaptive(service: &ServiceConfig, setup: &Setup<'_>) -> bool {
    service.method != BalancingMethod::Hash || setup.chain().function_names().contains(&"feedback")
}

impl Selector {
    fn add(&mut self, service: &ServiceConfig, shares_backends: bool, setup: &mut Setup<'_>) {
        let ServiceConfig { protocol, address, method, .. } = *service;
        let first_word = self.memory_words;
        if method == BalancingMethod::LeastConnections {
            self.memory_words += service.backends.len();
        }
        let is_adaptive = is_adaptive(service, setup);
        let label = format!("{} {address}", protocol.name());
        let mut reason = |term| setup.labelled_reason(term, &label).of_class(DropReason::NoBackend);
        let policy = Policy {
            method,
            keeps_connections: service.check.as_ref().is_some_and(|it| it.keeps_connections),
            shares_backends,
            is_adaptive,
            picks: first_word..self.memory_words,
            backend_down: reason(&BACKEND_DOWN),
            service_down: reason(&SERVICE_DOWN),
            backend_taken: reason(&BACKEND_TAKEN),
        };
        let endpoint = Endpoint::new(address.ip(), address.port());
        self.policies.insert((protocol.number(), endpoint), policy);
    }

    /// Returns the request in a packet. Answers, errors and resets never choose a backend.
    fn request<'a, 'c: 'a>(&'a self, call: &Call<'c>) -> Option<Request<'a>> {
        let packet = call.packet();
        let segment = segment(packet);
        let is_error = matches!(packet.parsed.transport, Transport::IcmpError { .. });
        if packet.side == Side::Inside || is_error || segment == Some(Segment::Reset) {
            return None;
        }
        let flow = ClientFlow::of(packet);
        let policy = self.policies.get(&(flow.protocol, flow.service))?;
        let balancer = call.built_in().iter().find_map(|function| match function {
            Function::LoadBalancer(balancer) => Some(balancer),
            _ => None,
        })?;
        let table = balancer.service(flow.protocol, &flow.service)?;
        Some(Request { policy, balancer, table, flow, segment })
    }
}

impl PacketFunction for Selector {
    fn process(&self, call: &mut Call<'_>) -> Result<(), Halt> {
        let Some(request) = self.request(call) else { return call.inner() };
        let entry = call.peek(call.slot(), &request.flow.key())?;
        match &entry {
            Some(entry) if request.keeps_backend(call, entry)? => call.inner(),
            old => request.choose(call, old.as_ref()),
        }
    }

    fn memory_words(&self) -> usize {
        self.memory_words
    }
}

/// A packet of a client, with its service.
struct Request<'a> {
    policy: &'a Policy,
    balancer: &'a LoadBalancer,
    table: &'a Table,
    flow: ClientFlow,
    segment: Option<Segment>,
}

impl Request<'_> {
    /// Whether the flow goes on with the backend in its entry. Halts if the client gets a reset.
    fn keeps_backend(&self, call: &mut Call<'_>, entry: &Entry) -> Result<bool, Halt> {
        if balanced_life::is_aborted(&entry.value) && self.segment != Some(Segment::Syn) {
            return Err(self.policy.backend_down.reject());
        }
        let choice = Choice::decode(&entry.value);
        if choice.epoch > self.balancer.epoch() {
            return Ok(true);
        }
        let Some(backend) = self.table.number_of(&choice.to) else {
            // The balancer itself ends the connections of a removed backend.
            return Ok(self.segment.is_some_and(|segment| segment != Segment::Syn));
        };
        let opens_another = self.segment == Some(Segment::Syn) && choice.phase != Phase::Opening;
        if opens_another && self.table.backends[backend].weight == 0 {
            return Ok(false);
        }
        let health = self.table.standings[backend].health();
        if !health.is_avoided {
            if self.segment == Some(Segment::Syn) && entry.value.0[REVISION_WORD] < health.revision
            {
                return Err(self.confirm(call, entry, health.revision)?);
            }
            // Without this, a client that reuses its ports would never follow the method.
            let may_move = opens_another && self.policy.is_adaptive;
            return Ok(!(may_move && self.backend_phase(call, choice)? == Some(Phase::Closed)));
        }
        if entry.value.0[REVISION_WORD] > health.revision {
            // This node may skip the verdict that the backend is up, and then empties no cache.
            call.keep_from_cache();
            return Ok(true);
        }
        call.remark(|| format!("backend {} is down", choice.to));
        let keeps = self.policy.keeps_connections;
        match self.segment {
            None => Ok(false),
            // A late copy of the SYN must not move a connection that is kept.
            Some(Segment::Syn) => {
                Ok(keeps && self.backend_phase(call, choice)? == Some(Phase::Plain))
            }
            Some(_) if keeps => Ok(true),
            Some(_) => Err(self.abort(call, entry)),
        }
    }

    /// Notes that the backend is up by this revision. Otherwise a node that has missed the verdict
    /// would reset the connection that a SYN opens with the old entries.
    fn confirm(&self, call: &mut Call<'_>, entry: &Entry, revision: u64) -> Result<Halt, Halt> {
        let reply_key = self.flow.reply_key(Choice::decode(&entry.value).to);
        let reply = call.peek(call.slot(), &reply_key)?.map(|reply| (reply_key, reply));
        let timeouts = self.balancer.timeouts();
        Ok(call.commit(call.slot(), |changes| {
            for (key, found) in [(self.flow.key(), *entry)].into_iter().chain(reply) {
                changes.conditions.push(Condition::Version(key, found.version));
                changes.writes.push(balanced_life::revise(key, found.value, revision, timeouts));
            }
        }))
    }

    fn backend_phase(&self, call: &mut Call<'_>, choice: Choice) -> Result<Option<Phase>, Halt> {
        let reply = call.peek(call.slot(), &self.flow.reply_key(choice.to))?;
        Ok(reply.map(|reply| Choice::decode(&reply.value).phase))
    }

    /// Ends the connection for all nodes. The packet's next pass tells the client.
    fn abort(&self, call: &mut Call<'_>, entry: &Entry) -> Halt {
        let timeouts = self.balancer.timeouts();
        call.commit(call.slot(), |changes| self.flow.turn(Turn::ABORT, entry, timeouts, changes))
    }

    /// Gives the flow a backend, in place of that in its `old` entry.
    fn choose(&self, call: &mut Call<'_>, old: Option<&Entry>) -> Result<(), Halt> {
        let number = self.free_backend(call)?;
        let backend = self.table.backends[number].endpoint;
        if old.is_some_and(|old| Choice::decode(&old.value).to == backend) {
            if self.segment == Some(Segment::Syn) {
                // The next segment may get a reset, because the backend is down.
                call.keep_from_cache();
            }
            return call.inner();
        }
        let method = self.policy.method;
        call.remark(|| format!("the load balancer chooses backend {backend} by {}", method.name()));
        let revision = self.table.standings[number].health().revision;
        let chosen =
            Chosen { backend, segment: self.segment, epoch: self.balancer.epoch(), revision };
        let step = call.request(|changes| {
            let step = self.flow.open(chosen, old, self.balancer.timeouts(), changes);
            if self.policy.shares_backends {
                changes.conditions.push(Condition::Absent(self.flow.reply_key(backend)));
            }
            step
        })?;
        call.decisions().balancing = Some(step);
        call.packet_mut().tuple_mut().destination = backend;
        Ok(())
    }

    /// Returns the method's backend, or its second choice if the client uses the first otherwise.
    fn free_backend(&self, call: &mut Call<'_>) -> Result<usize, Halt> {
        let all = Candidates { table: self.table, except: None };
        let first = self.by_method(call, all).ok_or(self.policy.service_down.reject())?;
        if self.claims(call, first)? {
            return Ok(first);
        }
        let may_differ = !self.policy.method.keeps_clients();
        match (Candidates { except: Some(first), ..all }).by_hash(self.hash()) {
            Some(second) if may_differ && self.claims(call, second)? => Ok(second),
            _ => Err(self.policy.backend_taken.reject()),
        }
    }

    fn hash(&self) -> u64 {
        match self.policy.method.keeps_clients() {
            true => siphash(self.balancer.hash_key(), &self.flow.client.address.octets()),
            false => self.balancer.hash_of(self.flow),
        }
    }

    fn by_method(&self, call: &mut Call<'_>, candidates: Candidates<'_>) -> Option<usize> {
        if self.policy.method != BalancingMethod::LeastConnections {
            return candidates.by_hash(self.hash());
        }
        // A packet may pass several times before its commit, and must count once.
        let earlier = (*call.memo() as usize).checked_sub(1);
        let least = earlier.filter(|backend| candidates.contains(*backend)).or_else(|| {
            candidates.least_loaded(self.hash(), call.memory().get_mut(self.policy.picks.clone())?)
        })?;
        *call.memo() = least as u32 + 1;
        Some(least)
    }

    /// Whether the client may have this backend. Removes its ended flow through another service.
    fn claims(&self, call: &mut Call<'_>, backend: usize) -> Result<bool, Halt> {
        if !self.policy.shares_backends {
            return Ok(true);
        }
        let reply_key = self.flow.reply_key(self.table.backends[backend].endpoint);
        let Some(reply) = call.peek(call.slot(), &reply_key)? else { return Ok(true) };
        let rival = ClientFlow { service: Choice::decode(&reply.value).to, ..self.flow };
        if rival.service == self.flow.service {
            return Ok(true);
        }
        let request = call.peek(call.slot(), &rival.key())?;
        if request.is_some_and(|request| !balanced_life::has_ended(&request.value, &reply.value)) {
            return Ok(false);
        }
        // Each change that opens the rival again, or moves it, also writes its backend's entry.
        Err(call.commit(call.slot(), |changes| {
            changes.conditions.push(Condition::Version(reply_key, reply.version));
            changes.writes.extend([rival.key(), reply_key].map(Write::Delete));
        }))
    }
}
