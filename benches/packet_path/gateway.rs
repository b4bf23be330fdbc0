//! Probes of the whole packet thread of a gateway, for `instructions`: driver, router, pipe and
//! tenants, in the machine code that `nearstate node --alone` runs.
//!
//! All flows take each step of their conversation before any takes the next. So the NAT gives the
//! first flows the same ports in each run, and a first run learns them for the answers.

use crate::stopped_clock::StoppedClock;
use nearstate_lab::packet_path::function::{Function, Packets};
use nearstate_lab::packet_path::tables::{SLOTS, Shape, baseline};
use nearstate_lab::packet_path::traffic::{SHORT, Traffic};
use nearstate_packet_path::config::tenant::Tenant;
use nearstate_packet_path::packet::headers::tcp::flags::{ACK, FIN, PSH, SYN};
use nearstate_packet_path::packet::{PacketBuilder, parse};
use nearstate_packet_path::pipe::cached_flow::CacheTag;
use nearstate_packet_path::pipe::driver::errands::Edge;
use nearstate_packet_path::pipe::driver::{Wires, optimized};
use nearstate_packet_path::pipe::tenants::TenantChainMaker;
use nearstate_packet_path::pipe::{PARKED_MAX, Pipe, PipeSettings, Stages as _, SteeredChain};
use nearstate_packet_path::router::edge::Treatment;
use nearstate_packet_path::router::tenants::{Directory, Listing, TenantRouting};
use nearstate_packet_path::router::{Router, RouterSettings};
use nearstate_packet_path::tenant_counts::TenantCounts;
use nearstate_packet_path::{Burst, DropReason, Frame, FramePool, Port};
use nearstate_placement::Side::{self, Inside, Outside};
use nearstate_store::host::world;
use nearstate_store::{Doorbell, Endpoint};
use std::error::Error;
use std::sync::{Arc, mpsc};

const CHAIN: Function = Function {
    name: "gateway",
    chain: "functions = ['firewall', 'nat']\nnat.addresses = ['POOL']\n[firewall]",
    packets: Packets::Inside,
    entries: 3,
};
const INSIDE: &str = "addresses = ['172.16.0.1/24']\nroutes = ['10.0.0.0/8 via 172.16.0.2']\n\
    neighbours = ['172.16.0.2 at 02:00:00:00:01:02']";
const OUTSIDE: &str = "addresses = ['192.0.2.2/24']\nroutes = ['default via 192.0.2.1']\n\
    neighbours = ['192.0.2.1 at 02:00:00:00:00:01']";
const SERVER: Endpoint = Endpoint::v4([203, 0, 113, 7], 8080);
/// Bytes of a request and of an answer. All frames are short.
const PAYLOAD: [u8; 6] = [0; 6];

/// One packet of each flow.
#[derive(Clone, Copy)]
struct Step {
    from: Side,
    /// `None` for UDP.
    flags: Option<u8>,
}

const fn tcp(from: Side, flags: u8) -> Step {
    Step { from, flags: Some(flags) }
}

const DATAGRAMS: &[Step] =
    &[Step { from: Inside, flags: None }, Step { from: Outside, flags: None }];
const CONNECTION: &[Step] = &[
    tcp(Inside, SYN),
    tcp(Outside, SYN | ACK),
    tcp(Inside, ACK),
    tcp(Inside, PSH | ACK),
    tcp(Outside, PSH | ACK),
    tcp(Inside, FIN | ACK),
    tcp(Outside, FIN | ACK),
    tcp(Inside, ACK),
];

/// The traffic of a gateway.
pub(crate) struct Gateway {
    /// The name of its probe.
    pub(crate) name: &'static str,
    /// Tenants that share the flows, each with a firewall between two VLANs. Without tenants the
    /// flows pass the cluster's own firewall and NAT.
    tenants: u16,
    steps: &'static [Step],
}

pub(crate) const GATEWAYS: [Gateway; 4] = [
    Gateway { name: "routed", tenants: 0, steps: DATAGRAMS },
    Gateway { name: "tenant", tenants: 1, steps: DATAGRAMS },
    Gateway { name: "tenants_500", tenants: 500, steps: DATAGRAMS },
    Gateway { name: "connection", tenants: 0, steps: CONNECTION },
];

/// How much a probe sends.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Load {
    /// Flows that the probe opens.
    pub(crate) flows: u32,
    /// Packets of open flows that follow.
    pub(crate) packets: u32,
}

