//! Scenarios of network functions. Each has settings, hosts that send packets, and a check.
//!
//! A scenario replaces the flows of [`crate::traffic`], and knows nothing of nodes or faults. Its
//! cluster never loses its state. To add one, implement [`Script`] and list it in [`SCENARIOS`].

mod balancer;
mod branches;
mod connections;
mod coverage;
mod domains;
mod feeds;
mod ftp;
mod guards;
mod hosts;
mod meter;
mod proxy;
mod rate_limiter;
mod rules;
mod signatures;
mod take_over;
mod together;

use crate::traffic::packet_settings::RoutedSettings;
use crate::traffic::wires::Tenant;
use core::net::Ipv4Addr;
pub use coverage::{Coverage, TalkCounts};
use hosts::{Fate, Hosts, Step, Verdict};
pub(crate) use hosts::{Play, Question, Sending};
use nearstate_placement::system::pages::{PageChange, Pages};
use nearstate_placement::system::records::{RecordChange, Records};
use nearstate_store::{Entry, Key};

/// All scenarios, sorted by name.
const SCENARIOS: &[FunctionScenario] = &[
    FunctionScenario::of::<branches::Branched>("branches"),
    FunctionScenario::of::<connections::Short<false>>("connections"),
    FunctionScenario::of::<domains::Visits>("domains"),
    FunctionScenario::of::<feeds::Fed>("feeds"),
    FunctionScenario::of::<ftp::Transfers>("ftp"),
    FunctionScenario::of::<signatures::Inspected>("ips"),
    FunctionScenario::of::<guards::Guarded>("limits"),
    FunctionScenario::of::<balancer::Balanced>("load-balancer"),
    FunctionScenario::of::<meter::Metered>("meter"),
    FunctionScenario::of::<proxy::Proxied>("proxy"),
    FunctionScenario::of::<rate_limiter::Limited>("rate-limiter"),
    FunctionScenario::of::<rules::Listed>("rules"),
    FunctionScenario::of::<connections::Short<true>>("server-nat"),
    FunctionScenario::of::<take_over::Inherited>("take-over"),
];

/// The settings, packets and checks for one network function.
#[derive(Clone, Copy, Debug)]
pub struct FunctionScenario {
    name: &'static str,
    script: fn() -> Box<dyn Script>,
}

impl FunctionScenario {
    const fn of<S: Script + Default + 'static>(name: &'static str) -> Self {
        Self { name, script: || Box::new(S::default()) }
    }

    /// Returns all scenarios.
    #[must_use]
    pub const fn all() -> &'static [Self] {
        SCENARIOS
    }

    /// Returns the name for `nearstate sim --function`.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        self.name
    }
}

/// What the hosts of a scenario do and expect.
trait Script {
    /// Returns documents of settings. The cluster forms with the first one. During the faults an
    /// operator applies any of them, and each pipe follows at its own time.
    fn documents(&self) -> Vec<String>;

    /// Returns the routers and the tenant, if the script sends its packets on their wires.
    fn routed(&self) -> Option<RoutedSettings> {
        None
    }

    /// Returns a change of the records that a node knows. The operator asks at each of its steps
    /// during the faults, and the change may be lost.
    fn change_records(&mut self, _hosts: &mut Hosts, _known: &Records) -> Option<RecordChange> {
        None
    }

    /// Returns the key of a record that the operator sets to true, from the cluster's start on.
    fn required_flag(&self) -> Option<&'static str> {
        None
    }

    /// Does [`Script::change_records`] for the feeds.
    fn change_feeds(&mut self, _hosts: &mut Hosts, _known: &Pages) -> Option<PageChange> {
        None
    }

    /// Begins the talk with this number, from 0. About 500 begin during the faults, and more until
    /// the cluster has been healthy for a second.
    fn begin(&mut self, hosts: &mut Hosts, talk: usize);

    /// Whether most packets of a talk go to one node, as behind a switch.
    fn keeps_node(&self, _talk: usize) -> bool {
        false
    }

    /// Returns the questions that nodes must answer in this order, before the packets of a talk.
    fn questions(&self, _: Tenant, _talk: usize) -> Vec<Question> {
        Vec::new()
    }

    /// Whether an external address is only in other documents than this one.
    fn lacks_address(&self, _document: usize, _address: Ipv4Addr) -> bool {
        false
    }

    /// Checks the first verdict on a packet, and sends the next packets of its talk.
    fn on_verdict(&mut self, hosts: &mut Hosts, verdict: &Verdict);

    /// Checks the verdict on another copy of a repeated packet. It may come seconds late.
    fn on_duplicate(&mut self, _hosts: &mut Hosts, _verdict: &Verdict) {}

    /// Checks a reset or an ICMP error with which a node with a router has answered a packet.
    fn on_answer(&mut self, _hosts: &mut Hosts, _answer: &Verdict) {}

    /// Returns what the script has drawn, and the talks that have reached their end.
    fn coverage(&self) -> Coverage {
        Coverage::default()
    }

    /// Returns the time from the last new talk to [`Script::finish`], at most 15 s.
    fn rest_ms(&self) -> u64 {
        0
    }

    /// Checks the whole run, and the entries that the owners have at its end.
    fn finish(&mut self, _hosts: &mut Hosts, _entries: &[(Key, Entry)]) {}
}
