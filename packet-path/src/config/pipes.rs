//! The numbers of a node's threads: for packets, and for its store.

use serde::{Deserialize, Serialize};

/// Largest number of packet threads in a node, and of threads of its store.
pub const PIPES_MAX: u16 = 16;
/// Largest number of threads that `"auto"` starts.
const AUTO_MAX: u16 = 8;
const AUTO: &str = "auto";

/// How many packet threads a node has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Written", into = "Written")]
pub enum Pipes {
    /// One less than the host has processors, because the store needs one too. Ports in files have
    /// one thread.
    #[default]
    Auto,
    /// This number.
    Number(u16),
}

/// The value as a configuration writes it.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Written {
    Number(i64),
    Text(String),
}

impl Written {
    /// Returns the number, or `None` for `"auto"`. `key` is the name of the setting.
    fn number(self, key: &str) -> Result<Option<u16>, String> {
        let found = match self {
            Self::Text(text) if text == AUTO => return Ok(None),
            Self::Text(text) => format!("\"{text}\""),
            Self::Number(number) => match u16::try_from(number) {
                Ok(threads @ 1..=PIPES_MAX) => return Ok(Some(threads)),
                _ => number.to_string(),
            },
        };
        Err(format!("`{key}` is {found}; it must be \"auto\" or a number from 1 to {PIPES_MAX}"))
    }
}

impl TryFrom<Written> for Pipes {
    type Error = String;

    fn try_from(written: Written) -> Result<Self, String> {
        Ok(written.number("pipes")?.map_or(Self::Auto, Self::Number))
    }
}

impl From<Pipes> for Written {
    fn from(pipes: Pipes) -> Self {
        match pipes {
            Pipes::Auto => Self::Text(AUTO.to_owned()),
            Pipes::Number(pipes) => Self::Number(pipes.into()),
        }
    }
}

impl Pipes {
    /// Whether this is the default, which files leave out.
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the number of threads on a host with so many processors.
    #[must_use]
    pub fn count(self, processors: usize) -> usize {
        match self {
            Self::Auto => processors.saturating_sub(1).clamp(1, AUTO_MAX.into()),
            Self::Number(pipes) => pipes.into(),
        }
    }
}

/// How many threads the shards of a node have. `None` is `"auto"`: one for two processors.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Written", into = "Written")]
pub struct StoreThreads(pub Option<u16>);

impl TryFrom<Written> for StoreThreads {
    type Error = String;

    fn try_from(written: Written) -> Result<Self, String> {
        written.number("store-threads").map(Self)
    }
}

impl From<StoreThreads> for Written {
    fn from(threads: StoreThreads) -> Self {
        threads.0.map_or(Pipes::Auto, Pipes::Number).into()
    }
}

impl StoreThreads {
    /// Whether this is the default, which files leave out.
    #[must_use]
    pub const fn is_default(&self) -> bool {
        self.0.is_none()
    }

    /// Returns the number of threads on a host with so many processors.
    #[must_use]
    pub fn count(self, processors: usize) -> usize {
        self.0.map_or((processors / 2).clamp(1, AUTO_MAX.into()), usize::from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Config {
        pipes: Pipes,
    }

    fn read(text: &str) -> Result<Pipes, String> {
        toml::from_str(text).map(|config: Config| config.pipes).map_err(|error| error.to_string())
    }

    #[test]
    fn the_number_is_auto_or_within_the_limits() {
        for (text, pipes) in [("\"auto\"", Pipes::Auto), ("1", Pipes::Number(1))] {
            let text = format!("pipes = {text}\n");
            assert_eq!(read(&text), Ok(pipes));
            assert_eq!(toml::to_string(&Config { pipes }).unwrap(), text);
        }
        for wrong in ["0", "17", "-1", "\"many\"", "99999999"] {
            let error = read(&format!("pipes = {wrong}")).unwrap_err();
            assert!(error.contains(&format!("`pipes` is {wrong}; it must be")), "{error}");
        }
    }

    #[test]
    fn auto_leaves_a_processor_to_the_store() {
        let counts = [1, 2, 4, 64].map(|processors| Pipes::Auto.count(processors));
        assert_eq!(counts, [1, 1, 3, 8]);
        assert_eq!(Pipes::Number(3).count(1), 3);
    }

    #[test]
    fn the_store_gets_a_thread_for_two_processors() {
        let counts = [1, 2, 4, 64].map(|processors| StoreThreads(None).count(processors));
        assert_eq!((counts, StoreThreads(Some(3)).count(1)), ([1, 1, 2, 8], 3));
        let error = StoreThreads::try_from(Written::Number(0)).unwrap_err();
        assert!(error.contains("`store-threads` is 0; it must be"), "{error}");
    }
}