impl Gateway {
    /// Sends a load through the gateway. All work apart from that depends only on `flows_max`.
    pub(crate) fn probe(
        &self,
        shape: Shape,
        flows_max: u32,
        load: Load,
    ) -> Result<(), Box<dyn Error>> {
        let (chain, shape) = CHAIN.chain(flows_max, shape)?;
        let node = Node { chain, shape, tenants: self.tenants()? };
        let router = node.router()?;
        let clients = Vec::from_iter((0..flows_max).map(client));
        let openings = vec![self.packets(0, &clients, &router)];
        let (sender, learned) = mpsc::channel();
        node.run(Replay::new(openings, Load { flows: flows_max, packets: 0 }, Some(sender)))?;
        let mut externals = clients.clone();
        learned.iter().for_each(|(flow, external)| externals[flow] = external);
        let step = |(number, step): (usize, &Step)| {
            self.packets(number, if step.from == Inside { &clients } else { &externals }, &router)
        };
        node.run(Replay::new(self.steps.iter().enumerate().map(step).collect(), load, None))
    }

    fn tenants(&self) -> Result<Vec<Tenant>, Box<dyn Error>> {
        let tenant = |id: u16| {
            let document = format!(
                "name = 't{id}'\n[router.inside]\nvlan = {id}\n{INSIDE}\n\
                 [router.outside]\nvlan = {id}\n{OUTSIDE}\n\
                 [chain]\nfunctions = ['firewall']\n[chain.firewall]"
            );
            let page = serde_json::json!({
                "id": id, "first-slot": id, "slots": 1, "version": { "document": document },
            });
            Ok(Tenant::read(1, &page.to_string())?)
        };
        (1..=self.tenants).map(tenant).collect()
    }

    /// Returns the packets of a step, with the clients as its sender sees them.
    fn packets(&self, step: usize, clients: &[Endpoint], router: &Router) -> Traffic {
        let Step { from, flags } = self.steps[step];
        let sent_by = |side| -> u32 {
            let earlier = self.steps[..step].iter().filter(|step| step.from == side);
            earlier.map(|step| sequence_space(step.flags.unwrap_or(0))).sum()
        };
        let mut traffic = Traffic::default();
        for (flow, &client) in (0..).zip(clients) {
            let [source, destination] =
                if from == Inside { [client, SERVER] } else { [SERVER, client] };
            let mut packet = match flags {
                None => PacketBuilder::udp(source, destination).payload(&PAYLOAD),
                Some(flags) => PacketBuilder::tcp(source, destination)
                    .flags(flags)
                    .seq(sent_by(from))
                    .ack(sent_by(from.opposite()))
                    .payload(if flags & PSH == 0 { &[] } else { &PAYLOAD }),
            };
            if self.tenants > 0 {
                packet = packet.vlan(1 + flow % self.tenants);
            }
            let mut bytes = packet.build();
            bytes.resize(SHORT, 0);
            bytes[..6].copy_from_slice(&router.mac(from).0);
            traffic.push(from, &bytes);
        }
        traffic
    }
}

/// Returns how many sequence numbers a segment with these flags takes.
fn sequence_space(flags: u8) -> u32 {
    u32::from(flags & (SYN | FIN) != 0) + if flags & PSH == 0 { 0 } else { PAYLOAD.len() as u32 }
}

/// Returns the inside end of a flow. The ports of a host fit into one block.
fn client(flow: u32) -> Endpoint {
    Endpoint::v4([10, 0, 0, 1 + (flow / 50) as u8], 2000 + (flow % 50) as u16)
}

/// The settings of the gateway.
struct Node {
    chain: SteeredChain,
    shape: Shape,
    tenants: Vec<Tenant>,
}

impl Node {
    fn router(&self) -> Result<Router, Box<dyn Error>> {
        let config = toml::from_str(&format!("[inside]\n{INSIDE}\n[outside]\n{OUTSIDE}"))?;
        let settings = RouterSettings { cluster: "bench", node: "n1", mtu: [1500; 2], seed: 1 };
        Ok(Router::new(&config, self.chain.chain().external_addresses(), settings)?)
    }

