//! Both ends of a detour without a network between them, for `nearstate bench locality`.

use crate::frame::Burst;
use crate::pipe::{Pipe, Stages};
use crate::router::detours::{DetourTable, MemberAddress, OwnerRoute};
use crate::router::{Router, RouterSettings};
use crate::state_access::StateAccess;
use crate::tail::Tails;
use nearstate_placement::Side;
use nearstate_store::{ShardId, Time};
use std::error::Error;
use std::sync::Arc;

const ROUTER: &str = "inside.addresses = ['172.16.0.1/24']\noutside.addresses = ['172.17.0.1/24']";
const SIDES: [Side; 2] = [Side::Inside, Side::Outside];

/// The routers of a node and of the owner behind its detours. May change in any release.
#[doc(hidden)]
#[derive(Debug)]
pub struct DetourPair {
    entry: Router,
    owner: Router,
    tails: Tails,
}

impl DetourPair {
    /// Creates a way without an end to the owner of `far`. `shards` has the shard of each slot.
    ///
    /// # Errors
    /// If there is no memory for the tables.
    #[inline]
    pub fn new(shards: &[u16], far: ShardId) -> Result<Self, Box<dyn Error>> {
        let router = |node| -> Result<Router, Box<dyn Error>> {
            let settings = RouterSettings { cluster: "bench", node, mtu: [1500; 2], seed: 1 };
            Ok(Router::new(&toml::from_str(ROUTER)?, Vec::new(), settings)?)
        };
        let table = |peer: &Router| -> Result<DetourTable, Box<dyn Error>> {
            let last_shard = shards.iter().copied().fold(far.0, u16::max);
            let table = DetourTable::private(u32::try_from(shards.len())?, last_shard)?;
            for side in SIDES {
                table.add_member(MemberAddress { side, mac: peer.station(side) });
            }
            table.set_slots(shards);
            table.set_on(true);
            Ok(table)
        };
        let mut entry = router("n1")?;
        let mut owner = router("n2")?;
        let ways = table(&owner)?;
        ways.set_way(Time(0), far, OwnerRoute { macs: owner.own_macs(), until: Time(u64::MAX) });
        owner.set_detours(Arc::new(table(&entry)?));
        entry.set_detours(Arc::new(ways));
        Ok(Self { entry, owner, tails: Tails::default() })
    }

    /// Takes the steps of both nodes before their chains. All frames are in the burst afterwards.
    pub fn carry<S: StateAccess, C: Stages>(
        &self,
        now: Time,
        pipe: &mut Pipe<S, C>,
        burst: &mut Burst,
    ) {
        let mut detoured = Burst::new();
        let mut again = Burst::new();
        pipe.take_detours(now, &self.entry, &self.tails, burst, &mut detoured);
        pipe.take_detours(now, &self.owner, &self.tails, &mut detoured, &mut again);
        debug_assert!(again.is_empty(), "the owner has no ways");
        burst.extend(detoured);
    }
}
