//! Real network cards, through the verbs interface of rdma-core. Needs the feature `rdma`.
//!
//! The program starts also on hosts without rdma-core. There is then no card.
//!
//! Only the basic verbs are used, because the drivers of many cards lack the extended ones.
//!
//! **Invariant:** Other hosts can only read, and only registered tables. Test:
//! `remote_writes_and_atomics_are_refused`.
//!
//! The tests need a card. `lab/rdma-guest run` runs them with one in software.

#[cfg(test)]
mod change_tests;
mod connection;
mod device;
mod failure;
mod memory;
mod message;
mod removal;
#[cfg(test)]
mod tests;

use super::{AcceptedCard, BegunCard, CardError, Cards, OpenCard};
use crate::host::lock::lock;
use crate::host::region::Region;
use connection::Connection;
use core::net::IpAddr;
use device::{Device, card_names};
use memory::VerbsCard;
use message::CardMessage;
use std::sync::{Arc, Mutex};

pub use device::CardChoice;
pub use removal::survive_card_removal;

/// The network card of this host. It is opened again after its address has changed, or once it is
/// back after its removal. A program must prepare for that with [`survive_card_removal`].
#[derive(Debug)]
pub struct VerbsCards {
    choice: CardChoice,
    /// Name of the card that was chosen first. Another one replaces it only while it is removed.
    chosen: String,
    device: Mutex<Option<Arc<Device>>>,
}

impl VerbsCards {
    /// Opens the card.
    ///
    /// # Errors
    /// If this host has no usable card.
    pub fn open(choice: CardChoice) -> Result<Self, CardError> {
        let device = Device::open(&choice)?;
        removal::warn_if_unprepared();
        let chosen = device.name.clone();
        Ok(Self { choice, chosen, device: Mutex::new(Some(Arc::new(device))) })
    }

    /// Returns the name and the address of the card.
    #[must_use]
    pub fn name(&self) -> Option<(String, IpAddr)> {
        lock(&self.device).as_ref().map(|device| device.name())
    }

    /// Returns the open card. Opens it anew if a starting node would find it changed.
    fn device(&self) -> Result<Arc<Device>, CardError> {
        let mut current = lock(&self.device);
        let present = card_names();
        let mut choice = self.choice.clone();
        if present.contains(&self.chosen) {
            choice.name = Some(self.chosen.clone());
        }
        // Some drivers serve a removed card until its last program closes it. It is not listed.
        let is_usable =
            |device: &&Arc<Device>| present.contains(&device.name) && device.fits(&choice);
        if let Some(device) = current.as_ref().filter(is_usable) {
            return Ok(device.clone());
        }
        if let Some(old) = current.take() {
            // Connections keep the old card open. Their reads must fail, so that they end.
            old.revoke_all();
        }
        let device = Arc::new(Device::open(&choice)?);
        let (card, address) = device.name();
        tracing::info!(card, %address, "the RDMA card was opened again");
        *current = Some(device.clone());
        Ok(device)
    }
}

/// A connection that waits for the message of the other card.
struct Begun(Connection);

impl BegunCard for Begun {
    fn finish(mut self: Box<Self>, answer: &[u8]) -> Result<OpenCard, CardError> {
        self.0.connect(&CardMessage::decode(answer)?)?;
        Ok(Box::new(VerbsCard::new(self.0)?))
    }
}

impl Cards for VerbsCards {
    fn register(&self, region: &Arc<Region>) -> Result<u32, CardError> {
        self.device()?.register(region)
    }

    fn revoke(&self, region: &Arc<Region>) {
        if let Some(device) = &*lock(&self.device) {
            device.revoke(region);
        }
    }

    fn begin(&self) -> Result<(Box<dyn BegunCard>, Vec<u8>), CardError> {
        let connection = Connection::to_read(&self.device()?)?;
        let message = connection.message().encode();
        Ok((Box::new(Begun(connection)), message))
    }

    fn accept(&self, message: &[u8]) -> Result<(AcceptedCard, Vec<u8>), CardError> {
        let other = CardMessage::decode(message)?;
        let mut connection = Connection::to_be_read(&self.device()?)?;
        connection.connect(&other)?;
        let answer = connection.message().encode();
        Ok((Box::new(connection), answer))
    }
}
