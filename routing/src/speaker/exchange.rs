//! What a session does with routes. A node's own sessions and those of an edge differ only here.

use super::Shared;
use super::ending::Ending;
use super::journal::Journal;
use super::session::Agreement;
use crate::bgp::{Notification, Restart, Update};
use crate::config::PeerConfig;
use crate::neighbour::{Family, Neighbour};
use crate::report::Count;
use crate::time::Instant;

/// The routes of an established session, in both directions.
pub(crate) trait Exchange: Sized {
    /// What all sessions of a speaker share.
    type Routes;
    /// See [`crate::bgp::Dialect`].
    const IS_OF_EDGE: bool;

    /// Returns what an OPEN says about graceful restart.
    fn restart(_config: &PeerConfig, _routes: &Self::Routes) -> Option<Restart> {
        None
    }

    fn begin(
        agreement: Agreement,
        config: &PeerConfig,
        journal: &mut Journal,
        shared: &mut Shared<Self::Routes>,
    ) -> Self;

    fn agreement(&self) -> &Agreement;

    fn on_update(
        &mut self,
        body: &[u8],
        config: &PeerConfig,
        journal: &mut Journal,
        shared: &mut Shared<Self::Routes>,
    ) -> Result<(), Ending>;

    fn on_refresh(&mut self, family: Option<Family>);

    /// Runs with the timers.
    fn poll(
        &mut self,
        _config: &PeerConfig,
        _journal: &mut Journal,
        _shared: &mut Shared<Self::Routes>,
    ) -> Result<(), Ending> {
        Ok(())
    }

    /// Takes new settings. Fails if only a new session can follow them.
    fn reconfigure(
        &mut self,
        _config: &PeerConfig,
        _journal: &mut Journal,
        _shared: &mut Shared<Self::Routes>,
    ) -> Result<(), Ending> {
        Ok(())
    }

    /// Tells whether [`Self::next_message`] has one.
    fn has_output(&self) -> bool {
        false
    }

    fn next_message(&mut self, _journal: &mut Journal) -> Option<Vec<u8>> {
        None
    }

    /// Returns the last message for the peer.
    fn farewell(&self, ending: &Ending) -> Option<Notification> {
        ending.notification()
    }

    fn end(
        self,
        now: Instant,
        ending: &Ending,
        journal: &mut Journal,
        shared: &mut Shared<Self::Routes>,
    );

    /// Gives up the routes that a peer has left for its graceful restart.
    fn drop_stale(_peer: Neighbour, _routes: &mut Self::Routes) {}
}

/// Reads an update, and reports its flaws.
pub(crate) fn read_update<'a, R>(
    body: &'a [u8],
    agreement: &Agreement,
    journal: &mut Journal,
    shared: &mut Shared<R>,
) -> Result<Update<'a>, Ending> {
    journal.add(Count::UpdatesReceived, 1);
    let update = Update::parse(body, agreement.dialect).map_err(Ending::MalformedUpdate)?;
    journal.add(Count::AttributesDiscarded, update.discarded);
    for prefix in update.withdrawn.iter().flat_map(|prefixes| prefixes.iter()) {
        journal.refused.remove(prefix);
    }
    if let Some(flaw) = update.flaw {
        journal.add(Count::UpdatesMalformed, 1);
        let text =
            format!("malformed update, {flaw}: its routes count as withdrawn; check their origin");
        journal.report_routes(&mut shared.events, text, update.first_prefix);
    } else if let Some(flaw) = update.minor_flaw {
        let text = format!(
            "malformed update, {flaw}: the node ignores that attribute; check the origin of \
                 the routes"
        );
        journal.report_routes(&mut shared.events, text, update.first_prefix);
    }
    Ok(update)
}
