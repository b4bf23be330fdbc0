//! The path attributes that the choice of routes, the reports and further peers need.
//!
//! These types are part of the format of an edge's log.

use super::update::LONG;
use crate::names::RouteTarget;
use crate::policy::{Community, GRACEFUL_SHUTDOWN, NO_ADVERTISE, NO_EXPORT};
use netgauze_bgp_pkt::path_attribute::{self as codec, As4PathSegment, AsPathSegmentType};
use serde::{Deserialize, Serialize};
use std::fmt;

/// Stands before and after the members of a set. No path has this AS (RFC 7607).
const BRACE: u32 = 0;

/// The autonomous systems on the way, nearest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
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

    pub(crate) fn count(&self, asn: u32) -> usize {
        self.0.iter().filter(|it| **it == asn).count()
    }

    pub(crate) fn prepend(&mut self, asn: u32, times: usize) {
        self.0 = std::iter::repeat_n(asn, times).chain(self.0.iter().copied()).collect();
    }

    pub(crate) fn replace(&mut self, old: u32, new: u32) {
        self.0.iter_mut().filter(|asn| **asn == old).for_each(|asn| *asn = new);
    }

    /// Returns the value of the attribute. `write` appends one AS.
    pub(super) fn written(&self, write: impl Fn(u32, &mut Vec<u8>)) -> Vec<u8> {
        let mut bytes = Vec::new();
        for (at, run) in self.0.split(|asn| *asn == BRACE).enumerate() {
            let kind = match at % 2 {
                0 => AsPathSegmentType::AsSequence,
                _ => AsPathSegmentType::AsSet,
            };
            for segment in run.chunks(u8::MAX.into()) {
                bytes.extend([kind as u8, segment.len() as u8]);
                segment.iter().for_each(|asn| write(*asn, &mut bytes));
            }
        }
        bytes
    }

    pub(super) fn has_long_as(&self) -> bool {
        self.0.iter().any(|asn| *asn > u16::MAX.into())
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

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Attributes {
    pub(crate) origin: u8,
    pub(crate) path: AsPath,
    pub(crate) med: Option<u32>,
    pub(crate) local_preference: Option<u32>,
    pub(super) standard_communities: Box<[u32]>,
    pub(super) large_communities: Box<[[u32; 3]]>,
    pub(super) extras: Option<Box<Extras>>,
}

/// What only an edge keeps of a route.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Extras {
    pub(super) targets: Box<[RouteTarget]>,
    /// The other transitive extended communities.
    pub(super) extended_communities: Box<[[u8; 8]]>,
    /// Further transitive attributes, as they are sent.
    pub(super) passed_on: Box<[u8]>,
}

/// Appends an attribute.
pub(super) fn write_attribute(flags: u8, code: u8, value: &[u8], out: &mut Vec<u8>) {
    match u8::try_from(value.len()) {
        Ok(length) => out.extend([flags, code, length]),
        Err(_) => out.extend([[flags | LONG, code], (value.len() as u16).to_be_bytes()].concat()),
    }
    out.extend(value);
}

impl Attributes {
    pub(super) fn pass_on(&mut self, flags: u8, code: u8, value: &[u8]) {
        let extras = self.extras.get_or_insert_default();
        let mut bytes = std::mem::take(&mut extras.passed_on).into_vec();
        write_attribute(flags, code, value, &mut bytes);
        extras.passed_on = bytes.into();
    }

    pub(super) fn read_extended_communities(&mut self, all: &[[u8; 8]]) {
        const NOT_TRANSITIVE: u8 = 0x40;
        let extras = self.extras.get_or_insert_default();
        extras.targets = all.iter().copied().filter_map(RouteTarget::from_community).collect();
        let is_kept = |it: &[u8; 8]| {
            it[0] & NOT_TRANSITIVE == 0 && RouteTarget::from_community(*it).is_none()
        };
        extras.extended_communities = all.iter().copied().filter(is_kept).collect();
    }

    pub(crate) fn targets(&self) -> &[RouteTarget] {
        self.extras.as_ref().map_or(&[], |extras| &extras.targets)
    }

    pub(crate) fn set_targets(&mut self, targets: &[RouteTarget]) {
        if targets != self.targets() {
            self.extras.get_or_insert_default().targets = targets.into();
        }
    }

    /// Adds the communities that the route lacks. RFC 8092 forbids repetitions.
    pub(crate) fn add_communities(&mut self, more: &[Community]) {
        let mut standard = Vec::new();
        let mut large = Vec::new();
        for community in self.communities().chain(more.iter().copied()) {
            match community {
                Community::Standard(it) if !standard.contains(&it) => standard.push(it),
                Community::Large(it) if !large.contains(&it) => large.push(it),
                _ => {}
            }
        }
        (self.standard_communities, self.large_communities) = (standard.into(), large.into());
    }

    /// Tells whether the communities of RFC 1997 let a peer have the route.
    pub(crate) fn may_go_to(&self, is_internal: bool) -> bool {
        const NO_EXPORT_SUBCONFED: u32 = 0xffff_ff03;
        self.standard_communities.iter().all(|community| match *community {
            NO_ADVERTISE => false,
            NO_EXPORT | NO_EXPORT_SUBCONFED => is_internal,
            _ => true,
        })
    }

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
