//! The event loop of a simulation: takes the next event and runs the process that it concerns.
//!
//! One process runs at a time, until it has nothing left to do at that moment. Its packets arrive
//! later, so the order of two processes that run at the same moment has no effect on them. It
//! follows from the seed anyway.

use crate::dice::Dice;
use crate::log;
use crate::processes::kernel_path::{Interface, Remains};
use crate::processes::process::Process;
use crate::processes::shared_settings::Common;
use crate::processes::startup::Origin;
use crate::world::host::{BackgroundTask, ClockRate, Disk, Hardware};
use crate::world::network::{Arrival, HostId};
use nearstate_nf_node::service::join::identify::Identity;
use nearstate_store::Time;
use nearstate_store::disk::model_disk::ModelDisk;
use std::collections::BTreeMap;

/// Interval at which a process checks its timers: the resolution of its runtime.
const TICK_NS: u64 = 1_000_000;

/// Scheduled events.
enum Event<O> {
    Arrival(Arrival),
    /// The process with this number checks its timers.
    Tick(HostId, u64),
    /// A process continues after a hold-up or a pause.
    Resume(HostId),
    /// A background task continues.
    Compute(HostId, u64, BackgroundTask),
    /// An event of the caller.
    Order(O),
}

/// The state of a host, with at most one process.
pub(crate) struct HostState {
    pub(crate) id: HostId,
    pub(crate) hardware: Hardware,
    pub(crate) process: Option<Process>,
    /// The process is paused or busy until this time.
    pub(crate) busy_until: Time,
    /// Background tasks of its process that wait to be woken.
    waiting: Vec<BackgroundTask>,
    remains: Option<Remains>,
}

impl HostState {
    /// Returns the interface that takes packets on this host, if there is one.
    pub(crate) fn interface(&self, now: Time) -> Option<Interface> {
        let running = self.process.as_ref().and_then(Process::interface);
        running.or_else(|| self.remains.as_ref()?.interface(now))
    }
}

/// The event loop; see the module documentation. `O` is the type of the caller's events.
pub(crate) struct Simulation<O> {
    pub(crate) now: Time,
    due: BTreeMap<(Time, u64), Event<O>>,
    last: u64,
    pub(crate) common: Common,
    pub(crate) hosts: Vec<HostState>,
    pub(crate) dice: Dice,
    processes_started: u64,
    /// Number of leases that expired while their owner was paused.
    pub(crate) straddled: u64,
}

impl<O> Simulation<O> {
    /// Creates hosts without processes.
    pub(crate) fn new(common: Common, rates: &[ClockRate], mut dice: Dice) -> Self {
        let hosts = (1..).zip(rates).map(|(id, rate)| {
            let disk = Disk::new(dice.word());
            let hardware = Hardware { rate: *rate, disk, key: None, is_old: false };
            HostState {
                id: HostId(id),
                hardware,
                process: None,
                busy_until: Time(0),
                waiting: Vec::new(),
                remains: None,
            }
        });
        let hosts = hosts.collect();
        let now = Time(0);
        let due = BTreeMap::new();
        let last = 0;
        Self { now, due, last, common, hosts, dice, processes_started: 0, straddled: 0 }
    }

    fn at(&mut self, at: Time, event: Event<O>) {
        self.last += 1;
        self.due.insert((at.max(self.now), self.last), event);
    }

    /// Schedules an event of the caller.
    pub(crate) fn order(&mut self, at: Time, order: O) {
        self.at(at, Event::Order(order));
    }

    pub(crate) fn host_state(&mut self, host: HostId) -> &mut HostState {
        &mut self.hosts[usize::from(host.0) - 1]
    }

    /// Returns all running processes.
    pub(crate) fn processes(&self) -> impl Iterator<Item = (HostId, &Process)> {
        self.hosts
            .iter()
            .filter_map(|host_state| Some((host_state.id, host_state.process.as_ref()?)))
    }

    /// Returns all running processes, to change them.
    pub(crate) fn processes_mut(&mut self) -> impl Iterator<Item = &mut Process> {
        self.hosts.iter_mut().filter_map(|host_state| host_state.process.as_mut())
    }

