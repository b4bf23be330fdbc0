//! Routers with a VLAN and a tenant on a learning switch, under failures that a seed draws.

use super::*;
use crate::router::election::{Duty, Electorate, Fitness, Hearing};
use crate::router::tenants::{Directory, Listing, TenantRouting};
use nearstate_store::TenantId;
use nearstate_store::splitmix::splitmix64;
use std::collections::BTreeMap;

const NODE: &str = "inside.addresses = ['10.0.0.1/24']\noutside.addresses = ['192.0.2.2/24']
    [[attachment]]\nname = 'a'\nzone = 'inside'\ninterface = 'inside'\nvlan = 5
    addresses = ['10.0.5.1/24']";
const TENANT: &str = "inside = { vlan = 7, addresses = ['10.0.0.1/24'] }";
/// The VLANs of the switch, which is inside. Outside each node has a link of its own.
const VLANS: [u16; 3] = [0, 5, 7];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    Kill,
    Pause,
    LinkDown,
    /// The port passes nothing, and keeps its carrier.
    Partition,
    /// The port receives frames, but sends none.
    OneWay,
    Unfit,
}

struct Node {
    world: World,
    inbox: Vec<Vec<u8>>,
    fault: Option<Fault>,
}

impl Node {
    fn new(number: u64) -> Self {
        let mut world = configured(NODE, &format!("n{number}"));
        let own = world.router.layout().clone();
        own.board.election.set_electorate(Electorate::Several);
        let layout = Arc::new(own.of_tenant(&toml::from_str(TENANT).unwrap(), None));
        let directory = Directory::new(
            &own,
            [Listing { tenant: TenantId(1), layout: &layout, prefixes: &[] }].into_iter(),
        );
        world.router.set_directory(Arc::new(directory), &Arc::default());
        let (addresses, topology, treatment) = Default::default();
        world.router.put_tenant(
            TenantId(1),
            TenantRouting { layout, addresses, topology, treatment },
            Arc::default(),
            &mut world.pool,
        );
        Self { world, inbox: Vec::new(), fault: None }
    }

    /// Runs a round of the driver, and returns the frames for the switch.
    fn round(&mut self, now: Time) -> Vec<Vec<u8>> {
        let World { router, pool, .. } = &mut self.world;
        router.set_link(
            Side::Inside.into(),
            LinkStatus { mtu: None, is_down: self.fault == Some(Fault::LinkDown) },
        );
        router.set_fitness(if self.fault == Some(Fault::Unfit) {
            Fitness::Unfit
        } else {
            Fitness::Fit
        });
        router.follow_election(now);
        let mut leaving = Vec::new();
        for bytes in self.inbox.drain(..) {
            let mut frame = pool.take().unwrap();
            frame.side = Side::Inside;
            frame.copy_from(&bytes).unwrap();
            match router.on_arrival(now, &mut frame) {
                Arrival::Answered => leaving.push(frame),
                arrival => {
                    assert_ne!(arrival, Arrival::ForPipe);
                    pool.give(frame);
                }
            }
        }
        if router.next_deadline().is_some_and(|at| at <= now) {
            router.on_deadline(now, pool);
        }
        leaving.extend(core::iter::from_fn(|| Some(router.poll_leaving()?.0)));
        let mut sent = Vec::new();
        for mut frame in leaving {
            router.to_wire(&mut frame).unwrap();
            sent.extend((frame.side == Side::Inside).then(|| frame.as_slice().to_vec()));
            pool.give(frame);
        }
        sent
    }

    fn is_plugged(&self) -> bool {
        !matches!(self.fault, Some(Fault::Kill | Fault::LinkDown | Fault::Partition))
    }
}

#[derive(Default)]
struct Switch {
    nodes: Vec<Node>,
    now: Time,
    seed: u64,
    /// Whether it floods the frames to unknown addresses, or drops them.
    floods: bool,
    ports: BTreeMap<(u16, [u8; 6]), usize>,
    moves: usize,
    answers: usize,
}

impl Switch {
    fn draw(&mut self, below: usize) -> usize {
        splitmix64(&mut self.seed) as usize % below
    }

