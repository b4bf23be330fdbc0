//! Passes changes of a port's links to the router: their MTU, and whether they pass frames.

use crate::frame::FramePool;
use crate::port::Port;
use crate::router::Router;
use nearstate_store::Time;

/// Interval at which the router learns whether the node can forward. Other nodes answer meanwhile.
const PRESENCE_MS: u64 = 1000;
/// Announcements after a link has returned. A switch may not yet forward the first one.
const ANNOUNCEMENTS: u8 = 2;

/// What a node knows about its ability to forward packets.
#[derive(Clone, Copy, Debug)]
pub(super) struct Standing {
    /// Whether both links are up, and the node reaches its cluster.
    pub(super) is_passable: bool,
    /// Whether a link has returned since the last call.
    pub(super) has_link_returned: bool,
}

/// The links of one packet thread, as its router knows them.
#[derive(Debug, Default)]
pub(super) struct LinkFollower {
    is_blocked: bool,
    next_presence: Time,
    announcements_left: u8,
}

/// Gives the router, and the node's other threads, the present state of the port's interfaces.
pub(super) fn follow_links(port: &dyn Port, router: &mut Router) {
    let layout = router.layout().clone();
    for link in layout.link_numbers() {
        let status = port.link_status(link);
        layout.board.set_link(link, status);
        router.set_link(link, status);
    }
}

impl LinkFollower {
    /// Lets the router hide or announce itself: at once after a change, otherwise once a second.
    pub(super) fn follow_standing(
        &mut self,
        now: Time,
        Standing { is_passable, has_link_returned }: Standing,
        router: &mut Router,
        pool: &mut FramePool,
    ) {
        let was_blocked = core::mem::replace(&mut self.is_blocked, !is_passable);
        if has_link_returned {
            self.announcements_left = ANNOUNCEMENTS;
            router.on_link_return();
        } else if was_blocked == self.is_blocked && now < self.next_presence {
            return;
        }
        self.next_presence = now.plus_ms(PRESENCE_MS);
        router.set_passable(is_passable, pool);
        if is_passable && self.announcements_left > 0 {
            self.announcements_left -= 1;
            // A router that was blocked has just announced itself.
            if !was_blocked {
                router.announce(pool);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::router::RouterConfig;
    use crate::packet::headers::ethernet::EthernetFrame;
    use crate::router::{Output, RouterSettings};
    use nearstate_placement::Side;

    #[test]
    fn a_link_that_returns_is_announced_twice_once_the_node_can_forward() {
        let config = "inside.addresses = ['10.0.0.1/24']\noutside.addresses = ['192.0.2.2/24']";
        let config: RouterConfig = toml::from_str(config).unwrap();
        let settings = RouterSettings { cluster: "test", node: "n1", mtu: [1500; 2], seed: 9 };
        let mut router = Router::new(&config, Vec::new(), settings).unwrap();
        let mut pool = FramePool::new(64);
        let mut follower = LinkFollower::default();
        for (what, ms, is_passable, has_link_returned, is_announced) in [
            ("all is well", 0, true, false, false),
            ("a link was down between two checks", 100, true, true, true),
            ("the next check", 200, true, false, false),
            ("a second later", 1100, true, false, true),
            ("another second later", 2100, true, false, false),
            ("both links are down", 2200, false, false, false),
            ("one has returned", 2300, false, true, false),
            ("the other has returned", 2400, true, true, true),
            ("a second later", 3400, true, false, true),
            ("another second later", 4400, true, false, false),
        ] {
            let standing = Standing { is_passable, has_link_returned };
            follower.follow_standing(Time(0).plus_ms(ms), standing, &mut router, &mut pool);
            let mut from_shared_address = 0;
            while let Some(Output::Send(frame, _)) = router.poll_output() {
                let source = EthernetFrame::new_unchecked(frame.as_slice()).source();
                from_shared_address += usize::from(source == router.mac(Side::Inside));
                pool.give(frame);
            }
            assert_eq!(from_shared_address > 0, is_announced, "{what}");
        }
    }
}
