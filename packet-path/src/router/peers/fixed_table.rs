//! A router with learned routes but without a speaker, for benchmarks.

use super::Exchange;
use crate::config::router::RouterConfig;
use crate::router::layout::{Layout, LayoutParts};
use crate::router::{Router, RouterSettings};
use core::net::Ipv4Addr;
use nearstate_routing::{FibWriter, IpNet};
use nearstate_store::{Address, Doorbell};
use std::error::Error;
use std::sync::Arc;

impl Router {
    /// Creates a router that has learned these prefixes from its first BGP peer. May change in any
    /// release.
    ///
    /// # Errors
    /// If the configuration or a prefix is invalid, or the table is full.
    #[doc(hidden)]
    pub fn with_table(
        config: &RouterConfig,
        external: Vec<Address>,
        settings: RouterSettings<'_>,
        prefixes: impl Iterator<Item = (Ipv4Addr, u8)>,
    ) -> Result<Self, Box<dyn Error>> {
        let mut fib = FibWriter::new();
        let exchange = Arc::new(Exchange::new(fib.reader(), Arc::new(Doorbell::new()?)));
        let RouterSettings { cluster, node, .. } = settings;
        let exchange = Some(&exchange);
        let parts = LayoutParts { config, cluster, node, port: None, before: None, exchange };
        let layout = Layout::new(parts);
        for (address, length) in prefixes {
            let peer = layout.gateways.iter().find(|it| it.is_peer).ok_or("there is no peer")?;
            let inserted =
                fib.insert(IpNet::new(address.into(), length)?, &[peer.station.into()], 1);
            inserted.map_err(|_| "the table is full")?;
        }
        Ok(Self::with_layout(Arc::new(layout), external, settings)?)
    }
}
