//! The name of a class or a limit. Keys hold it in the place of an address.

use core::fmt;
use core::str::FromStr;
use nearstate_store::Address;

const NAME_BYTES_MAX: usize = 16;

/// A name in small letters, followed by zeros.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Name(pub(crate) Address);

impl Name {
    /// Takes a text that is known to be a name.
    pub(super) const fn of(text: &str) -> Self {
        let mut bytes = [0; NAME_BYTES_MAX];
        bytes.split_at_mut(text.len()).0.copy_from_slice(text.as_bytes());
        Self(Address::from_octets(bytes))
    }

    /// Parses a name that must differ from others.
    pub(crate) fn unique(
        text: &str,
        mut taken: impl Iterator<Item = Self>,
    ) -> Result<Self, String> {
        let name = text.parse()?;
        if taken.any(|other| other == name) {
            return Err(format!("the name `{name}` is in use: choose another one"));
        }
        Ok(name)
    }
}

impl FromStr for Name {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        if !(1..=NAME_BYTES_MAX).contains(&text.len()) || !text.bytes().all(is_allowed) {
            return Err(format!("use 1 to {NAME_BYTES_MAX} letters, digits, `-` and `_`"));
        }
        Ok(Self::of(&text.to_ascii_lowercase()))
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bytes = self.0.octets();
        bytes.split(|byte| *byte == 0).next().unwrap_or_default().escape_ascii().fmt(f)
    }
}
