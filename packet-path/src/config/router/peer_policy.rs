//! What the peers of nodes and of the edge have in common: their AS, and the checks of policies.

use super::check_asn;
use nearstate_routing::{ANY_EXTERNAL_AS, PrefixRule, RuleUse};

/// The most times that an accepted path may have the own AS.
const ALLOWAS_MAX: u8 = 10;

/// Reads and writes the AS of a peer: a number, or `"external"` for each one but the own.
pub(crate) mod peer_as {
    use nearstate_routing::ANY_EXTERNAL_AS;
    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    const EXTERNAL: &str = "external";
    const EXPECTED: &str = "must be the number of an autonomous system, as 65001, or \"external\"";

    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Written {
        Number(u32),
        Word(String),
    }

    pub(crate) fn serialize<S: Serializer>(asn: &u32, to: S) -> Result<S::Ok, S::Error> {
        if *asn == ANY_EXTERNAL_AS { to.serialize_str(EXTERNAL) } else { to.serialize_u32(*asn) }
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<u32, D::Error> {
        match Written::deserialize(from) {
            Ok(Written::Number(asn)) if asn != ANY_EXTERNAL_AS => Ok(asn),
            Ok(Written::Word(word)) if word == EXTERNAL => Ok(ANY_EXTERNAL_AS),
            _ => Err(D::Error::custom(EXPECTED)),
        }
    }
}

/// A value of a peer that cannot work.
pub(crate) struct Misfit {
    pub(crate) key: &'static str,
    pub(crate) found: String,
    pub(crate) expected: String,
}

/// The settings of a peer that depend on whether it is internal.
pub(crate) struct PeerPolicy<'a> {
    pub(crate) own_as: u32,
    pub(crate) peer_as: u32,
    pub(crate) local_as: Option<u32>,
    pub(crate) allowas_in: u8,
    pub(crate) accept: &'a [PrefixRule],
    /// The key of the rules for announced routes.
    pub(crate) export_key: &'static str,
    pub(crate) export: &'a [PrefixRule],
}

impl PeerPolicy<'_> {
    pub(crate) fn check(&self) -> Result<(), Misfit> {
        let Self { own_as, peer_as, allowas_in, .. } = *self;
        let misfit = |key, found: &dyn ToString, expected: &str| Misfit {
            key,
            found: found.to_string(),
            expected: expected.to_owned(),
        };
        if peer_as != ANY_EXTERNAL_AS {
            check_asn(peer_as).map_err(|expected| misfit("as", &peer_as, expected))?;
        }
        if let Some(local) = self.local_as {
            check_asn(local).map_err(|expected| misfit("local-as", &local, expected))?;
            if [own_as, local].contains(&peer_as) {
                return Err(misfit("local-as", &local, "left out, unless the peer has a third AS"));
            }
        }
        if allowas_in > ALLOWAS_MAX {
            return Err(misfit("allowas-in", &allowas_in, &format!("at most {ALLOWAS_MAX}")));
        }
        for (key, rules, list) in [
            ("accept", self.accept, RuleUse::Import),
            (self.export_key, self.export, RuleUse::export(own_as == peer_as)),
        ] {
            if let Some((rule, action)) = rules.iter().find_map(|it| Some((it, it.misfit(list)?))) {
                return Err(misfit(key, &format!("\"{rule}\""), &format!("without {action}")));
            }
        }
        Ok(())
    }

    /// Returns the warning for a `prepend` that a peer cannot get. Releases have accepted that.
    pub(crate) fn unsent_prepend(peer: core::net::IpAddr) -> String {
        format!(
            "`prepend` is not sent to the internal peer {peer}, which would take it for a loop: \
             use `local-preference` or `med`"
        )
    }
}
