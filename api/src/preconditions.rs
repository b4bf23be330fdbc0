//! Evaluates `If-Match` and `If-None-Match` for a change (RFC 9110 section 13). Pure.

use crate::problem::{Problem, ProblemKind};

/// The tags in one of the headers.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Tags {
    /// `*`: any version of an item that exists.
    Any,
    Versions(Vec<u64>),
}

impl Tags {
    /// Reads a header. A weak tag matches nothing in `If-Match` (section 13.1.1).
    fn read(header: &str, text: &str, takes_weak: bool) -> Result<Self, Problem> {
        if text.trim() == "*" {
            return Ok(Self::Any);
        }
        let mut versions = Vec::new();
        for tag in text.split(',').map(str::trim).filter(|tag| !tag.is_empty()) {
            let weak = tag.strip_prefix("W/");
            let quoted = weak.unwrap_or(tag);
            match quoted.trim_matches('"').parse::<u64>() {
                Ok(version) => versions.extend((takes_weak || weak.is_none()).then_some(version)),
                // The tag of a proxy matches no version.
                Err(_) if quoted.starts_with('"') || quoted.ends_with('"') => {}
                Err(_) => {
                    let detail =
                        format!("`{header}` names no version: give an `ETag`, such as \"7\"");
                    return Err(Problem::new(ProblemKind::Malformed, detail));
                }
            }
        }
        Ok(Self::Versions(versions))
    }

    fn cover(&self, version: u64) -> bool {
        self.versions().is_none_or(|all| all.contains(&version))
    }

    fn versions(&self) -> Option<&[u64]> {
        match self {
            Self::Any => None,
            Self::Versions(versions) => Some(versions),
        }
    }
}

/// What must hold for a change to take effect. By default, nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Preconditions {
    if_match: Option<Tags>,
    if_none_match: Option<Tags>,
}

impl Preconditions {
    pub(crate) fn read(
        if_match: Option<&str>,
        if_none_match: Option<&str>,
    ) -> Result<Self, Problem> {
        Ok(Self {
            if_match: if_match.map(|it| Tags::read("If-Match", it, false)).transpose()?,
            if_none_match: if_none_match
                .map(|it| Tags::read("If-None-Match", it, true))
                .transpose()?,
        })
    }

    /// Requires that this version is still in force.
    pub(crate) fn at_version(version: u64) -> Self {
        Self { if_match: Some(Tags::Versions(vec![version])), if_none_match: None }
    }

    /// Whether a header names versions. A change that loses a race must then not be repeated.
    pub(crate) fn name_versions(&self) -> bool {
        self.if_match.iter().chain(&self.if_none_match).any(|tags| *tags != Tags::Any)
    }

    /// Whether `If-Match` names versions. Only then has the caller seen what its change replaces.
    pub(crate) fn match_versions(&self) -> bool {
        matches!(self.if_match, Some(Tags::Versions(_)))
    }

    /// Returns the conditions without `*`.
    pub(crate) fn only_versions(&self) -> Self {
        let versions = |tags: &Option<Tags>| tags.clone().filter(|it| *it != Tags::Any);
        Self { if_match: versions(&self.if_match), if_none_match: versions(&self.if_none_match) }
    }

    /// Whether a header is `*`.
    pub(crate) fn ask_existence(&self) -> bool {
        self.if_match.iter().chain(&self.if_none_match).any(|tags| *tags == Tags::Any)
    }

    /// Whether the named versions allow a change. `is_present` says whether one is in force.
    pub(crate) fn allow(&self, is_present: impl Fn(u64) -> bool) -> bool {
        let names = |tags: &Option<Tags>| {
            Some(tags.as_ref()?.versions()?.iter().any(|version| is_present(*version)))
        };
        names(&self.if_match) != Some(false) && names(&self.if_none_match) != Some(true)
    }

    /// Whether `If-Match` allows the read of this version.
    pub(crate) fn expect(&self, version: u64) -> bool {
        self.if_match.as_ref().is_none_or(|tags| tags.cover(version))
    }

    /// Whether `If-None-Match` says that the reader has this version.
    pub(crate) fn know(&self, version: u64) -> bool {
        self.if_none_match.as_ref().is_some_and(|tags| tags.cover(version))
    }

    /// Checks a `*` against the item that the request names.
    pub(crate) fn check_existence(&self, exists: bool) -> Result<(), Problem> {
        let (header, detail) = match exists {
            true => (&self.if_none_match, "the item exists, and `If-None-Match` allows a new one"),
            false => (&self.if_match, "the item does not exist, and `If-Match` requires it"),
        };
        match header {
            Some(Tags::Any) => Err(Problem::new(ProblemKind::Outdated, detail)),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_header_holds_as_in_the_standard() {
        // The headers, and whether they hold for version 7 of an item, and for a missing item.
        let rows = [
            (None, None, [true, true]),
            (Some("*"), None, [true, false]),
            (None, Some("*"), [false, true]),
            (Some("*"), Some("*"), [false, false]),
            (Some(r#""6", "7""#), None, [true, false]),
            (Some(r#""7-gzip""#), None, [false, false]),
            (Some(r#", "a,b", "7""#), None, [true, false]),
            (Some(r#"W/"7""#), None, [false, false]),
            (None, Some(r#"W/"7""#), [false, true]),
            (Some(r#""7""#), Some(r#""6""#), [true, false]),
        ];
        for (if_match, if_none_match, expected) in rows {
            let all = Preconditions::read(if_match, if_none_match).unwrap();
            let holds = |at: u64| all.allow(|it| it == at) && all.check_existence(at != 0).is_ok();
            assert_eq!([7, 0].map(holds), expected, "{all:?}");
        }
        assert!(Preconditions::read(None, Some("new")).is_err());
    }
}
