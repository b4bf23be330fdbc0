//! Measures commits on three replicas: new flows per second, and the latency of one commit.
//!
//! The client is a thread in the owner's process that uses the store as a pipe does, over a
//! [`PipeLink`]. It submits without waiting, polls for completions, and waits on its doorbell when
//! idle. A flow counts once its completion says that it is committed.

use crate::replica::{Cluster, ReplicaServer, SHARD, SLOTS};
use crate::report::Report;
use arrayvec::ArrayVec;
use hdrhistogram::Histogram;
use nearstate_store::host::clock;
use nearstate_store::host::doorbell::Doorbell;
use nearstate_store::link::{LinkCompletion, LinkFull, PipeLink};
use nearstate_store::{
    Condition, Endpoint, Fill, FlowMachine, Key, LogIndex, Outcome, SlotId, TenantId, Transaction,
    TransactionId, Value, Write,
};
use std::error::Error;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Number of polls before the client waits, as in a pipe.
const IDLE_ROUNDS: u32 = 64;
/// Timeout of a commit, which only a bug can reach.
const DEADLINE_MS: u64 = 30_000;
/// Capacity of the tables.
const CAPACITY: u32 = 12_000_000;
/// Number of concurrent pipes, each with a full link.
const LINKS: u32 = 4;

const KOPS: &str = "commit_3r_kops";
const CPU: &str = "commit_3r_cpu_us";
const P50: &str = "commit_p50_us";
const P99: &str = "commit_p99_us";

type Failure = Box<dyn Error>;

/// Lifetime of unused flows: UDP (RFC 4787 REQ-5).
const TTL_S: u32 = 300;

/// Returns the key of a client's flow.
pub(crate) fn flow_key(client: u64, serial: u64) -> Key {
    let [.., s2, s1, s0] = serial.to_be_bytes();
    let [.., c2, c1, c0] = client.to_be_bytes();
    let inside = Endpoint::v4([10, s2, s1, s0], u16::from_be_bytes([c1, c0]));
    let outside = Endpoint::v4([192, 0, 2, c2], 53);
    Key::new(3, 17, TenantId(0), (inside, outside))
}

/// Returns the slot of a client's flow.
pub(crate) fn slot_of(serial: u64) -> SlotId {
    SlotId((serial % u64::from(SLOTS)) as u16)
}

/// Returns the transaction of the firewall for a new flow.
fn new_flow(client: u64, serial: u64) -> Transaction {
    let key = flow_key(client, serial);
    let mut value = Value::ZERO;
    (value.0[0], value.0[1]) = (0xff, 1);
    Transaction {
        id: TransactionId { client, serial },
        slot: slot_of(serial),
        conditions: ArrayVec::from_iter([Condition::Absent(key)]),
        writes: ArrayVec::from_iter([Write::Put {
            key,
            value,
            fill: Fill::default(),
            ttl_s: TTL_S,
        }]),
    }
}

/// Creates flows in a machine without a log.
pub(crate) fn fill(machine: &mut FlowMachine, count: u64) {
    for serial in 1..=count {
        let outcome = machine.apply_one(LogIndex(serial), 1, &new_flow(1, serial));
        assert!(matches!(outcome, Outcome::Committed(_)), "{outcome:?}");
    }
}

/// A client with its link.
struct Client {
    link: PipeLink,
    number: u64,
    serial: u64,
}

impl Client {
    fn new(
        server: &mut ReplicaServer,
        runtime: &tokio::runtime::Runtime,
        bell: &Arc<Doorbell>,
    ) -> Self {
        let number = server.next_client();
        let _inside = runtime.enter();
        let link = server.store.pipe_link(number, bell.clone());
        Self { link, number, serial: 0 }
    }

    fn submit(&mut self) -> Result<(), LinkFull> {
        let serial = self.serial + 1;
        let transaction = new_flow(self.number, serial);
        let deadline = clock::boot_now().plus_ms(DEADLINE_MS);
        self.link.submit(serial, SHARD, &transaction, deadline)?;
        self.serial = serial;
        Ok(())
    }

    /// Handles all pending completions. Returns their number.
    fn take(&mut self) -> Result<u64, Failure> {
        let mut taken = 0;
        while let Some(completion) = self.link.poll() {
            match completion {
                LinkCompletion::Transaction { outcome: Ok(Outcome::Committed(_)), .. } => {}
                other => return Err(format!("no commit: {other:?}").into()),
            }
            taken += 1;
        }
        Ok(taken)
    }
}

