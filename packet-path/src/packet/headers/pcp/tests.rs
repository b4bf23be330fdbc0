//! Requests and responses, byte by byte.

use super::*;
use crate::packet::{self, PacketBuilder};
use proptest::prelude::*;

const HOST: Address = Address::v4([10, 0, 0, 7]);
const EXTERNAL: Endpoint = Endpoint::v4([198, 19, 0, 3], 40_000);

fn map() -> Map {
    Map {
        lifetime_s: 7200,
        nonce: *b"twelve bytes",
        protocol: 17,
        inside_port: 5000,
        external: Endpoint::v4([0; 4], 0),
        prefers_failure: false,
    }
}

/// Builds a MAP request and changes it.
fn changed(change: impl Fn(&mut Vec<u8>)) -> Vec<u8> {
    let mut message = build_request(&HOST, &Request::Map(map()));
    change(&mut message);
    message
}

#[test]
fn pcp_requests_are_read_as_they_were_written() {
    for prefers_failure in [false, true] {
        for external in [EXTERNAL, Endpoint::v4([0; 4], 0), Endpoint::default()] {
            let request = Request::Map(Map { external, prefers_failure, ..map() });
            // `PREFER_FAILURE` needs a port (section 13.2).
            let is_sound = !prefers_failure || external.port != 0;
            let expected = if is_sound { Ok(request) } else { Err(ErrorCode::MalformedOption) };
            assert_eq!(read(&build_request(&HOST, &request), &HOST), Some(expected));
        }
    }
    assert_eq!(read(&build_request(&HOST, &Request::Announce), &HOST), Some(Ok(Request::Announce)));
}

/// RFC 6887 sections 7.3, 7.4, 8.2, 11.3 and 13.2.
#[test]
fn invalid_pcp_requests_get_the_right_error_code() {
    let add = |bytes: &'static [u8]| move |message: &mut Vec<u8>| message.extend(bytes);
    let set = |at: usize, byte: u8| move |message: &mut Vec<u8>| message[at] = byte;
    let cut = |to: usize| move |message: &mut Vec<u8>| message.truncate(to);
    let deletes_and_prefers = |message: &mut Vec<u8>| {
        set_u32(message, field::LIFETIME, 0);
        set_u16(message, field::EXTERNAL_PORT, 40_000);
        message.extend([2, 0, 0, 0]);
    };
    let rows: Vec<(&str, Vec<u8>, Option<ErrorCode>)> = vec![
        ("a response", changed(set(1, 0x81)), None),
        ("an empty message", vec![], None),
        ("no opcode", vec![2], None),
        ("NAT-PMP", vec![0, 0], Some(ErrorCode::UnsuppVersion)),
        ("version 1", changed(set(0, 1)), Some(ErrorCode::UnsuppVersion)),
        ("version 3", changed(set(0, 3)), Some(ErrorCode::UnsuppVersion)),
        ("another version, and no header", vec![3; 23], Some(ErrorCode::UnsuppVersion)),
        ("half a header", changed(cut(20)), None),
        ("nearly a header", changed(cut(23)), None),
        ("a header only", changed(cut(24)), Some(ErrorCode::MalformedRequest)),
        ("not a multiple of four", changed(add(&[0])), Some(ErrorCode::MalformedRequest)),
        ("a truncated MAP", changed(cut(56)), Some(ErrorCode::MalformedRequest)),
        ("too long", changed(|m| m.resize(1104, 0)), Some(ErrorCode::MalformedRequest)),
        ("PEER", changed(set(1, 2)), Some(ErrorCode::UnsuppOpcode)),
        ("an unknown opcode", changed(set(1, 0x7f)), Some(ErrorCode::UnsuppOpcode)),
        ("from behind another NAT", changed(set(23, 8)), Some(ErrorCode::AddressMismatch)),
        ("GRE", changed(set(36, 47)), Some(ErrorCode::UnsuppProtocol)),
        ("a port of all protocols", changed(set(36, 0)), Some(ErrorCode::MalformedRequest)),
        (
            "a deletion that prefers failure",
            changed(deletes_and_prefers),
            Some(ErrorCode::MalformedOption),
        ),
        ("THIRD_PARTY", changed(add(&[1, 0, 0, 0])), Some(ErrorCode::UnsuppOption)),
        ("FILTER", changed(add(&[3, 0, 0, 0])), Some(ErrorCode::UnsuppOption)),
        ("a failure preferred twice", changed(add(&[2, 0, 0, 0, 2, 0, 0, 0])), {
            Some(ErrorCode::MalformedOption)
        }),
        ("a failure with data", changed(add(&[2, 0, 0, 1, 9, 0, 0, 0])), {
            Some(ErrorCode::MalformedOption)
        }),
        ("a truncated option", changed(add(&[200, 0, 0, 5, 1, 2, 3, 4])), {
            Some(ErrorCode::MalformedOption)
        }),
    ];
    for (what, message, error) in rows {
        assert_eq!(read(&message, &HOST), error.map(Err), "{what}");
    }
    let with_optional = changed(add(&[200, 0, 0, 5, 1, 2, 3, 4, 5, 0, 0, 0]));
    assert_eq!(read(&with_optional, &HOST), Some(Ok(Request::Map(map()))));
    // The network function, not the parser, refuses requests for all ports or all protocols.
    for protocol in [0, 6, 17] {
        let all = Request::Map(Map { protocol, inside_port: 0, ..map() });
        assert_eq!(read(&build_request(&HOST, &all), &HOST), Some(Ok(all)));
    }
}

