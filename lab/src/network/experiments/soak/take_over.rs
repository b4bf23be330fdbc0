//! The cluster gives way to a Linux gateway, and takes it over again with an open connection.
//!
//! ```text
//!  clients ── old ── servers
//! ```
//!
//! Only one forward passes the old gateway, so all other traffic waits while the cluster is silent.

use super::history::Harm;
use super::runner::Runner;
use super::schedule::Target;
use super::settings::NOTICE_MS;
use super::sockets::Path;
use crate::network::address_plan::Host::{self, Clients, Control, Servers};
use crate::network::error::LabError;
use crate::network::namespaces::Lab;
use crate::network::switches::cable;
use crate::network::system_under_test::until;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

pub(super) const NAME: &str = "take-over";
const OLD: Host = Host::Added("old");
const FORWARDED: Path =
    Path { from: Servers, source: "192.0.2.13", to: Clients, destination: "203.0.113.19:7006" };
const RULES: &str = "table ip gateway { chain forwards { type nat hook prerouting priority -100;\n\
    ip daddr 203.0.113.19 tcp dport 7006 dnat to 10.1.0.15\n}\n}\n";
/// TCP doubles its pauses in an outage.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Both ends of a connection that has begun at the old gateway.
pub(super) struct Inherited([TcpStream; 2]);

impl Inherited {
    fn open(lab: &Lab) -> Result<Self, LabError> {
        let listener = FORWARDED.listen(lab)?;
        let client = FORWARDED.connect(lab, 0, TIMEOUT)?;
        let accepted = listener.set_nonblocking(false).and_then(|()| listener.accept());
        Ok(Self([client, accepted.map_err(LabError::socket)?.0]))
    }

    /// Sends a word in each direction.
    fn check(&self, when: &str) -> Result<(), LabError> {
        let [client, server] = &self.0;
        let pass = |[mut from, mut to]: [&TcpStream; 2]| {
            to.set_read_timeout(Some(TIMEOUT))?;
            from.write_all(when.as_bytes())?;
            to.read_exact(&mut vec![0; when.len()])
        };
        let passed = [[server, client], [client, server]].into_iter().try_for_each(pass);
        passed.map_err(|error| LabError::Failed(format!("the connection broke {when}: {error}")))
    }
}

/// Adds the old gateway, which gets no packets yet.
pub(super) fn build(lab: &Lab) -> Result<(), LabError> {
    lab.add_host(OLD)?;
    for (host, link) in [(Clients, "inside"), (Servers, "outside"), (Control, "control")] {
        // The kernel removes the cable of an earlier run some time after its host.
        let _ = lab.ip(host, "link del old\n");
        cable(lab, [(OLD, link), (host, "old")])?;
    }
    lab.ip(Control, "link set old master bridge\n")?;
    lab.ip(Clients, "addr add 198.18.0.2/30 dev old\n")?;
    lab.ip(Servers, "addr add 198.18.1.2/30 dev old\naddr add 192.0.2.13/32 dev old\n")?;
    lab.ip(
        OLD,
        "addr add 172.31.0.251/24 dev control\naddr add 198.18.0.1/30 dev inside\n\
         addr add 198.18.1.1/30 dev outside\naddr add 203.0.113.19/32 dev outside\n\
         route add 10.1.0.0/24 via 198.18.0.2\nroute add default via 198.18.1.2\n",
    )?;
    lab.nft(OLD, RULES)
}

/// The old gateway shares no link with the nodes, so routes do what their announcements would.
fn route_by_old(lab: &Lab, verb: &str) -> Result<(), LabError> {
    lab.ip(Clients, &format!("route {verb} 192.0.2.13/32 via 198.18.0.1\n"))?;
    lab.ip(Servers, &format!("route {verb} 203.0.113.19/32 via 198.18.1.1\n"))
}

/// The connection stays open through the faults until the next take-over.
pub(super) fn go_back_and_take_over(
    runner: &mut Runner<'_>,
    _: Target,
) -> Result<String, LabError> {
    let earlier = runner.inherited.take();
    earlier.iter().try_for_each(|it| it.check("during the faults"))?;
    until("a healthy cluster", || Ok(runner.operator.problems().is_empty()))?;
    let from_ms = runner.recorder.now_ms();
    let moved = move_twice(runner, earlier.as_ref());
    let mut silence = runner.recorder.since(from_ms);
    silence.to_ms += NOTICE_MS;
    runner.recorder.outage(Harm::Everything, silence);
    let inherited = moved?;
    earlier.iter().chain([&inherited]).try_for_each(|it| it.check("at the take-over"))?;
    runner.inherited = Some(inherited);
    Ok("the cluster was silent, and has taken over a connection of the old gateway".to_owned())
}

fn move_twice(runner: &Runner<'_>, earlier: Option<&Inherited>) -> Result<Inherited, LabError> {
    runner.operator.run_at(OLD, "take-over --back")?;
    route_by_old(runner.lab, "add")?;
    earlier.into_iter().try_for_each(|it| it.check("on the way back"))?;
    let inherited = Inherited::open(runner.lab)?;
    // Conntrack now has flows of the NAT64 and of other parts that no copy can describe.
    runner.operator.run_at(OLD, "take-over --partial")?;
    route_by_old(runner.lab, "del").map(|()| inherited)
}

/// Records a failure if the connection of the last take-over has not outlasted the later faults.
pub(super) fn check_last(runner: &mut Runner<'_>) {
    if let Some(last) = runner.inherited.take() {
        let checked = last.check("during the faults");
        let _ = runner.attempt(NAME, |_| checked.map(|()| "its connection is still open".into()));
    }
}