/// Waits for completions, as pipes do that share a core.
fn wait(clients: &mut [Client], bell: &Doorbell) -> Result<u64, Failure> {
    let mut idle = 0;
    loop {
        let seen = bell.count();
        let mut taken = 0;
        for client in &mut *clients {
            taken += client.take()?;
        }
        if taken > 0 {
            return Ok(taken);
        }
        idle += 1;
        if idle < IDLE_ROUNDS {
            core::hint::spin_loop();
        } else {
            bell.wait(seen, Duration::from_secs(1));
        }
    }
}

/// Creates a single client.
fn alone(
    server: &mut ReplicaServer,
    runtime: &tokio::runtime::Runtime,
) -> Result<([Client; 1], Arc<Doorbell>), Failure> {
    let bell = Arc::new(Doorbell::new()?);
    Ok(([Client::new(server, runtime, &bell)], bell))
}

/// Creates `COUNT` flows over `LINKS` links, each of which stays full. Returns the duration in
/// nanoseconds.
pub(crate) fn create(
    server: &mut ReplicaServer,
    runtime: &tokio::runtime::Runtime,
    rest: &str,
) -> Result<String, Failure> {
    let (count, links) = rest.split_once(' ').ok_or("create COUNT LINKS")?;
    let count: u64 = count.parse()?;
    let links: u64 = links.parse()?;
    let bell = Arc::new(Doorbell::new()?);
    let mut clients: Vec<Client> =
        (0..links).map(|_| Client::new(server, runtime, &bell)).collect();
    let began = Instant::now();
    let mut submitted = 0;
    let mut done = 0;
    while done < count {
        for client in &mut clients {
            while submitted < count && client.submit().is_ok() {
                submitted += 1;
            }
        }
        done += wait(&mut clients, &bell)?;
    }
    Ok(began.elapsed().as_nanos().to_string())
}

/// Creates `COUNT` flows one after the other. Returns the median and the 99th percentile of their
/// latency in nanoseconds.
pub(crate) fn latency(
    server: &mut ReplicaServer,
    runtime: &tokio::runtime::Runtime,
    rest: &str,
) -> Result<String, Failure> {
    let count: u64 = rest.parse()?;
    let (mut client, bell) = alone(server, runtime)?;
    let mut times = Histogram::<u64>::new(3)?;
    for _ in 0..count {
        let began = Instant::now();
        client[0].submit()?;
        wait(&mut client, &bell)?;
        times.record(began.elapsed().as_nanos() as u64)?;
    }
    Ok(format!("{} {}", times.value_at_quantile(0.5), times.value_at_quantile(0.99)))
}

/// Creates one flow, without a time limit. Returns the time of its commit.
pub(crate) fn first(
    server: &mut ReplicaServer,
    runtime: &tokio::runtime::Runtime,
) -> Result<String, Failure> {
    let (mut client, bell) = alone(server, runtime)?;
    client[0].submit()?;
    wait(&mut client, &bell)?;
    Ok(clock::boot_now().0.to_string())
}

/// Measures the rows of this file.
pub(crate) fn run(report: &mut Report) -> Result<(), Failure> {
    if !report.wants_any(&[KOPS, CPU, P50, P99]) {
        return Ok(());
    }
    let (flows, singles) = if report.quick() { (500_000, 2_000) } else { (5_000_000, 20_000) };
    let mut cluster = Cluster::form(CAPACITY)?;
    let owner = cluster.owner()?;
    // Warm-up: the first commits grow buffers and touch new pages.
    cluster.replicas[owner].ask("latency 500")?;
    if report.wants_any(&[P50, P99]) {
        let said = cluster.replicas[owner].ask(&format!("latency {singles}"))?;
        let (p50, p99) = said.split_once(' ').ok_or("two numbers are wanted")?;
        report.row(P50, p50.parse::<f64>()? / 1e3, "us");
        report.row(P99, p99.parse::<f64>()? / 1e3, "us");
    }
    if report.wants_any(&[KOPS, CPU]) {
        cluster.replicas[owner].ask(&format!("create {} {LINKS}", flows / 10))?;
        let before = cpu_us(&mut cluster)?;
        let took = cluster.replicas[owner].ask(&format!("create {flows} {LINKS}"))?;
        let spent = cpu_us(&mut cluster)? - before;
        report.row(KOPS, flows as f64 * 1e6 / took.parse::<f64>()?, "kops");
        // The time includes all three replicas and the client.
        report.row(CPU, spent / flows as f64, "us/flow");
    }
    Ok(())
}

/// Returns the processor time of all replicas.
fn cpu_us(cluster: &mut Cluster) -> Result<f64, Failure> {
    let mut total = 0.0;
    for replica in &mut cluster.replicas {
        total += replica.ask("cpu")?.parse::<f64>()?;
    }
    Ok(total)
}
