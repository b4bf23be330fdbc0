//! The routes of a session that the speaker has not accepted, for the operator.

use crate::bgp::Attributes;
use crate::config::PeerConfig;
use crate::policy;
use crate::report::{Count, RefusedRoute, RouteQuery};
use ipnet::IpNet;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

/// The most refused routes that a session remembers.
const REFUSED_MAX: usize = 1024;

/// What the routes of one update share.
#[derive(Clone, Copy)]
pub(crate) struct Heard<'a> {
    pub(crate) via: IpAddr,
    pub(crate) attributes: &'a Attributes,
}

struct Refusal {
    why: Count,
    via: IpAddr,
    attributes: Arc<Attributes>,
}

#[derive(Default)]
pub(crate) struct Refused {
    all: BTreeMap<IpNet, Refusal>,
    /// The next route most often has the same ones.
    last: Arc<Attributes>,
}

impl Refused {
    /// Remembers a route. Returns false if there is no room.
    pub(super) fn add(&mut self, prefix: IpNet, why: Count, route: Heard<'_>) -> bool {
        if self.all.len() >= REFUSED_MAX && !self.all.contains_key(&prefix) {
            return false;
        }
        if *self.last != *route.attributes {
            self.last = Arc::new(route.attributes.clone());
        }
        self.all.insert(prefix, Refusal { why, via: route.via, attributes: self.last.clone() });
        true
    }

    pub(crate) fn remove(&mut self, prefix: IpNet) {
        self.all.remove(&prefix);
    }

    pub(super) fn list(
        &self,
        config: &PeerConfig,
        query: &RouteQuery,
    ) -> impl Iterator<Item = RefusedRoute> {
        let chosen = self.all.iter().filter(|(prefix, _)| {
            query.to.is_none_or(|it| prefix.contains(&it))
                && query.within.is_none_or(|it| it.contains(*prefix))
        });
        chosen.map(|(&prefix, Refusal { why, via, attributes })| RefusedRoute {
            peer: config.neighbour,
            prefix,
            via: *via,
            as_path: attributes.path.to_string(),
            reason: match why {
                Count::RoutesLooped => "a loop: it has the own AS or router id".to_owned(),
                Count::RoutesUnusable => "its next hop or label is unusable".to_owned(),
                _ => policy::why_refused(&config.accept, prefix, &**attributes),
            },
        })
    }
}
