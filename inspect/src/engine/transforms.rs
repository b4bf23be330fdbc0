//! Changes a copy of a buffer before a rule sees it.

use crate::rules::rule::Transform;
use md5::{Digest as _, Md5};
use ring::digest::{SHA256, digest};

/// Fills `text` with the transformed bytes. It never grows `text` beyond its capacity.
pub(super) fn apply(transforms: &[Transform], bytes: &[u8], text: &mut Vec<u8>) {
    text.clear();
    text.extend_from_slice(
        &bytes[..bytes.len().min(text.capacity().saturating_sub(transforms.len()))],
    );
    let is_space = |byte: &u8| matches!(byte, b' ' | b'\t'..=b'\r');
    for transform in transforms {
        match transform {
            Transform::DotPrefix => text.insert(0, b'.'),
            Transform::Lowercase => text.make_ascii_lowercase(),
            Transform::Uppercase => text.make_ascii_uppercase(),
            Transform::HeaderLowercase => {
                for line in text.split_mut(|&byte| byte == b'\n') {
                    let name_end = memchr::memchr(b':', line).unwrap_or(line.len());
                    line[..name_end].make_ascii_lowercase();
                }
            }
            Transform::StripWhitespace => text.retain(|byte| !is_space(byte)),
            Transform::CompressWhitespace => {
                text.dedup_by(|next, kept| is_space(next) && is_space(kept))
            }
            Transform::UrlDecode => decode_url(text),
            Transform::Md5 => Md5::digest(&*text)[..].clone_into(text),
            Transform::Sha256 => digest(&SHA256, text).as_ref().clone_into(text),
        }
    }
}

fn decode_url(text: &mut Vec<u8>) {
    let mut read = 0;
    let mut written = 0;
    while let Some(&byte) = text.get(read) {
        let digit = |at: usize| char::from(*text.get(read + at)?).to_digit(16);
        let (byte, length) = match (byte, digit(1), digit(2)) {
            (b'%', Some(high), Some(low)) => ((high * 16 + low) as u8, 3),
            (b'+', ..) => (b' ', 1),
            _ => (byte, 1),
        };
        text[written] = byte;
        read += length;
        written += 1;
    }
    text.truncate(written);
}
