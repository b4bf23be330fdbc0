//! The packet path of a provider edge without a cluster, for benchmarks, fuzzing and tests. Frames
//! take the steps of a driver's round, apart from the pipe.

use crate::config::tenant::TenantFile;
use crate::counters::Counters;
use crate::frame::{Burst, Frame, FramePool};
use crate::pipe::Output as _;
use crate::pipe::driver::FRAMES_MOVING;
use crate::pipe::drop_log::DropLog;
use crate::pipe::pipe_output::{FromRouter, Ledger, PipeOutput};
use crate::port::Port;
use crate::router::edge::Treatment;
use crate::router::tenants::{Directory, Listing, TenantRouting};
use crate::router::{ChainAddresses, Router, RouterSettings};
use crate::tenant_counts::TenantCounts;
use crate::verdict::DropReason;
use core::net::Ipv4Addr;
use nearstate_routing::edge::{
    CorePlan, Distinguisher, Forwarding, Label, Plan, TableId, TablePlan, Vpn, Way,
};
use nearstate_routing::{FibWriter, IpNet};
use nearstate_store::{Doorbell, TenantId, Time};
use std::error::Error;
use std::sync::Arc;

/// A frame that leaves, or the reason of a drop.
type End<'a> = Result<&'a Frame, DropReason>;

/// Shows each end to a function.
struct Sink<F>(F);

impl<F: FnMut(End<'_>) + Send> Port for Sink<F> {
    fn receive(&mut self, _: &mut FramePool, _: &mut Burst) -> usize {
        0
    }

    fn send(&mut self, frame: Frame, pool: &mut FramePool) -> Result<(), Frame> {
        self.0(Ok(&frame));
        pool.give(frame);
        Ok(())
    }

    fn flush(&mut self) {}

    fn report_drop(&mut self, _: u64, reason: DropReason) {
        self.0(Err(reason));
    }

    fn bell(&self) -> Option<Arc<Doorbell>> {
        None
    }
}

/// A node's router with customers and their tables. May change in any release.
#[doc(hidden)]
#[derive(Debug)]
#[non_exhaustive]
pub struct EdgePath {
    pub router: Router,
    pub pool: FramePool,
    /// The own table, and then those of the customers.
    pub tables: Vec<FibWriter<Way>>,
    pub transports: FibWriter<Way>,
    pub counters: Counters,
    pub(crate) plan: Plan,
    /// In the order of the tables.
    pub(crate) counts: Vec<Arc<TenantCounts>>,
    pub(crate) drops: DropLog,
}

impl EdgePath {
    /// The address of the edge.
    pub const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 255, 0, 1);

    /// Returns the label of a customer, counted from 1, for IPv4. That for IPv6 follows it.
    #[must_use]
    pub const fn label_of(customer: u16) -> u32 {
        1000 + 2 * customer as u32
    }

    /// Makes the path from the text of `[router]` and the files of the customers.
    ///
    /// # Errors
    /// If a text is invalid.
    #[inline]
    pub fn new(router: &str, customers: &[String]) -> Result<Self, Box<dyn Error>> {
        let settings = RouterSettings { cluster: "edge", node: "n1", mtu: [1500; 2], seed: 1 };
        let mut path = Self {
            router: Router::new(&toml::from_str(router)?, Vec::new(), settings)?,
            pool: FramePool::new(FRAMES_MOVING),
            tables: vec![FibWriter::empty()],
            transports: FibWriter::empty(),
            counters: Counters::default(),
            plan: Plan::default(),
            counts: vec![Arc::default()],
            drops: DropLog::default(),
        };
        path.plan.core = Some(CorePlan::new(65_000, Self::ADDRESS));
        path.plan.tables.insert(TableId::OWN, TablePlan::default());
        let mut all = Vec::new();
        for (id, text) in (1..).zip(customers) {
            all.push((TenantId(id), path.add(id, &TenantFile::parse(text)?)?));
        }
        let listings =
            all.iter().map(|(id, it)| Listing { tenant: *id, layout: &it.layout, prefixes: &[] });
        let directory = Arc::new(Directory::new(path.router.layout(), listings));
        path.router.set_directory(directory, &path.counts[0]);
        path.router.set_forwarding(path.forwarding());
        for ((id, routing), counts) in all.into_iter().zip(&path.counts[1..]) {
            path.router.put_tenant(id, routing, counts.clone(), &mut path.pool);
        }
        Ok(path)
    }

    fn add(&mut self, id: u16, file: &TenantFile) -> Result<TenantRouting, Box<dyn Error>> {
        let layout = Arc::new(self.router.layout().of_tenant(&file.router(), None));
        let mut table = FibWriter::empty();
        for prefix in layout.prefixes() {
            table.insert(IpNet::new(prefix.address(), prefix.length())?, &[Way::Own], 1)?;
        }
        let mut plan = TablePlan::default();
        let counts = TenantCounts::default();
        let labels = [0, 1].map(|at| Label::from_bits(Self::label_of(id) + at));
        plan.vpn = file.has_vpn().then(|| Vpn::new(Distinguisher::default(), labels));
        counts.bytes.set_share(file.policer.map(|it| it.bytes_per_s()));
        counts.packets.set_share(file.quota.packets_per_s.map(f64::from));
        self.plan.tables.insert(TableId(id), plan);
        self.tables.push(table);
        self.counts.push(Arc::new(counts));
        let addresses = ChainAddresses::default();
        let topology = Default::default();
        Ok(TenantRouting { layout, addresses, topology, treatment: Treatment::of(file) })
    }

    pub(crate) fn forwarding(&self) -> Arc<Forwarding> {
        let fib = |id: TableId| Some(self.tables.get(usize::from(id.0))?.reader());
        Arc::new(Forwarding::new(&self.plan, self.transports.reader(), fib))
    }

    /// Runs a round with these received frames. Those for the pipe are in the burst afterwards.
    #[inline]
    pub fn round(&mut self, now: Time, burst: &mut Burst, end: impl FnMut(End<'_>) + Send) {
        self.with_output(now, burst, end, |output, burst| {
            output.on_arrivals(burst);
            output.send_past_chain(burst);
        });
    }

    /// Sends frames as a chain does that lets all pass.
    pub fn pass_chain(&mut self, now: Time, burst: &mut Burst, end: impl FnMut(End<'_>) + Send) {
        self.with_output(now, burst, end, |output, burst| {
            for mut frame in burst.drain(..) {
                frame.side = frame.side.opposite();
                let left = output.leave(frame, Time(u64::MAX));
                left.unwrap_or_else(|(frame, reason)| output.dropped(frame, reason));
            }
        });
    }

    #[inline(always)]
    fn with_output(
        &mut self,
        now: Time,
        burst: &mut Burst,
        end: impl FnMut(End<'_>) + Send,
        work: impl FnOnce(&mut PipeOutput<'_>, &mut Burst),
    ) {
        let Self { router, pool, counters, drops, .. } = self;
        let mut port = Sink(end);
        let ledger = Ledger { counters, drops };
        let mut output = PipeOutput::new(&mut port, Some(router), pool, now, ledger);
        work(&mut output, burst);
        while !burst.is_full()
            && let Some(FromRouter::Packet(frame) | FromRouter::PcpRequest(frame)) =
                output.serve_router()
        {
            burst.push(frame);
        }
    }
}