    /// Runs a new packet thread until it has sent all packets of the port.
    fn run(&self, port: Replay) -> Result<(), Box<dyn Error>> {
        let shortcuts = self.shape.capacity as usize * 2;
        let settings = PipeSettings { client: 1, parked_max: PARKED_MAX, seed: 1, shortcuts };
        let pipe = Pipe::new(self.chain.clone(), baseline(&self.shape)?, settings);
        let chain = |tenant: &Tenant| {
            Ok((tenant.clone(), SteeredChain::new(Arc::new(tenant.chain(SLOTS)?), 7)))
        };
        let tenants = self.tenants.iter().map(chain).collect::<Result<Vec<_>, Box<dyn Error>>>()?;
        let maker = pipe.tenant_chain_maker();
        let errand = Box::new(move |edge: &mut Edge<'_>| install(&tenants, &maker, edge));
        let wires = Wires { port: Box::new(port), router: Some(self.router()?), forwarding: None };
        world::enter(&StoppedClock, || optimized::run_alone(pipe, wires, errand))
    }
}

/// Gives a packet thread its tenants, as the node's follower does.
fn install(tenants: &[(Tenant, SteeredChain)], maker: &TenantChainMaker, edge: &mut Edge<'_>) {
    if tenants.is_empty() {
        return;
    }
    let layout = edge.router.layout().clone();
    let routings = Vec::from_iter(tenants.iter().map(|(tenant, chain)| TenantRouting {
        layout: Arc::new(layout.of_tenant(&tenant.file.router(), None)),
        addresses: chain.router_addresses(),
        topology: chain.topology(),
        treatment: Treatment::of(&tenant.file),
    }));
    let listings = tenants.iter().zip(&routings).map(|((tenant, _), routing)| Listing {
        tenant: tenant.id(),
        layout: &routing.layout,
        prefixes: &[],
    });
    let own = Arc::default();
    edge.pipe.serve_tenants(&own);
    edge.router.set_directory(Arc::new(Directory::new(&layout, listings)), &own);
    for ((tenant, chain), routing) in tenants.iter().zip(routings) {
        let counts = Arc::<TenantCounts>::default();
        edge.pipe.put_tenant(maker.make(chain, counts.clone()), CacheTag(tenant.id().0));
        edge.router.put_tenant(tenant.id(), routing, counts, edge.pool);
    }
}

/// A port that delivers the steps of the first flows, and then repeats them.
struct Replay {
    steps: Vec<Traffic>,
    flows: usize,
    step: usize,
    flow: usize,
    /// Packets that have not arrived yet.
    coming: usize,
    /// Packets that have not left yet.
    missing: usize,
    /// The first round has no packets, because the tenants come at its end.
    has_begun: bool,
    /// Gets each flow's number with the source of its packet that leaves.
    learner: Option<mpsc::Sender<(usize, Endpoint)>>,
}

impl Replay {
    fn new(
        steps: Vec<Traffic>,
        load: Load,
        learner: Option<mpsc::Sender<(usize, Endpoint)>>,
    ) -> Self {
        let flows = load.flows as usize;
        let coming = flows * steps.len() + load.packets as usize;
        Self { steps, flows, step: 0, flow: 0, coming, missing: coming, has_begun: false, learner }
    }
}

impl Port for Replay {
    fn receive(&mut self, pool: &mut FramePool, burst: &mut Burst) -> usize {
        if !core::mem::replace(&mut self.has_begun, true) {
            return 0;
        }
        let count = burst.remaining_capacity().min(self.coming).min(self.flows - self.flow);
        for flow in self.flow..self.flow + count {
            let mut frame = pool.take().expect("there is a frame for each packet");
            self.steps[self.step].fill(flow, &mut frame);
            frame.tag = 1 + flow as u64;
            burst.push(frame);
        }
        self.coming -= count;
        self.flow = (self.flow + count) % self.flows;
        if self.flow == 0 {
            self.step = (self.step + 1) % self.steps.len();
        }
        count
    }

    fn send(&mut self, mut frame: Frame, pool: &mut FramePool) -> Result<(), Frame> {
        // The router's own frames have no tag.
        if let Some(flow) = core::mem::take(&mut frame.tag).checked_sub(1) {
            self.missing -= 1;
            if let Some(learner) = &self.learner {
                let source = parse(frame.as_slice()).expect("the packet is valid").tuple.source;
                learner.send((flow as usize, source)).expect("the probe reads the ports");
            }
        }
        pool.give(frame);
        Ok(())
    }

    fn flush(&mut self) {}

    fn report_drop(&mut self, _: u64, reason: DropReason) {
        panic!("a packet was dropped: {reason:?}");
    }

    fn bell(&self) -> Option<Arc<Doorbell>> {
        None
    }

    fn can_wait(&self) -> bool {
        true
    }

    fn exhausted(&self) -> bool {
        self.missing == 0
    }
}