    fn pass(&mut self, port: usize, frame: &[u8]) {
        let header = EthernetFrame::new_unchecked(frame);
        let (vlan, to) = (header.vlan().unwrap_or(0), header.destination());
        self.moves += usize::from(
            self.ports.insert((vlan, header.source().0), port).is_some_and(|it| it != port),
        );
        self.answers += usize::from(to == HOST);
        let known = self
            .ports
            .get(&(vlan, to.0))
            .filter(|it| self.nodes.get(**it).is_none_or(Node::is_plugged));
        for (at, node) in
            self.nodes.iter_mut().enumerate().filter(|(at, it)| *at != port && it.is_plugged())
        {
            if to.is_group() || known.map_or(self.floods, |it| *it == at) {
                node.inbox.push(frame.to_vec());
            }
        }
    }

    /// Returns the moves of all addresses in this time. The nodes run late at random.
    fn run_ms(&mut self, time_ms: u64) -> usize {
        for _ in 0..time_ms / 2 {
            self.now = self.now.plus_ms(2);
            for at in 0..self.nodes.len() {
                if self.draw(4) > 0
                    && !matches!(self.nodes[at].fault, Some(Fault::Kill | Fault::Pause))
                {
                    let frames = self.nodes[at].round(self.now);
                    if self.nodes[at].is_plugged() && self.nodes[at].fault != Some(Fault::OneWay) {
                        frames.iter().for_each(|frame| self.pass(at, frame));
                    }
                }
            }
        }
        core::mem::take(&mut self.moves)
    }

    /// Lets a host ask for its gateway in each VLAN. Returns the one node that answers.
    fn active(&mut self) -> usize {
        for (vlan, network) in VLANS.into_iter().zip([0, 5, 0]) {
            let mut frame = Frame::new();
            messages::write_arp_request(
                &mut frame,
                HOST,
                ([10, 0, network, 7].into(), HOST),
                [10, 0, network, 1].into(),
                None,
            );
            vrf::wire::put_on(&mut frame, Side::Inside.into(), vlan).unwrap();
            self.pass(usize::MAX, frame.as_slice());
        }
        self.answers = 0;
        assert_eq!((self.run_ms(20), self.answers), (0, VLANS.len()));
        let shared = self.nodes[0].world.router.mac(Side::Inside).0;
        let ports = VLANS.map(|vlan| self.ports[&(vlan, shared)]);
        assert_eq!(ports, [ports[0]; 3]);
        ports[0]
    }
}

#[test]
fn each_drawn_failure_moves_the_shared_address_at_most_once() {
    for seed in 0..12 {
        let nodes = (0..3 + seed % 3).map(|it| Node::new(10 * seed + it)).collect();
        let mut switch = Switch { nodes, seed, floods: seed % 2 == 0, ..Switch::default() };
        assert_eq!(switch.run_ms(2000), 0);
        for fault in [Fault::Kill, Fault::Pause, Fault::LinkDown, Fault::Partition, Fault::Unfit] {
            let (active, any) = (switch.active(), switch.draw(switch.nodes.len()));
            let victim = [active, any][switch.draw(2)];
            let case = format!("seed {seed}: {fault:?} of {victim} beside {active}");
            switch.nodes[victim].fault = Some(fault);
            assert_eq!(switch.run_ms(220), VLANS.len() * usize::from(victim == active), "{case}");
            let lasts_ms = switch.draw(3000) as u64;
            assert_eq!(switch.run_ms(lasts_ms), 0, "{case}");
            let next = switch.active();
            switch.nodes[victim].fault = None;
            if fault == Fault::Kill {
                switch.nodes[victim] = Node::new(10 * seed + victim as u64);
            }
            // Only after a partition do two nodes believe that they are active.
            assert!(
                switch.run_ms(2000) <= usize::from(fault == Fault::Partition) * 2 * VLANS.len(),
                "{case}"
            );
            assert_eq!(switch.active(), next, "{case}");
            let is_blocked = |it: &Node| it.world.router.layout().blocked().next().is_some();
            assert!(!switch.nodes.iter().any(is_blocked), "{case}");
        }
        assert!(
            switch
                .nodes
                .iter()
                .all(|it| it.world.router.own.interface(Side::Outside).duty == Duty::Active)
        );
    }
}

#[test]
fn a_series_of_short_pauses_stops_moving_the_shared_address_but_a_kill_still_does() {
    let mut switch = Switch { nodes: (0..3).map(Node::new).collect(), ..Switch::default() };
    switch.run_ms(2000);
    let mut moves_by = |fault, time_ms| {
        let active = switch.active();
        switch.nodes[active].fault = Some(fault);
        let moves = switch.run_ms(time_ms);
        switch.nodes[active].fault = None;
        switch.run_ms(1200);
        moves
    };
    let moves = [220; 7].map(|time_ms| moves_by(Fault::Pause, time_ms));
    assert_eq!([moves[0], moves[6]], [VLANS.len(), 0], "{moves:?}");
    assert_eq!(moves_by(Fault::Kill, 1500), VLANS.len());
}

