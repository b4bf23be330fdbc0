//! Gives the peers that only an attachment names the addresses of the routers on their links.

use crate::config::router::RouterConfig;
use core::net::IpAddr;
use std::collections::BTreeMap;

/// The link-local address of the router on each attachment with an unnumbered peer.
#[derive(Debug, Default)]
pub(super) struct FoundRouters(BTreeMap<String, IpAddr>);

impl FoundRouters {
    /// Takes a router for an attachment's peer, unless the present one `is_in_session`. Returns
    /// whether that is new.
    pub(super) fn note(
        &mut self,
        config: &RouterConfig,
        attachment: &str,
        router: IpAddr,
        is_in_session: impl Fn(IpAddr) -> bool,
    ) -> bool {
        let mut here =
            config.peers().iter().filter(|it| it.attachment.as_deref() == Some(attachment));
        let stays = self.0.get(attachment).is_some_and(|it| *it == router || is_in_session(*it));
        let is_new = !stays && here.any(|it| it.is_unnumbered());
        self.0.extend(is_new.then(|| (attachment.to_owned(), router)));
        is_new
    }

    /// Returns a configuration with the addresses that are known.
    pub(super) fn fill(&self, config: &RouterConfig) -> RouterConfig {
        let mut config = config.clone();
        for peer in
            config.bgp.iter_mut().flat_map(|it| &mut it.peers).filter(|it| it.is_unnumbered())
        {
            let found = peer.attachment.as_ref().and_then(|name| self.0.get(name));
            peer.address = *found.unwrap_or(&peer.address);
        }
        config
    }
}
