//! The routers of tenants behind a node's router.

use super::attachments::{address, layout};
use super::*;
use crate::frame::Mark;
use crate::router::tenants::{Directory, Listing, TenantRouting};
use nearstate_store::TenantId;
use nearstate_store::splitmix::splitmix64;

const TENANT: &str = r#"
    [inside]
    vlan = 7
    addresses = ["10.0.0.1/24"]
    routes = ["10.9.0.0/16 via 10.0.0.3"]
    [outside]
    vlan = 8
    mtu = 1300
    addresses = ["192.0.2.2/24"]
    routes = ["default via 192.0.2.1"]
"#;
const ADDRESSES: [&str; 12] = [
    "10.0.0.1",
    "10.0.0.3",
    "10.0.0.4",
    "10.5.0.1",
    "10.9.0.1",
    "192.0.2.1",
    "192.0.2.2",
    "8.8.8.8",
    "203.0.113.1",
    "203.0.113.2",
    "203.0.113.3",
    "224.0.0.9",
];

/// The same tenant behind a node's router, and by itself without shortcuts.
fn both() -> [World; 2] {
    let mut node = world();
    node.router.own.adopt(layout(CONFIG, None, None));
    let own = node.router.layout().clone();
    let routing = TenantRouting {
        layout: Arc::new(own.of_tenant(&toml::from_str(TENANT).unwrap(), None)),
        addresses: ChainAddresses {
            external: ["203.0.113.1", "203.0.113.3"].map(address).to_vec(),
            ..ChainAddresses::default()
        },
        topology: Default::default(),
        treatment: Default::default(),
    };
    let (tenant, layout) = (TenantId(1), &*routing.layout);
    let directory = Directory::new(&own, [Listing { tenant, layout, prefixes: &[] }].into_iter());
    node.router.set_directory(Arc::new(directory), &Arc::default());
    let alone = World {
        router: Router::around(node.router.own.of_tenant(tenant, routing.clone(), 1)),
        ..world()
    };
    node.router.put_tenant(tenant, routing, Arc::default(), &mut node.pool);
    [node, alone]
}

impl World {
    /// Only the node's router knows the VLANs of tenants, so one by itself gets no tag.
    fn arrives_in_vlan(&mut self, frame: &mut Frame) -> Arrival {
        let side = frame.side;
        if !self.router.has_tenants() {
            frame.note_attachment(side.into());
            return self.router.own.on_attached(self.now, frame).alone();
        }
        let (head, rest) = frame.as_slice().split_at(12);
        *frame = self.frame(side, &[head, &[0x81, 0, 0, 7 + side as u8], rest].concat());
        self.router.on_arrival(self.now, frame)
    }
}

#[test]
fn shortcuts_of_tenants_agree_with_their_routers() {
    let (mut worlds, mut seed, mut left) = (both(), 1, 0);
    for step in 0..6000 {
        let mut roll = |sides: usize| splitmix64(&mut seed) as usize % sides;
        let side = [Side::Inside, Side::Outside][roll(2)];
        let (to, kind) = (ADDRESSES[roll(ADDRESSES.len())], roll(20));
        let packet = PacketBuilder::tcp(end("10.0.0.9"), end(to)).flags(2).ttl(1 + roll(4) as u8);
        let packet = packet.tcp_options(&[2, 4, 5, 180]).payload(&vec![1; roll(5).pow(2) * 85]);
        let [fast, slow] = worlds.each_mut().map(|world| {
            world.now = world.now.plus_ms(1);
            let mut frame = world.frame(side, &packet.build());
            let outcome = if kind < 8 {
                if kind == 0 {
                    // A neighbour answers, each time with another Ethernet address.
                    let (mac, shared) =
                        (MacAddress([2, 0, 0, 0, 1, step as u8]), world.router.mac(side));
                    messages::write_request(
                        &mut frame,
                        world.router.station(side),
                        shared,
                        address(to),
                        None,
                    );
                    messages::answer_arp(&mut frame, mac);
                } else {
                    write_macs(&mut frame, HOST, world.router.mac(side));
                }
                Err(format!("{:?}", world.arrives_in_vlan(&mut frame)))
            } else {
                frame.set_mark(Mark::of(TenantId(1)));
                match world.router.on_leaving(world.now, (frame, LONG), &mut world.pool) {
                    Ok(Some(mut routed)) => {
                        world.router.to_wire(&mut routed).unwrap();
                        return Ok(routed.as_slice().to_vec());
                    }
                    other => return Err(format!("{:?}", other.map(drop).map_err(|it| it.1))),
                }
            };
            outcome.map_err(|said| {
                format!("{said} {:?}", (said == "ForPipe").then(|| frame.as_slice()))
            })
        });
        for world in &mut worlds {
            world.pool = FramePool::new(16);
            while world.router.poll_output().is_some() {}
        }
        left += usize::from(fast.is_ok());
        assert_eq!(fast, slow, "step {step}, kind {kind}, to {to}");
    }
    assert!(left > 300, "{left}");
}
