//! A static route, and its text.

use crate::packet::prefix::Prefix;
use core::fmt;
use core::net::IpAddr;
use core::str::FromStr;
use nearstate_routing::BLACKHOLE;
use serde::{Deserialize, Serialize};

const EXAMPLE: &str = "write 10.1.0.0/16 via 10.0.0.2, or default via 10.0.0.2";

/// A route to a network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Route {
    /// The destination network.
    pub to: Prefix,
    /// The address of the next router; 0.0.0.0 for a route that discards its packets.
    pub via: IpAddr,
    /// Whether the next router is on the link although it is in none of the link's networks.
    pub is_onlink: bool,
    /// Whether a BFD session watches the next router.
    pub has_bfd: bool,
    /// Its share of the flows among the routes to its prefix that have one. 0 for none.
    pub weight: u8,
}

impl Route {
    const fn new(to: Prefix, via: IpAddr) -> Self {
        Self { to, via, is_onlink: false, has_bfd: false, weight: 0 }
    }

    #[doc(hidden)]
    pub fn is_blackhole(&self) -> bool {
        self.via == BLACKHOLE
    }

    /// Reads the words after the gateway.
    fn with_flags<'a>(mut self, mut words: impl Iterator<Item = &'a str>) -> Result<Self, String> {
        while let Some(word) = words.next() {
            match word {
                "onlink" => self.is_onlink = true,
                "bfd" => self.has_bfd = true,
                "weight" => {
                    let weight = words.next().and_then(|it| it.parse().ok()).filter(|it| *it > 0);
                    self.weight = weight.ok_or("write a number from 1 to 255 after `weight`")?;
                }
                _ => {
                    return Err(format!(
                        "'{word}' is none of `onlink`, `bfd`, `weight`; {EXAMPLE}"
                    ));
                }
            }
        }
        Ok(self)
    }
}

impl FromStr for Route {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Some(to) = text.strip_prefix("blackhole ").or(text.strip_suffix(" blackhole")) {
            return Ok(Self::new(to.trim().parse()?, BLACKHOLE));
        }
        let (to, rest) = text.split_once(" via ").ok_or(EXAMPLE)?;
        let mut words = rest.split_whitespace();
        let via = words.next().unwrap_or_default();
        let via: IpAddr =
            via.parse().map_err(|_| format!("'{via}' is not an IP address; {EXAMPLE}"))?;
        let to = match to.trim() {
            "default" => Prefix::around(via, 0).map_err(|error| error.to_string())?,
            prefix => prefix.parse::<Prefix>()?,
        };
        if to.is_ipv4() != via.is_ipv4() {
            return Err(format!("{to} and {via} have different IP versions"));
        }
        Self::new(to, via).with_flags(words)
    }
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.to.length() {
            _ if self.is_blackhole() && !self.is_onlink => {
                return write!(f, "blackhole {}", self.to);
            }
            0 => write!(f, "default via {}", self.via)?,
            _ => write!(f, "{} via {}", self.to, self.via)?,
        }
        f.write_str(if self.is_onlink { " onlink" } else { "" })?;
        f.write_str(if self.has_bfd { " bfd" } else { "" })?;
        if self.weight == 0 { Ok(()) } else { write!(f, " weight {}", self.weight) }
    }
}
