//! A proxy for the connections between nodes. It can interrupt one direction or both, or delay all
//! data.
//!
//! To a node, an interruption looks like a cut cable: no data arrives, no connection is refused,
//! and sent data arrives after the repair.

use nearstate::store::NodeId;
use std::collections::BTreeMap;
use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

/// State of a direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Flow {
    pub(crate) is_cut: bool,
    /// Delay of each piece of data.
    pub(crate) delay: Duration,
}

/// One direction between two nodes.
#[derive(Debug, Default)]
struct Gate {
    flow: Mutex<Flow>,
    changed: Condvar,
}

impl Gate {
    fn set(&self, flow: Flow) {
        *self.flow.lock().unwrap() = flow;
        self.changed.notify_all();
    }

    /// Waits while the direction is interrupted, and then for its delay.
    fn pass(&self) {
        let flow = self.changed.wait_while(self.flow.lock().unwrap(), |flow| flow.is_cut);
        let delay = flow.unwrap().delay;
        std::thread::sleep(delay);
    }

    /// Copies data until the connection ends.
    fn copy(&self, mut from: TcpStream, mut to: TcpStream) -> io::Result<()> {
        let mut bytes = vec![0; 64 << 10];
        loop {
            let count = from.read(&mut bytes)?;
            self.pass();
            if count == 0 {
                return to.shutdown(Shutdown::Write);
            }
            to.write_all(&bytes[..count])?;
        }
    }
}

/// The proxy of all connections.
#[derive(Debug, Default)]
pub(crate) struct Wires {
    /// By sender and receiver.
    gates: BTreeMap<(NodeId, NodeId), Arc<Gate>>,
    /// Proxy addresses, by caller and called node.
    doors: BTreeMap<(NodeId, NodeId), SocketAddr>,
    /// Real addresses of the nodes. A restarted node has a new one.
    addresses: BTreeMap<NodeId, Arc<Mutex<SocketAddr>>>,
}

impl Wires {
    fn gate(&mut self, from: NodeId, to: NodeId) -> Arc<Gate> {
        self.gates.entry((from, to)).or_default().clone()
    }

    /// Returns the proxy address at which one node reaches another one.
    pub(crate) fn door(
        &mut self,
        from: NodeId,
        to: NodeId,
        address: SocketAddr,
    ) -> io::Result<SocketAddr> {
        let called = self.addresses.entry(to).or_insert_with(|| Arc::new(Mutex::new(address)));
        *called.lock().unwrap() = address;
        let called = called.clone();
        if let Some(door) = self.doors.get(&(from, to)) {
            return Ok(*door);
        }
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let door = listener.local_addr()?;
        let there = self.gate(from, to);
        let back = self.gate(to, from);
        std::thread::spawn(move || {
            for caller in listener.incoming().flatten() {
                let address = *called.lock().unwrap();
                // The called node does not run. The caller's connection ends, and it tries again.
                let Ok(called) = TcpStream::connect(address) else { continue };
                let _ = (caller.set_nodelay(true), called.set_nodelay(true));
                let copies = [caller.try_clone(), called.try_clone()];
                let [Ok(caller_too), Ok(called_too)] = copies else { continue };
                let there = there.clone();
                let back = back.clone();
                // A connection breaks when its node dies.
                std::thread::spawn(move || drop(there.copy(caller, called)));
                std::thread::spawn(move || drop(back.copy(called_too, caller_too)));
            }
        });
        self.doors.insert((from, to), door);
        Ok(door)
    }

    /// Sets the state of some directions.
    pub(crate) fn set(&mut self, ways: &[(NodeId, NodeId)], flow: Flow) {
        ways.iter().for_each(|(from, to)| self.gate(*from, *to).set(flow));
    }
}
