//! Key files: the cluster's key, or its two keys while an operator changes it, one in each line.
//!
//! Nodes open connections with the first key and accept both. A key file that other users can read
//! is refused. This file makes, reads and changes key files.

use super::cluster_key::{ClusterKey, KEY_BYTES, KEYS_MAX, Keys, Secret};
use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use thiserror::Error;

/// First word of each line of a key file. It carries the version of the format.
const FORM: &str = "nearstate-key-1 ";
/// Longest file that is accepted. It has room for one key more than is valid, so that an error can
/// name the number.
const FILE_BYTES_MAX: u64 = 256;
/// Permission bits that let users other than the owner read or change the file.
const OTHERS: u32 = 0o077;

/// Reasons why a key file cannot be used.
#[derive(Debug, Error)]
pub enum ClusterKeyError {
    /// The file is missing or cannot be read.
    #[error(
        "the key file {} cannot be read: {source}; `nearstate key FILE` makes one, and every node \
         of the cluster gets a copy",
        path.display()
    )]
    Unreadable {
        /// Path of the file.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// Other users can read or write the file.
    #[error(
        "the key file {} can be read or written by users other than its owner: run `chmod 600` \
         on it. If the key may have leaked, change it: `nearstate key --help` shows how",
        .0.display()
    )]
    Exposed(PathBuf),
    /// The file does not hold a key.
    #[error(
        "{} is no key file of this version: it must hold the word {FORM}and {} hexadecimal digits, \
         as `nearstate key` writes them, and a second such line while the key is changed",
        .0.display(),
        KEY_BYTES * 2
    )]
    NoKey(PathBuf),
    /// The file holds too many keys.
    #[error(
        "the key file {} holds more than {KEYS_MAX} keys: remove the line of the oldest",
        .0.display()
    )]
    TooMany(PathBuf),
    /// The file's number of keys does not allow the change.
    #[error("the key file {} {why}", path.display())]
    WrongNumber {
        /// Path of the file.
        path: PathBuf,
        /// How many keys it has, and what to do.
        why: &'static str,
    },
    /// A new key file cannot be written.
    #[error(
        "the key file {} cannot be made: {source}; an old one is never written over",
        path.display()
    )]
    NotMade {
        /// Path of the file.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// An existing key file cannot be changed.
    #[error("the key file {} cannot be changed: {source}", path.display())]
    NotChanged {
        /// Path of the file.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
}

/// A step in the change of a cluster's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyFileChange {
    /// Draws a new key and adds it as the second one.
    Add,
    /// Exchanges the two keys.
    Swap,
    /// Removes the second key.
    Remove,
}

impl ClusterKey {
    /// Draws a new key and writes it to a new file that only its owner can read.
    ///
    /// # Errors
    /// If the file exists already or cannot be written.
    pub fn create(path: &Path) -> Result<Self, ClusterKeyError> {
        let write = || {
            let keys = Keys { first: draw()?, second: None };
            let mut file =
                OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
            file.write_all(text(keys).as_bytes())?;
            file.sync_all()?;
            Ok(Self::of(keys))
        };
        write().map_err(|source| ClusterKeyError::NotMade { path: path.to_owned(), source })
    }

    /// Reads a key file.
    ///
    /// # Errors
    /// If the file holds no key, or if users other than its owner can read or change it.
    pub fn read(path: &Path) -> Result<Self, ClusterKeyError> {
        // Service managers start programs in `/`, so messages name the absolute path.
        let path = &std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        let unreadable = |source| ClusterKeyError::Unreadable { path: path.to_owned(), source };
        let file = File::open(path).map_err(unreadable)?;
        let mode = file.metadata().map_err(unreadable)?.permissions().mode();
        if mode & OTHERS != 0 {
            return Err(ClusterKeyError::Exposed(path.to_owned()));
        }
        let mut text = String::new();
        match file.take(FILE_BYTES_MAX).read_to_string(&mut text) {
            Err(source) if source.kind() != io::ErrorKind::InvalidData => {
                return Err(unreadable(source));
            }
            _ => {}
        }
        let no_key = || ClusterKeyError::NoKey(path.to_owned());
        let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
        let mut secrets = Vec::new();
        for line in lines {
            if secrets.len() == KEYS_MAX {
                return Err(ClusterKeyError::TooMany(path.to_owned()));
            }
            secrets.push(parse(line).ok_or_else(no_key)?);
        }
        let first = *secrets.first().ok_or_else(no_key)?;
        // A key that is there twice is one key.
        let second = secrets.get(1).copied().filter(|second| *second != first);
        Ok(Self::of(Keys { first, second }))
    }

    /// Makes one step in the change of the key in a file. Returns the file's new contents. The file
    /// keeps its owner and its permissions.
    ///
    /// # Errors
    /// If the file cannot be used or written, or if its number of keys does not allow the step.
    pub fn change_file(path: &Path, change: KeyFileChange) -> Result<Self, ClusterKeyError> {
        let keys = Self::read(path)?.keys();
        let wrong = |why| ClusterKeyError::WrongNumber { path: path.to_owned(), why };
        let failed = |source| ClusterKeyError::NotChanged { path: path.to_owned(), source };
        let keys = changed(keys, change, draw().map_err(failed)?).map_err(wrong)?;
        let write = || {
            // A node that reads the file meanwhile sees the old or the new text, because one call
            // writes it all.
            let mut file = OpenOptions::new().write(true).open(path)?;
            let text = text(keys);
            file.write_all(text.as_bytes())?;
            file.set_len(text.len() as u64)?;
            file.sync_all()
        };
        write().map_err(failed)?;
        Ok(Self::of(keys))
    }
}

