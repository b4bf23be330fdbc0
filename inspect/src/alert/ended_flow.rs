//! The EVE event of a flow that has ended.

use super::community_id::community_id;
use super::eve::{Object, protocol_name, timestamp, write_end};
use super::{ICMP, ICMPV6};
use core::net::SocketAddr;
use core::time::Duration;
use std::time::SystemTime;

#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub struct EndedFlow {
    /// A repeated event has the same number.
    pub id: u64,
    pub protocol: u8,
    pub client: SocketAddr,
    pub server: SocketAddr,
    /// The sums of both directions.
    pub packets: u64,
    pub bytes: u64,
    /// Only TCP has one.
    pub state: Option<&'static str>,
    /// The time since its last packet. `None` if an operator has ended it.
    pub idle: Option<Duration>,
}

impl EndedFlow {
    /// See [`super::Alert::to_eve_of`].
    pub fn to_eve(&self, tenant: Option<&str>, at: SystemTime, host: &str) -> String {
        let mut flow = Object::default();
        flow.number("pkts", self.packets);
        flow.number("bytes", self.bytes);
        flow.text("end", &timestamp(self.idle.and_then(|it| at.checked_sub(it)).unwrap_or(at)));
        self.state.inspect(|state| flow.text("state", state));
        flow.text("reason", self.idle.map_or("forced", |_| "timeout"));

        let mut line = Object::default();
        line.text("timestamp", &timestamp(at));
        line.text("event_type", "flow");
        write_end(&mut line, self.protocol, self.client, ["src_ip", "src_port"]);
        write_end(&mut line, self.protocol, self.server, ["dest_ip", "dest_port"]);
        line.text("proto", &protocol_name(self.protocol));
        let echo = [(ICMP, 8), (ICMPV6, 128)].into_iter().find(|it| it.0 == self.protocol);
        community_id(self.protocol, [self.client, self.server], echo.map(|it| it.1))
            .inspect(|id| line.text("community_id", id));
        line.object("flow", flow);
        line.text("event_id", &format!("{:016x}", self.id));
        line.text("host", host);
        tenant.inspect(|name| line.text("tenant", name));
        line.finish()
    }
}