#[test]
fn a_node_that_starts_behind_a_blocked_port_notices_it_once_it_expects_other_nodes() {
    for fault in [Some(Fault::Partition), None] {
        let mut switch = Switch { nodes: vec![Node::new(0)], ..Switch::default() };
        switch.nodes[0].fault = fault;
        let hearing = |it: &Switch| {
            let layout = it.nodes[0].world.router.layout();
            layout.board.election.hearing(layout.named("inside").unwrap().wire())
        };
        let unheard = Hearing { is_unheard: true, ..Hearing::default() };
        switch.run_ms(5000);
        assert_eq!(hearing(&switch), unheard);
        switch.nodes[0].world.router.expect_nodes("inside");
        switch.run_ms(900);
        let unheard = Hearing { is_cut_off: true, ..unheard };
        assert_eq!(hearing(&switch), unheard);
        if fault.is_none() {
            switch.active();
        }
        switch.run_ms(1100 * u64::from(fault.is_some()));
        let is_blocked = fault.is_some();
        assert_eq!(
            hearing(&switch),
            Hearing { is_unheard: is_blocked, is_cut_off: is_blocked, is_blocked, ..unheard }
        );
    }
}

#[test]
fn a_node_notices_that_its_port_receives_frames_but_sends_none() {
    for victim in 0..3 {
        let nodes = (0..3).map(Node::new).collect();
        let mut switch = Switch { nodes, floods: true, ..Switch::default() };
        let blocked = |it: &Switch| {
            Vec::from_iter(it.nodes.iter().map(|it| it.world.router.layout().blocked().count()))
        };
        let only_victim = Vec::from_iter((0..3).map(|at| usize::from(at == victim)));
        switch.run_ms(2000);
        switch.nodes[victim].fault = Some(Fault::OneWay);
        switch.run_ms(5000);
        switch.nodes[victim].world.router.layout().board.election.set_yielding(true);
        for _ in 0..100 {
            switch.run_ms(200);
            assert_eq!(blocked(&switch), only_victim);
        }
        switch.nodes[victim].fault = None;
        switch.run_ms(2000);
        assert_eq!(blocked(&switch), [0; 3]);
    }
}

#[test]
fn nodes_that_only_receive_have_no_sign_of_a_working_port() {
    let mut switch = Switch { nodes: (0..3).map(Node::new).collect(), ..Switch::default() };
    let unheard = |it: &Switch| {
        let count = |it: &Node| {
            let layout = it.world.router.layout();
            layout.heard_so(|it| it.is_unheard).filter(|name| *name == "inside").count()
        };
        it.nodes.iter().map(count).sum::<usize>()
    };
    switch.run_ms(2000);
    let active = switch.active();
    for (fault, expected) in [(None, 0), (Some(Fault::OneWay), 3), (None, 0)] {
        (0..3).filter(|at| *at != active).for_each(|at| switch.nodes[at].fault = fault);
        switch.run_ms(2100);
        for _ in 0..50 {
            assert_eq!(unheard(&switch), expected);
            switch.run_ms(200);
        }
    }
}

#[test]
fn of_two_parted_nodes_only_the_one_that_hears_no_host_has_a_blocked_port() {
    for victim in 0..2 {
        let mut switch = Switch { nodes: (0..2).map(Node::new).collect(), ..Switch::default() };
        let blocked = |it: &Switch, at: usize| it.nodes[at].world.router.layout().blocked().count();
        switch.run_ms(2000);
        if victim == 1 {
            // Spanning tree blocks a port that has just come up.
            switch.nodes[victim].fault = Some(Fault::LinkDown);
            switch.run_ms(500);
        }
        switch.nodes[victim].fault = Some(Fault::Partition);
        switch.run_ms(3000);
        assert_eq!(switch.active(), 1 - victim);
        assert_eq!([victim, 1 - victim].map(|at| blocked(&switch, at)), [1, 0]);
        switch.nodes[victim].world.router.layout().board.election.set_yielding(true);
        switch.nodes[victim].fault = None;
        assert_eq!(switch.run_ms(2000), 0);
        assert_eq!((switch.active(), blocked(&switch, victim)), (1 - victim, 0));
    }
}
