//! Cards in software for all hosts of a test or a simulation, in one process.

use super::card_reads::BUFFER_WORDS;
use super::soft_card::{SoftCard, SoftHost};
use super::{AcceptedCard, BegunCard, CardError, Cards, OpenCard};
use crate::byte_reader::ByteReader;
use crate::host::lock::lock;
use crate::host::region::Region;
use crate::splitmix::splitmix64;
use core::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

/// A network that connects cards in software.
#[derive(Clone, Debug, Default)]
pub struct SoftNetwork(Arc<Mutex<Vec<SoftHost>>>);

/// The card of one host in a [`SoftNetwork`].
#[derive(Debug)]
pub struct SoftCards {
    network: SoftNetwork,
    host: SoftHost,
    number: u32,
    dice: AtomicU64,
    is_lost: AtomicBool,
}

impl SoftNetwork {
    /// Adds a host with a card. The order in which its reads are copied follows from the seed.
    #[must_use]
    pub fn add_host(&self, seed: u64) -> SoftCards {
        let host = SoftHost::default();
        let mut hosts = lock(&self.0);
        hosts.push(host.clone());
        let number = hosts.len() as u32 - 1;
        let network = self.clone();
        let dice = AtomicU64::new(seed);
        let is_lost = AtomicBool::default();
        SoftCards { network, host, number, dice, is_lost }
    }

    fn host(&self, number: u32) -> Option<SoftHost> {
        lock(&self.0).get(number as usize).cloned()
    }
}

impl SoftCards {
    /// Sets whether the card has disappeared. Its connections and registrations are lost.
    pub fn set_lost(&self, is_lost: bool) {
        self.is_lost.store(is_lost, Ordering::SeqCst);
        self.host.lose_card();
    }

    /// Sets whether reads from this host never complete.
    pub fn set_hanging(&self, is_hanging: bool) {
        self.host.set_hanging(is_hanging);
    }

    fn check(&self) -> Result<(), CardError> {
        let is_lost = self.is_lost.load(Ordering::SeqCst);
        if is_lost { Err(CardError("the card has disappeared".to_owned())) } else { Ok(()) }
    }
}

impl Drop for SoftCards {
    fn drop(&mut self) {
        self.host.lose_card();
    }
}

/// A connection that can be used until this is dropped.
struct Accepted(SoftHost, u64);

impl Drop for Accepted {
    fn drop(&mut self) {
        self.0.disconnect(self.1);
    }
}

struct Begun(SoftNetwork, u64);

impl BegunCard for Begun {
    fn finish(self: Box<Self>, answer: &[u8]) -> Result<OpenCard, CardError> {
        let mut rest = ByteReader(answer);
        let host = rest.u32();
        let connection = rest.u64();
        let host = host.ok().and_then(|number| self.0.host(number));
        let (Some(host), Ok(connection)) = (host, connection) else {
            return Err(CardError("the answer of the other card is invalid".to_owned()));
        };
        let card = SoftCard::new(host, BUFFER_WORDS, (self.1, true)).over(connection);
        Ok(Box::new(card))
    }
}

impl Cards for SoftCards {
    fn register(&self, region: &Arc<Region>) -> Result<u32, CardError> {
        self.check()?;
        Ok(self.host.key_of(region).unwrap_or_else(|| self.host.register(region.clone())))
    }

    fn revoke(&self, region: &Arc<Region>) {
        self.host.key_of(region).into_iter().for_each(|key| self.host.revoke(key));
    }

    fn begin(&self) -> Result<(Box<dyn BegunCard>, Vec<u8>), CardError> {
        self.check()?;
        let mut dice = self.dice.fetch_add(1, Ordering::Relaxed);
        Ok((Box::new(Begun(self.network.clone(), splitmix64(&mut dice))), Vec::new()))
    }

    fn accept(&self, _: &[u8]) -> Result<(AcceptedCard, Vec<u8>), CardError> {
        self.check()?;
        let connection = self.host.connect();
        let mut answer = self.number.to_le_bytes().to_vec();
        answer.extend(connection.to_le_bytes());
        Ok((Box::new(Accepted(self.host.clone(), connection)), answer))
    }
}