    /// Starts a process on an empty host.
    pub(crate) fn begin(&mut self, host: HostId, origin: Origin) {
        self.processes_started += 1;
        log::set_now(self.now);
        let number = self.processes_started;
        let dice = Dice::new(self.dice.word());
        let now = self.now;
        let common = self.common.clone();
        let host_state = self.host_state(host);
        assert!(host_state.process.is_none(), "a host has one process at a time");
        let process = Process::begin(number, host_state, origin, common, dice);
        (host_state.process, host_state.busy_until) = (Some(process), now);
        self.at(now, Event::Tick(host, number));
    }

    /// Ends the process of a host, and returns its identity if it had one. Without `power` its
    /// peers get no reset, and unsynced writes are lost.
    pub(crate) fn end(&mut self, host: HostId, power: bool) -> Option<Option<Identity>> {
        let process = self.host_state(host).process.take()?;
        let identity = process.identity();
        self.common.network.end(host, power);
        // Its background tasks end with it.
        let number = process.number;
        self.due.retain(|_, event| !matches!(event, Event::Compute(_, of, _) if *of == number));
        self.host_state(host).waiting.clear();
        let interface = process.interface().filter(|_| power);
        self.host_state(host).remains = Remains::after(self.now, interface, || process.end());
        let disk = &self.host_state(host).hardware.disk;
        if power {
            disk.each(ModelDisk::restart);
        } else {
            disk.crash();
        }
        Some(identity)
    }

    /// Pauses a process until a time.
    pub(crate) fn stop(&mut self, host: HostId, until: Time) {
        let host_state = self.host_state(host);
        if host_state.busy_until < until {
            host_state.busy_until = until;
            self.at(until, Event::Resume(host));
        }
    }

    /// Handles the next event. Returns events of the caller, which the caller handles.
    pub(crate) fn step(&mut self) -> Option<O> {
        let ((now, _), event) = self.due.pop_first().expect("processes look at their timers");
        self.now = now;
        log::set_now(now);
        self.common.network.set_now(now);
        match event {
            Event::Order(order) => return Some(order),
            Event::Arrival(arrival) => {
                if let Some(host) = self.common.network.arrive(arrival) {
                    self.run(host);
                }
            }
            Event::Resume(host) => self.run(host),
            Event::Tick(host, number) => self.tick(host, number),
            Event::Compute(host, number, work) => self.compute(host, number, work),
        }
        self.collect_arrivals();
        None
    }

    fn tick(&mut self, host: HostId, number: u64) {
        let host_state = self.host_state(host);
        if host_state.process.as_ref().is_none_or(|process| process.number != number) {
            return;
        }
        let next = host_state.busy_until.max(self.now).plus_ns(TICK_NS);
        self.run(host);
        self.at(next, Event::Tick(host, number));
    }

    fn compute(&mut self, host: HostId, number: u64, mut work: BackgroundTask) {
        let host_state = self.host_state(host);
        let Some(process) = host_state.process.as_ref().filter(|process| process.number == number)
        else {
            return;
        };
        if host_state.busy_until > log::now() {
            let until = host_state.busy_until;
            self.at(until, Event::Compute(host, number, work));
        } else if process.compute(&mut work) {
            self.run(host);
        } else {
            host_state.waiting.push(work);
            self.schedule_background_tasks(host, self.now);
        }
    }

    /// Schedules the background tasks that were woken, with a random delay.
    fn schedule_background_tasks(&mut self, host: HostId, after: Time) {
        let host_state = self.host_state(host);
        let Some(number) = host_state.process.as_ref().map(|process| process.number) else {
            return;
        };
        let woken: Vec<_> = host_state.waiting.extract_if(.., |work| work.is_woken()).collect();
        for work in woken {
            let at = after.plus_ns(1 + self.dice.below(self.common.background_delay_ns));
            self.at(at, Event::Compute(host, number, work));
        }
    }

    /// Runs a host's process. A paused process runs when its pause ends.
    pub(crate) fn run(&mut self, host: HostId) {
        let now = self.now;
        let host_state = self.host_state(host);
        let Some(process) = &mut host_state.process else { return };
        if host_state.busy_until > now {
            return;
        }
        let busy_until = process.run(now);
        host_state.waiting.extend(process.take_background_tasks());
        let straddled = core::mem::take(&mut process.straddled);
        self.straddled += straddled;
        self.schedule_background_tasks(host, busy_until);
        if busy_until > now {
            self.stop(host, busy_until);
        }
    }

    /// Schedules the arrivals of all packets that were sent.
    pub(crate) fn collect_arrivals(&mut self) {
        for (at, arrival) in self.common.network.take_due() {
            self.at(at, Event::Arrival(arrival));
        }
    }
}
