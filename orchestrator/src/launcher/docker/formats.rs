//! The two binary formats of the Docker Engine's API: archives of files, and logs. Pure.

/// Size of a header in a tar archive. Contents are padded to a multiple of it.
const BLOCK_BYTES: usize = 512;
/// Size of the header of a piece of a log: the stream, three zeros, and the length.
const LOG_HEADER_BYTES: usize = 8;

/// A file for a container. Only root may read it.
pub(super) struct PrivateFile<'a> {
    /// An absolute path of less than 100 bytes.
    pub(super) path: &'static str,
    pub(super) content: &'a [u8],
}

/// Packs files into a tar archive (ustar), with paths from the root.
pub(super) fn archive(files: &[PrivateFile<'_>]) -> Vec<u8> {
    const MODE: usize = 100;
    const USER: usize = 108;
    const GROUP: usize = 116;
    const SIZE: usize = 124;
    const TIME: usize = 136;
    const CHECKSUM: usize = 148;
    const KIND: usize = 156;
    const MAGIC: usize = 257;
    let mut bytes = Vec::new();
    for PrivateFile { path, content } in files {
        let mut header = [0; BLOCK_BYTES];
        let put = |header: &mut [u8], at: usize, text: &str| {
            header[at..at + text.len()].copy_from_slice(text.as_bytes());
        };
        for (at, text) in [
            (0, path.trim_start_matches('/')),
            (MODE, "0000600"),
            (USER, "0000000"),
            (GROUP, "0000000"),
            (SIZE, &format!("{:011o}", content.len())),
            (TIME, "00000000000"),
            // The checksum counts its own field as spaces.
            (CHECKSUM, "        "),
            (KIND, "0"),
            (MAGIC, "ustar\u{0}00"),
        ] {
            put(&mut header, at, text);
        }
        let sum: u32 = header.iter().copied().map(u32::from).sum();
        put(&mut header, CHECKSUM, &format!("{sum:06o}\0"));
        bytes.extend(header);
        bytes.extend(*content);
        bytes.resize(bytes.len().next_multiple_of(BLOCK_BYTES), 0);
    }
    bytes.extend([0; 2 * BLOCK_BYTES]);
    bytes
}

/// Decodes the log of a container, in which a Docker Engine mixes standard output and standard
/// error. Returns `None` if a piece is cut off.
#[must_use]
pub fn container_log_text(mut bytes: &[u8]) -> Option<String> {
    let mut text = Vec::new();
    while !bytes.is_empty() {
        let (&[_, _, _, _, length @ ..], rest) = bytes.split_first_chunk::<LOG_HEADER_BYTES>()?;
        let (piece, rest) = rest.split_at_checked(u32::from_be_bytes(length) as usize)?;
        text.extend(piece);
        bytes = rest;
    }
    Some(String::from_utf8_lossy(&text).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn tar_unpacks_an_archive() {
        let long = [7; BLOCK_BYTES + 1];
        let files = [
            PrivateFile { path: "/etc/long", content: &long },
            PrivateFile { path: "/short", content: b"text" },
        ];
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path();
        std::fs::write(directory.join("a.tar"), archive(&files)).unwrap();
        let mut tar = std::process::Command::new("tar");
        tar.args(["--no-same-owner", "-xf", "a.tar"]).current_dir(directory);
        assert!(tar.status().unwrap().success());
        for file in files {
            let path = directory.join(&file.path[1..]);
            assert_eq!(std::fs::read(&path).unwrap(), file.content);
            assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        }
    }

    #[test]
    fn the_pieces_of_a_log_are_joined_unless_one_is_cut_off() {
        let log = b"\x01\0\0\0\0\0\0\x03ab\n\x02\0\0\0\0\0\0\x01c";
        assert_eq!(container_log_text(log).as_deref(), Some("ab\nc"));
        assert_eq!(container_log_text(&log[..log.len() - 1]), None);
        assert_eq!(container_log_text(&log[..3]), None);
    }
}
