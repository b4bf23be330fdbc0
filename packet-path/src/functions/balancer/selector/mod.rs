//! Decides for a client's packet whether its flow keeps its backend, gets a new one, or is reset.
//!
//! **Invariant:** A node never undoes a choice that was made under newer verdicts or settings than
//! its own (L3). Test: `a_node_with_an_old_verdict_leaves_newer_connections_alone`.
//!
//! **Invariant:** A client's endpoint reaches a backend through one service at a time, because the
//! answers name no service. Test: `a_shared_backend_answers_as_the_service_of_each_flow`.

mod memo;
mod retry;
mod spill;

use super::by_service::ByService;
use super::choice::Candidates;
use super::limits::Accountant;
use super::policy::Policy;
use super::{affinity, balancer_in, settings};
use crate::config::chain::BalancingMethod;
use crate::extension::{Call, Halt, PacketFunction, SettingsError, Setup};
use crate::functions::balancer::balanced_life::{self, Turn};
use crate::functions::balancer::load_balancer::entries::{Chosen, ClientFlow, REVISION_WORD};
use crate::functions::balancer::load_balancer::{Choice, LoadBalancer, Phase, Table, segment};
use crate::packet::headers::tcp::Segment;
use crate::packet::parsed::Transport;
use crate::siphash::siphash;
use crate::verdict::DropReason;
use memo::Memo;
use nearstate_placement::Side;
use nearstate_store::{Condition, Entry, Write};
use retry::Retry;

/// The stage around the load balancer.
#[derive(Debug)]
struct Selector {
    /// The services that need more than a hash.
    policies: ByService<Policy>,
    memory_words: usize,
    has_retries: bool,
}

pub(super) fn build(setup: &mut Setup<'_>) -> Result<(), SettingsError> {
    let Some(section) = &setup.chain().load_balancer else { return Ok(()) };
    let sharing = section.sharing_backends();
    settings::check(setup.chain(), &sharing)?;
    let mut limited = ByService::new(setup);
    let has_retries = section.service.iter().any(|service| service.retries > 0);
    let mut selector = Selector { policies: ByService::new(setup), memory_words: 0, has_retries };
    for (number, service) in section.service.iter().enumerate() {
        let shares = sharing.contains(&number);
        if let Some(policy) = Policy::of(service, shares, selector.memory_words, setup) {
            selector.memory_words = policy.picks.end;
            policy.limits.iter().for_each(|limits| limited.insert(service, limits.clone()));
            selector.policies.insert(service, policy);
        }
    }
    if !selector.policies.is_empty() {
        setup.wrap_whole(selector);
    }
    affinity::build(setup);
    if !limited.is_empty() {
        setup.wrap("chain", Accountant(limited));
    }
    Ok(())
}

impl Selector {
    /// Returns the request in a packet. Answers, errors and resets never choose a backend.
    fn request<'a, 'c: 'a>(&'a self, call: &Call<'c>) -> Option<Request<'a>> {
        let packet = call.packet();
        let segment = segment(packet);
        let is_error = matches!(packet.parsed.transport, Transport::IcmpError { .. });
        if packet.side == Side::Inside || is_error || segment == Some(Segment::Reset) {
            return None;
        }
        self.request_of(call, ClientFlow::of(packet), segment)
    }

    #[inline(always)]
    fn request_of<'a, 'c: 'a>(
        &'a self,
        call: &Call<'c>,
        flow: ClientFlow,
        segment: Option<Segment>,
    ) -> Option<Request<'a>> {
        let policy = self.policies.get(flow.protocol, &flow.service)?;
        let balancer = balancer_in(call.built_in())?;
        let table = balancer.service(flow.protocol, &flow.service)?;
        Some(Request { policy, balancer, table, flow, segment })
    }
}

