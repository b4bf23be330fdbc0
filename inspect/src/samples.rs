//! Builds messages of TLS, QUIC, HTTP and DNS, for tests, the simulator and the lab.

#![doc(hidden)]

use ring::aead::{self, Aad, LessSafeKey, Nonce, UnboundKey, quic};
use ring::hmac;

fn vector(length_bytes: usize, content: &[u8]) -> Vec<u8> {
    [&content.len().to_be_bytes()[8 - length_bytes..], content].concat()
}

fn extension(kind: u16, content: &[u8]) -> Vec<u8> {
    [&kind.to_be_bytes()[..], &vector(2, content)].concat()
}

/// Returns a ClientHello with these names, behind so many bytes of padding.
pub fn hello(names: &[&str], padding: usize) -> Vec<u8> {
    let list = names.iter().flat_map(|it| [vec![0], vector(2, it.as_bytes())].concat());
    let extensions = [
        extension(0x1a1a, b""),
        extension(21, &vec![0; padding]),
        if names.is_empty() { vec![] } else { extension(0, &vector(2, &Vec::from_iter(list))) },
        extension(10, b"\0\x04\0\x1d\0\x17"),
        extension(11, b"\x01\0"),
        extension(13, b"\0\x04\x08\x04\x04\x03"),
        extension(16, b"\0\x03\x02h2"),
        extension(43, b"\x06\x2a\x2a\x03\x04\x03\x03"),
    ];
    let lists = b"\0\0\x06\x0a\x0a\x13\x02\x13\x01\x01\0";
    let body = [&[3; 34][..], lists, &vector(2, &extensions.concat())].concat();
    [vec![1], vector(3, &body)].concat()
}

pub fn server_hello() -> Vec<u8> {
    let body = [&[3; 34][..], b"\0\x13\x01\0", &vector(2, &extension(43, &[3, 4]))].concat();
    records(22, &[vec![2], vector(3, &body)].concat())
}

pub fn records(kind: u8, content: &[u8]) -> Vec<u8> {
    content.chunks(16 << 10).flat_map(|it| [vec![kind, 3, 3], vector(2, it)].concat()).collect()
}

pub fn get(host: &str, cookie_bytes: usize) -> Vec<u8> {
    format!("GET /a HTTP/1.1\r\nHost: {host}\r\nCookie: c={}\r\n\r\n", "x".repeat(cookie_bytes))
        .into()
}

pub const RESPONSE: &[u8] = b"HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\nhello\n";

pub fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    [&payload.len().to_be_bytes()[5..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

pub fn preface() -> Vec<u8> {
    [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(), frame(4, 0, 0, b"")].concat()
}

/// Returns a request of HTTP/2. Without a host it names the previous one by its index.
pub fn get2(stream: u32, host: Option<&str>, path: &str) -> Vec<u8> {
    let host = host.map_or(vec![0xbe], |it| [vec![0x41], vector(1, it.as_bytes())].concat());
    frame(1, 5, stream, &[vec![0x82, 0x86, 4], vector(1, path.as_bytes()), host].concat())
}

fn labels(name: &str) -> Vec<u8> {
    name.split('.').chain([""]).flat_map(|label| vector(1, label.as_bytes())).collect()
}

pub fn query(name: &str) -> Vec<u8> {
    [&b"\0\x07\x01\0\0\x01\0\0\0\0\0\0"[..], &labels(name), b"\0\x01\0\x01"].concat()
}

/// Returns an answer with an alias and its address, for a minute.
pub fn answer(name: &str, address: [u8; 4]) -> Vec<u8> {
    let record = |owner: &[u8], kind, data: &[u8]| {
        [owner, &[0, kind, 0, 1, 0, 0, 0, 60], &vector(2, data)].concat()
    };
    let alias = labels("edge.cdn.test");
    let mut all =
        [query(name), record(b"\xc0\x0c", 5, &alias), record(&alias, 1, &address)].concat();
    (all[2], all[7]) = (0x81, 2);
    all
}

fn mac(key: &[u8], text: &[u8]) -> Vec<u8> {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), text).as_ref().into()
}

fn expand(secret: &[u8], label: &str, length: u8) -> Vec<u8> {
    let info = [vec![0, length], vector(1, format!("tls13 {label}").as_bytes()), vec![0, 1]];
    mac(secret, &info.concat())[..length.into()].into()
}

pub fn crypto(offset: usize, bytes: &[u8]) -> Vec<u8> {
    let [offset, length] = [offset, bytes.len()].map(|it| (it as u32 | 1 << 31).to_be_bytes());
    [&[1, 6][..], &offset, &length, bytes].concat()
}

/// Returns an Initial packet of QUIC 1, with the keys of one connection ID, and another as its own.
pub fn initial([first_id, id]: [u8; 2], number: u8, frames: &[u8]) -> Vec<u8> {
    let salt = b"\x38\x76\x2c\xf7\xf5\x59\x34\xb3\x4d\x17\x9a\xe6\xa4\xc8\x0c\xad\xcc\xbb\x7f\x0a";
    let secret = expand(&mac(salt, &[first_id; 8]), "client in", 32);
    let mut payload = frames.to_vec();
    payload.resize(frames.len().max(1180), 0);
    let length = ((payload.len() as u16 + 17) | 1 << 14).to_be_bytes();
    let mut header = [&[0xc0, 0, 0, 0, 1, 8][..], &[id; 8], &[0, 0], &length, &[number]].concat();
    let mut nonce = expand(&secret, "quic iv", 12);
    nonce[11] ^= number;
    let nonce = Nonce::try_assume_unique_for_key(&nonce).expect("the lengths fit");
    let key = UnboundKey::new(&aead::AES_128_GCM, &expand(&secret, "quic key", 16))
        .expect("the lengths fit");
    LessSafeKey::new(key)
        .seal_in_place_append_tag(nonce, Aad::from(&header), &mut payload)
        .expect("the lengths fit");
    let masker = quic::HeaderProtectionKey::new(&quic::AES_128, &expand(&secret, "quic hp", 16));
    let mask = masker.expect("the lengths fit").new_mask(&payload[3..19]).unwrap();
    header[0] ^= mask[0] & 15;
    *header.last_mut().expect("the lengths fit") ^= mask[1];
    [header, payload].concat()
}
