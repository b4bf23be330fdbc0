//! Applies a peer's settings and rules to the attributes of the routes that it sends.

use super::Attributes;
use crate::config::PeerConfig;
use crate::policy::Community;
use crate::policy_clauses::{Actions, Matched};

impl Matched for Attributes {
    fn has_community(&self, wanted: Community) -> bool {
        self.communities().any(|it| it == wanted)
    }

    fn path_text(&self) -> String {
        self.path.to_string()
    }
}

impl Actions {
    /// Returns an accepted route. `preference` is that of its peer.
    pub(crate) fn on_import(&self, route: &Attributes, preference: Option<u32>) -> Attributes {
        let mut route = route.clone();
        route.local_preference = self.local_preference.or(preference).or(route.local_preference);
        route.med = self.med.or(route.med);
        if !self.communities.is_empty() {
            route.add_communities(&self.communities);
        }
        route
    }
}

impl PeerConfig {
    /// Tells whether a route has passed the AS `own` more often than the settings allow.
    pub(crate) fn is_loop(&self, own: u32, route: &Attributes) -> bool {
        [own]
            .into_iter()
            .chain(self.local_as)
            .any(|it| route.path.count(it) > self.allowas_in.into())
    }
}