/// Reads a response like a host: opcode, result, lifetime, epoch time, and the rest.
fn read_response(message: &[u8]) -> (u8, u8, u32, u32, &[u8]) {
    assert_eq!((message[0], message[1] & IS_RESPONSE, message[2]), (VERSION, IS_RESPONSE, 0));
    let is_parsed = !matches!(message[3], 1 | 3 | 6);
    assert!(!is_parsed || message[12..24] == [0; 12]);
    let opcode = message[1] & !IS_RESPONSE;
    (opcode, message[3], get_u32(message, 4), get_u32(message, 8), &message[24..])
}

#[test]
fn pcp_responses_repeat_the_request_and_add_the_result() {
    let responded = |request: &[u8], said| {
        let mut buffer = request.to_vec();
        buffer.resize(2000, 0xee);
        let length = write_response(&mut buffer, request.len(), said);
        buffer.truncate(length);
        buffer
    };
    let plain = changed(|_| {});
    let mut expected = plain[24..].to_vec();
    expected[18..20].copy_from_slice(&EXTERNAL.port.to_be_bytes());
    expected[20..].copy_from_slice(&EXTERNAL.address.octets());
    let done = (77, Reply::Done(7200, Some(EXTERNAL)));
    assert_eq!(read_response(&responded(&plain, done)), (1, 0, 7200, 77, &*expected));
    // The response repeats supported options only.
    let optional = [200, 0, 0, 0];
    let with_optional = changed(|message| message.extend(optional));
    assert_eq!(read_response(&responded(&with_optional, done)).4, expected);
    let with_both = changed(|message| message.extend([200, 0, 0, 0, 2, 0, 0, 0]));
    expected.extend([2, 0, 0, 0]);
    assert_eq!(read_response(&responded(&with_both, done)).4, expected);
    let announced = responded(&build_request(&HOST, &Request::Announce), (9, Reply::Done(0, None)));
    assert_eq!(read_response(&announced), (0, 0, 0, 9, &[][..]));
    // An error response repeats the whole request.
    for (error, lifetime) in [(ErrorCode::UserExQuota, 30), (ErrorCode::UnsuppVersion, 1800)] {
        let refused = responded(&plain, (5, error.into()));
        assert_eq!(read_response(&refused), (1, error as u8, lifetime, 5, &plain[24..]));
    }
    // If the request could not be parsed, it also repeats the end of the host's address.
    let refused = responded(&plain, (5, ErrorCode::MalformedRequest.into()));
    assert_eq!(refused[12..24], HOST.octets()[4..]);
    let short = responded(&[0, 0, 7, 7, 7], (5, ErrorCode::UnsuppVersion.into()));
    assert_eq!(read_response(&short), (0, 1, 1800, 5, &[][..]));
}

/// The checksums are correct, whatever headers the request had.
#[test]
fn a_pcp_response_goes_back_to_the_sender() {
    let six = |text: &str, port| Endpoint::new(text.parse().unwrap(), port);
    for (host, router) in [
        (Endpoint::v4([10, 0, 0, 7], 50_000), Endpoint::v4([10, 0, 0, 1], PORT)),
        (six("2001:db8:1::7", 50_000), six("2001:db8:1::1", PORT)),
    ] {
        let request = build_request(&host.address, &Request::Map(map()));
        let plain = PacketBuilder::udp(host, router).payload(&request);
        let with_options = plain.clone().ip_options(&[1; 8]);
        for bytes in [plain.build(), with_options.build()] {
            let mut frame = Frame::new();
            frame.copy_from(&bytes).unwrap();
            let parsed = packet::parse(&bytes).unwrap();
            respond(&mut frame, &parsed, (3, Reply::Done(600, Some(EXTERNAL))));
            let back = packet::parse(frame.as_slice()).expect("a good packet");
            assert_eq!(back.tuple, parsed.tuple.reversed());
            let datagram =
                UdpDatagram::new_unchecked(&frame.as_slice()[back.transport_at.into()..]);
            assert_eq!(read_response(datagram.payload()).2, 600);
            assert_eq!(usize::from(back.end), frame.as_slice().len());
        }
    }
}

proptest! {
    #[test]
    fn pcp_responses_to_random_bytes_have_a_valid_length(
        message in prop::collection::vec(any::<u8>(), 0..1200),
    ) {
        let mut message = message;
        if let Some(version) = message.first_mut() && *version < 200 {
            *version = VERSION;
        }
        let length = message.len();
        if let Some(read) = read(&message, &HOST) {
            message.resize(2000, 1);
            let reply = read.map_or_else(Reply::from, |_| Reply::Done(1, None));
            let written = write_response(&mut message, length, (1, reply));
            prop_assert!(written <= MESSAGE_BYTES_MAX && written.is_multiple_of(4));
        }
    }
}
