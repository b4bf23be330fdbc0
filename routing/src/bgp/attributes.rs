//! The path attributes that the choice of routes and the reports need.

use crate::policy::{Community, GRACEFUL_SHUTDOWN};
use netgauze_bgp_pkt::path_attribute::{self as codec, As4PathSegment, AsPathSegmentType};
use std::fmt;

/// Stands before and after the members of a set. No path has this AS (RFC 7607).
const BRACE: u32 = 0;

/// The autonomous systems on the way, nearest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct AsPath(Box<[u32]>);

impl AsPath {
    /// Returns the codec's path, unless it has AS 0.
    pub(super) fn from_codec(path: &codec::AsPath) -> Option<Self> {
        let segments = match path {
            codec::AsPath::As4PathSegments(segments) => return Self::from_segments(segments),
            codec::AsPath::As2PathSegments(segments) => segments,
        };
        let widened = segments.iter().map(|segment| {
            let numbers: Vec<u32> = segment.as_numbers().iter().copied().map(u32::from).collect();
            As4PathSegment::new(segment.segment_type(), numbers)
        });
        Self::from_segments(&widened.collect::<Vec<_>>())
    }

    pub(super) fn from_segments(segments: &[As4PathSegment]) -> Option<Self> {
        let mut words = Vec::new();
        for segment in segments {
            let numbers = segment.as_numbers();
            if numbers.contains(&BRACE) {
                return None;
            }
            let brace = (segment.segment_type() == AsPathSegmentType::AsSet).then_some(BRACE);
            words.reserve_exact(numbers.len());
            words.extend(brace);
            words.extend_from_slice(numbers);
            words.extend(brace);
        }
        Some(Self(words.into()))
    }

    /// Returns each AS of a sequence, and each set with its braces.
    fn steps(&self) -> impl Iterator<Item = &[u32]> {
        let mut rest = &self.0[..];
        std::iter::from_fn(move || {
            let length = match rest.split_first()? {
                (&BRACE, members) => members.iter().position(|asn| *asn == BRACE)? + 2,
                _ => 1,
            };
            rest.split_off(..length)
        })
    }

    /// Returns the length for the choice of routes, in which a set counts once.
    pub(crate) fn length(&self) -> usize {
        self.steps().count()
    }

    /// Returns the neighbouring AS, or zero for a route from the own one.
    pub(crate) fn first(&self) -> u32 {
        self.0.first().copied().unwrap_or(0)
    }

    pub(crate) fn contains(&self, asn: u32) -> bool {
        self.0.contains(&asn)
    }

    /// Replaces the end of a path of short numbers by the AS4_PATH (RFC 6793, 4.2.3).
    pub(super) fn merge(&mut self, long: &Self) {
        if let Some(kept) = self.length().checked_sub(long.length()) {
            self.0 = self.steps().take(kept).flatten().chain(&long.0).copied().collect();
        }
    }
}

impl fmt::Display for AsPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let step = |step: &[u32]| {
            let numbers = step.iter().filter(|asn| **asn != BRACE).map(u32::to_string);
            let text = numbers.collect::<Vec<_>>().join(" ");
            if step.len() > 1 { format!("{{{text}}}") } else { text }
        };
        f.write_str(&self.steps().map(step).collect::<Vec<_>>().join(" "))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Attributes {
    pub(crate) origin: u8,
    pub(crate) path: AsPath,
    pub(crate) med: Option<u32>,
    pub(crate) local_preference: Option<u32>,
    pub(super) standard_communities: Box<[u32]>,
    pub(super) large_communities: Box<[[u32; 3]]>,
}

impl Attributes {
    pub(crate) fn communities(&self) -> impl Iterator<Item = Community> {
        let standard = self.standard_communities.iter().copied().map(Community::Standard);
        // A repeated large community counts once (RFC 8092).
        let large = self.large_communities.iter().enumerate();
        let large = large.filter(|(at, value)| !self.large_communities[..*at].contains(value));
        standard.chain(large.map(|(_, value)| Community::Large(*value)))
    }

    /// Tells whether the peer is about to shut the path down (RFC 8326).
    pub(crate) fn is_draining(&self) -> bool {
        self.standard_communities.contains(&GRACEFUL_SHUTDOWN)
    }
}