/// Returns the keys after a step, or the reason why it cannot be made. `new` is a key that was
/// never used.
fn changed(
    Keys { first, second }: Keys,
    change: KeyFileChange,
    new: Secret,
) -> Result<Keys, &'static str> {
    match (change, second) {
        (KeyFileChange::Add, None) => Ok(Keys { first, second: Some(new) }),
        (KeyFileChange::Add, Some(_)) => {
            Err("has two keys already: complete that change, or remove the second key")
        }
        (KeyFileChange::Swap, Some(second)) => Ok(Keys { first: second, second: Some(first) }),
        (KeyFileChange::Remove, Some(_)) => Ok(Keys { first, second: None }),
        (_, None) => Err("has only one key: `nearstate key add` adds a new one"),
    }
}

fn draw() -> io::Result<Secret> {
    let mut bytes = [0; KEY_BYTES];
    File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(Secret::new(bytes))
}

fn text(Keys { first, second }: Keys) -> String {
    let digits = |secret: Secret| -> String {
        secret.bytes().iter().map(|byte| format!("{byte:02x}")).collect()
    };
    let line = |secret| format!("{FORM}{}\n", digits(secret));
    [Some(first), second].into_iter().flatten().map(line).collect()
}

fn parse(text: &str) -> Option<Secret> {
    let digits = text.strip_prefix(FORM)?;
    if digits.len() != KEY_BYTES * 2 || !digits.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return None;
    }
    let mut bytes = [0; KEY_BYTES];
    for (at, byte) in bytes.iter_mut().enumerate() {
        *byte = u8::from_str_radix(&digits[at * 2..at * 2 + 2], 16).ok()?;
    }
    Some(Secret::new(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_created_once_read_back_and_never_shown() {
        let scratch = tempfile::tempdir().unwrap();
        let path = scratch.path().join("cluster.key");
        let made = ClusterKey::create(&path).unwrap();
        assert_eq!(ClusterKey::read(&path).unwrap(), made);
        assert_ne!(made, ClusterKey::create(&scratch.path().join("other")).unwrap());
        assert!(matches!(ClusterKey::create(&path), Err(ClusterKeyError::NotMade { .. })));
        let text = std::fs::read_to_string(&path).unwrap();
        assert!(!format!("{made:?}").contains(&text[FORM.len()..][..4]));
        assert!(!text.contains(&made.names()[0]));
    }

    #[test]
    fn files_that_others_can_read_or_that_hold_no_key_are_refused() {
        let scratch = tempfile::tempdir().unwrap();
        let path = scratch.path().join("cluster.key");
        assert!(matches!(ClusterKey::read(&path), Err(ClusterKeyError::Unreadable { .. })));
        ClusterKey::create(&path).unwrap();
        for mode in [0o640, 0o604, 0o620] {
            std::fs::set_permissions(&path, PermissionsExt::from_mode(mode)).unwrap();
            let refused = ClusterKey::read(&path);
            assert!(matches!(refused, Err(ClusterKeyError::Exposed(_))), "{mode:o}: {refused:?}");
        }
        std::fs::set_permissions(&path, PermissionsExt::from_mode(0o400)).unwrap();
        let good = std::fs::read_to_string(&path).unwrap();
        assert!(ClusterKey::read(&path).is_ok());
        std::fs::set_permissions(&path, PermissionsExt::from_mode(0o600)).unwrap();
        let long = format!("{}{}", good.trim(), good);
        let half = format!("{good}{}", &good[..40]);
        let wrong = ["", "\n", "secret", &good[1..], &good.replace("-1 ", "-2 "), &long, &half];
        for wrong in wrong.into_iter().chain(["\u{e9}"]) {
            std::fs::write(&path, wrong).unwrap();
            let refused = ClusterKey::read(&path);
            assert!(matches!(refused, Err(ClusterKeyError::NoKey(_))), "{wrong:?}: {refused:?}");
        }
        std::fs::write(&path, good.repeat(3)).unwrap();
        assert!(matches!(ClusterKey::read(&path), Err(ClusterKeyError::TooMany(_))));
        std::fs::write(&path, format!("\r\n{good}\n\n{good}")).unwrap();
        assert_eq!(ClusterKey::read(&path).unwrap().names().len(), 1, "a key that is there twice");
    }

    #[test]
    fn a_key_is_changed_in_three_steps_and_other_steps_are_refused() {
        use KeyFileChange::{Add, Remove, Swap};
        let scratch = tempfile::tempdir().unwrap();
        let path = scratch.path().join("cluster.key");
        let old = ClusterKey::create(&path).unwrap().names().remove(0);
        let step = |change| {
            let changed = ClusterKey::change_file(&path, change);
            let known = ClusterKey::read(&path).unwrap().names();
            assert!(changed.as_ref().map_or(true, |changed| changed.names() == known));
            (changed.is_ok(), known)
        };
        let only = |name: &String| vec![name.clone()];
        assert_eq!(step(Swap), (false, only(&old)));
        assert_eq!(step(Remove), (false, only(&old)));
        let (added, names) = step(Add);
        let new = names[1].clone();
        assert!(added && names[0] == old && new != old);
        assert_eq!(step(Add), (false, vec![old.clone(), new.clone()]));
        assert_eq!(step(Swap), (true, vec![new.clone(), old]));
        assert_eq!(step(Remove), (true, only(&new)));
        let mode = std::fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }
}
