//! One very large flow at one of two packet threads.

use crate::chain::Chain;
use crate::config::chain::ChainConfig;
use crate::counters::Event;
use crate::frame::{Burst, Frame, FramePool};
use crate::packet::PacketBuilder;
use crate::pipe::driver::{PipeHandle, Wires, spawn_sibling};
use crate::pipe::siblings::Sibling;
use crate::pipe::{Pipe, PipeSettings, SteeredChain};
use crate::port::Port;
use crate::state::baseline::{Baseline, BaselineConfig};
use crate::verdict::DropReason;
use core::time::Duration;
use nearstate_placement::Side;
use nearstate_store::{Doorbell, Endpoint};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

const LONG: Duration = Duration::from_secs(60);

/// A port at which packets of one flow wait. It reports each read of its loss counters, which the
/// thread does together with the check of its load.
struct OneFlow {
    packet: Vec<u8>,
    waiting: u64,
    checks: SyncSender<()>,
}

impl Port for OneFlow {
    fn receive(&mut self, pool: &mut FramePool, burst: &mut Burst) -> usize {
        while !burst.is_full() && self.waiting > 0 {
            let mut frame = pool.take().expect("the pool has room for a burst");
            frame.copy_from(&self.packet).unwrap();
            frame.side = Side::Inside;
            burst.push(frame);
            self.waiting -= 1;
        }
        burst.len()
    }

    fn send(&mut self, frame: Frame, pool: &mut FramePool) -> Result<(), Frame> {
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

    fn lost(&mut self) -> u64 {
        let _ = self.checks.try_send(());
        0
    }
}

fn start(sibling: Sibling, waiting: u64) -> (PipeHandle, Receiver<()>) {
    let chain = Chain::new(&ChainConfig::named(&["firewall"]).unwrap(), 64).unwrap();
    let config =
        BaselineConfig { capacity: 100, slots: 64, pools: vec![], hash_key: 5, pending_max: 64 };
    let settings = PipeSettings { client: 1, parked_max: 256, seed: 1, shortcuts: 64 };
    let chain = SteeredChain::new(Arc::new(chain), 9);
    let pipe = Pipe::new(chain, Baseline::new(config).unwrap(), settings);
    let host = Endpoint::v4([10, 0, 0, 7], 4000);
    let far = Endpoint::v4([192, 0, 2, 1], 53);
    let (checks, checked) = sync_channel(8);
    let port = Box::new(OneFlow { packet: PacketBuilder::udp(host, far).build(), waiting, checks });
    let wires = Wires { port, router: None, forwarding: None };
    (spawn_sibling("test", pipe, wires, sibling, Arc::default()).unwrap(), checked)
}

#[test]
fn one_very_large_flow_saturates_only_its_own_thread() {
    let bells = [(); 2].map(|()| Arc::new(Doorbell::new().unwrap()));
    let siblings = Sibling::group(&bells).into_iter().zip([u64::MAX, 1]);
    let threads: Vec<_> = siblings.map(|(sibling, waiting)| start(sibling, waiting)).collect();
    let mut counts = Vec::new();
    for (thread, checked) in threads {
        // The first check only begins the measurement.
        (0..2).for_each(|_| checked.recv_timeout(LONG).expect("the thread checks its load"));
        let counters = thread.counters().clone();
        thread.stop();
        thread.join().unwrap().unwrap();
        let of = |event| counters.snapshot().event(event);
        counts.push([of(Event::PacketsOut), of(Event::SecondsSaturated)]);
    }
    assert!(counts[0].iter().all(|count| *count > 0), "{counts:?}");
    assert_eq!(counts[1], [1, 0]);
}