impl PacketFunction for Selector {
    fn process(&self, call: &mut Call<'_>) -> Result<(), Halt> {
        let Some(request) = self.request(call) else {
            if self.has_retries {
                self.hide_refusal(call)?;
            }
            return call.inner();
        };
        if request.policy.method == BalancingMethod::EachDatagram {
            return request.send_datagram(call);
        }
        let entry = call.peek(call.slot(), &request.flow.key())?;
        let retry = if self.has_retries { request.retry(call, entry.as_ref())? } else { None };
        match &entry {
            Some(entry) if retry.is_none() && request.keeps_backend(call, entry)? => call.inner(),
            old => request.choose(call, old.as_ref(), retry),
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
            return self.keeps_unknown_backend(call, choice);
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

    /// Does the same for a backend that this chain lacks.
    #[cold]
    fn keeps_unknown_backend(&self, call: &mut Call<'_>, choice: Choice) -> Result<bool, Halt> {
        let is_open = self.segment.is_some_and(|segment| segment != Segment::Syn);
        // This node may not know the newest addresses of a name yet.
        if self.policy.has_names
            && self.segment.is_some()
            && (is_open || self.backend_phase(call, choice)?.is_some_and(|it| it != Phase::Closed))
        {
            return Err(self.policy.backend_down.of_class(DropReason::TcpState).drop());
        }
        // The balancer itself ends the connections of a removed backend.
        Ok(is_open)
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
    fn choose(
        &self,
        call: &mut Call<'_>,
        old: Option<&Entry>,
        retry: Option<Retry>,
    ) -> Result<(), Halt> {
        let number = self.free_backend(call, retry)?;
        let backend = self.table.end_of(number, &self.flow.service);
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
        if let Some(retry) = retry {
            retry.note(call, &self.flow.reply_key(backend));
        }
        call.decisions().balancing = Some(step);
        call.packet_mut().tuple_mut().destination = backend;
        Ok(())
    }

    /// Gives one datagram a backend. The flow has only an entry for the answers of each backend.
    fn send_datagram(&self, call: &mut Call<'_>) -> Result<(), Halt> {
        let backend = self.table.end_of(self.free_backend(call, None)?, &self.flow.service);
        let key = self.flow.reply_key(backend);
        let found = call.read(call.slot(), &key)?;
        if found.is_none_or(|entry| Choice::decode(&entry.value).to != self.flow.service) {
            let epoch = self.balancer.epoch();
            let choice = Choice { to: self.flow.service, phase: Phase::Plain, epoch };
            let unchanged = |entry: Entry| Condition::Version(key, entry.version);
            call.request(|changes| {
                changes.conditions.push(found.map_or(Condition::Absent(key), unchanged));
                changes.writes.push(choice.put(key, self.balancer.timeouts()));
            })?;
        }
        call.keep_from_cache();
        call.packet_mut().tuple_mut().destination = backend;
        Ok(())
    }

    fn candidates(&self, call: &Call<'_>) -> Candidates<'_> {
        Candidates::new(self.table, self.policy, call.now())
    }

    /// Returns the method's backend, or its second choice if the client uses the first otherwise.
    fn free_backend(&self, call: &mut Call<'_>, retry: Option<Retry>) -> Result<usize, Halt> {
        let all = self.candidates(call).without(retry.map(|it| it.failed));
        let hash = self.hash();
        let remembered = self.remembered(call)?.filter(|backend| all.contains(*backend));
        let first = remembered.or_else(|| match retry {
            Some(retry) => all.after(retry.failed, hash),
            None => self.by_method(call, all, hash),
        });
        let mut first = first.ok_or(self.policy.service_down.reject())?;
        if let Some(limits) = &self.policy.limits {
            let is_bound = remembered.is_some() || self.policy.method.keeps_clients();
            let found = self.with_room(call, limits, first, (!is_bound).then_some(all))?;
            // Without room elsewhere, a repeated SYN tries its own backend again.
            first = found.or(retry.map(|it| it.failed)).ok_or(limits.full.drop())?;
        }
        if self.claims(call, first)? {
            return Ok(first);
        }
        let may_differ = !self.policy.method.keeps_clients() && !self.policy.has_affinity;
        match all.without(Some(first)).by_hash(hash) {
            Some(second) if may_differ && self.claims(call, second)? => Ok(second),
            _ => Err(self.policy.backend_taken.reject()),
        }
    }

    fn remembered(&self, call: &mut Call<'_>) -> Result<Option<usize>, Halt> {
        if !self.policy.has_affinity {
            return Ok(None);
        }
        let flow = ClientFlow { service: self.table.address, ..self.flow };
        Ok(affinity::backend_of(call, flow)?.and_then(|it| self.table.number_of(&it)))
    }

    fn hash(&self) -> u64 {
        match self.policy.method.keeps_clients() {
            true => siphash(self.balancer.hash_key(), &self.flow.client.address.octets()),
            false => self.balancer.hash_of(self.flow),
        }
    }

    fn by_method(
        &self,
        call: &mut Call<'_>,
        candidates: Candidates<'_>,
        hash: u64,
    ) -> Option<usize> {
        if self.policy.picks.is_empty() {
            return candidates.by_hash(hash);
        }
        // A packet may pass several times before its commit, and must count once.
        let memo = Memo::of(call);
        let picked = memo.picked.filter(|backend| candidates.contains(*backend)).or_else(|| {
            let picks = call.memory().get_mut(self.policy.picks.clone())?;
            match self.policy.method {
                BalancingMethod::LeastConnections => candidates.least_loaded(hash, picks),
                _ => candidates.in_turn(picks),
            }
        });
        Memo { picked, ..memo }.keep(call);
        picked
    }

    /// Whether the client may have this backend. Removes its ended flow through another service.
    fn claims(&self, call: &mut Call<'_>, backend: usize) -> Result<bool, Halt> {
        if !self.policy.shares_backends {
            return Ok(true);
        }
        let reply_key = self.flow.reply_key(self.table.end_of(backend, &self.flow.service));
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
