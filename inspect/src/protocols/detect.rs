//! Recognizes a protocol by the first bytes of a message.
//!
//! A probe answers only when more bytes cannot change the answer, so their split does not matter.

use memchr::memmem;

use super::context::{Context, Cursor, Input, Next, Parser};
use super::dns;
use super::http::{self, Http};
use super::tls::Tls;
use crate::buffer::Application;
use crate::input::{Direction, Packet};

/// Most bytes that a probe needs.
pub(super) const PROBE_BYTES_MAX: usize = 256;

/// The answer of a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Answer {
    No,
    /// More bytes will tell.
    Open,
    Yes,
}

impl From<bool> for Answer {
    fn from(is_yes: bool) -> Self {
        if is_yes { Self::Yes } else { Self::No }
    }
}

/// Tests whether `bytes` begin with `prefix`, in any case.
pub(super) fn begins(bytes: &[u8], prefix: &str) -> Answer {
    if !bytes.iter().zip(prefix.as_bytes()).all(|(left, right)| left.eq_ignore_ascii_case(right)) {
        Answer::No
    } else if bytes.len() < prefix.len() {
        Answer::Open
    } else {
        Answer::Yes
    }
}

pub(super) fn begins_any(bytes: &[u8], prefixes: &[&str]) -> Answer {
    prefixes.iter().map(|prefix| begins(bytes, prefix)).max().unwrap_or(Answer::No)
}

/// Tests the first `N` bytes. `first` refuses early, so that short texts need not wait.
fn binary<const N: usize>(bytes: &[u8], first: &[u8], test: impl Fn([u8; N]) -> bool) -> Answer {
    if bytes.first().is_some_and(|byte| !first.contains(byte)) {
        return Answer::No;
    }
    bytes.first_chunk().map_or(Answer::Open, |chunk| test(*chunk).into())
}

/// Tests the first line, or as much of it as a probe gets, if `start` is `Yes`.
fn line(bytes: &[u8], start: Answer, test: impl Fn(&[u8]) -> bool) -> Answer {
    if start != Answer::Yes {
        return start;
    }
    match memchr::memchr(b'\n', bytes) {
        Some(end) => test(bytes[..end].trim_ascii_end()).into(),
        None if bytes.len() < PROBE_BYTES_MAX => Answer::Open,
        None => test(bytes).into(),
    }
}

fn has(line: &[u8], word: &str) -> bool {
    memmem::find(line, word.as_bytes()).is_some()
}

pub(super) fn has_port(packet: &Packet<'_>, port: u16) -> bool {
    packet.source.port() == port || packet.destination.port() == port
}

/// How much a signature proves.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Proof {
    /// Other protocols begin so too. It counts at the start, and only if nothing else is known.
    Weak,
    /// It counts only at the start of a stream or tunnel.
    AtStart,
    /// It counts in the middle of a stream too.
    Anywhere,
}

type Probe = fn(&[u8], &Packet<'_>) -> Answer;

/// The signatures of streams. The first that does not say `No` decides.
const SIGNATURES: &[(Application, Proof, Probe)] = &[
    // The length and the identifier of a message can look like a record of TLS.
    (Application::Dns, Proof::Anywhere, |bytes, packet| {
        let is_to_server = packet.direction == Direction::ToServer;
        let server = if is_to_server { packet.destination } else { packet.source };
        if server.port() == 53 && !is_hello(bytes) { dns::probe_stream(bytes) } else { Answer::No }
    }),
    (Application::Tls, Proof::Anywhere, |bytes, _| {
        binary(bytes, &[21, 22, 23], |[_, major, minor, high]| {
            major == 3 && minor <= 4 && high <= 0x48
        })
    }),
    (Application::Dns, Proof::Anywhere, |bytes, packet| {
        if has_port(packet, 53) { dns::probe_stream(bytes) } else { Answer::No }
    }),
    (Application::Http2, Proof::AtStart, |bytes, _| begins(bytes, http::version2::PREFACE_LINE)),
    (Application::Sip, Proof::Anywhere, |bytes, _| sip(bytes)),
    (Application::Http, Proof::Anywhere, |bytes, _| begins_any(bytes, &["HTTP/1.", "HTTP/0.9"])),
    (Application::Http, Proof::AtStart, |bytes, _| http::known_method(bytes.trim_ascii_start())),
    (Application::Http, Proof::Anywhere, |bytes, _| request(bytes)),
    (Application::Http, Proof::AtStart, |bytes, _| request(bytes.trim_ascii_start())),
    (Application::Ssh, Proof::AtStart, |bytes, _| begins(bytes, "SSH-")),
    (Application::Smtp, Proof::AtStart, |bytes, _| begins_any(bytes, &["EHLO", "HELO"])),
    (Application::Smtp, Proof::Anywhere, |bytes, _| begins(bytes, "MAIL FROM:")),
    (Application::Smtp, Proof::Weak, |bytes, _| begins(bytes, "QUIT")),
    (Application::Smtp, Proof::Weak, |bytes, _| {
        line(bytes, begins(bytes, "220"), |line| has(line, "SMTP"))
    }),
    (Application::Ftp, Proof::Weak, |bytes, _| {
        line(bytes, begins(bytes, "220"), |line| has(line, "FTP") || line.starts_with(b"220 ("))
    }),
    (Application::Ftp, Proof::Weak, |bytes, packet| {
        let start = begins_any(bytes, &["USER ", "PASS ", "PORT ", "FEAT", "AUTH TLS"]);
        if has_port(packet, 110) { Answer::No } else { start }
    }),
    (Application::Pop3, Proof::Weak, |bytes, _| begins(bytes, "+OK")),
    (Application::Imap, Proof::Weak, |bytes, _| {
        begins_any(bytes, &["* OK ", "* PREAUTH ", "1 CAPABILITY"])
    }),
    (Application::Smb, Proof::Anywhere, |bytes, _| {
        binary(bytes, &[0], |[_, _, _, _, kind, name @ ..]: [u8; 8]| {
            kind >= 0xfd && name == *b"SMB"
        })
    }),
    // A server begins with its settings, perhaps before the client's first byte.
    (Application::Http2, Proof::Weak, |bytes, packet| {
        let is_to_client = Answer::from(packet.direction == Direction::ToClient);
        is_to_client.min(binary(bytes, &[0], |[_, high, low, rest @ ..]: [u8; 9]| {
            high == 0 && low % 6 == 0 && rest == [4, 0, 0, 0, 0, 0]
        }))
    }),
    (Application::Smb, Proof::Weak, |bytes, packet| {
        binary(bytes, &[0x81], |[_, flags]| flags == 0 && has_port(packet, 139))
    }),
    (Application::Dcerpc, Proof::Anywhere, |bytes, _| {
        binary(bytes, &[5], |[_, minor, kind, _, format @ ..]: [u8; 8]| {
            minor <= 1 && kind <= 20 && matches!(format, [0 | 0x10, 0, 0, 0])
        })
    }),
    (Application::Rdp, Proof::AtStart, |bytes, packet| {
        binary(bytes, &[3], |[_, reserved]| reserved == 0 && has_port(packet, 3389))
    }),
    // A ClientHello in a record of any version. Servers ignore that (RFC 8446, section 5.1).
    (Application::Tls, Proof::AtStart, |bytes, _| {
        binary(bytes, &[22], |[_, _, _, high, _, message]| high <= 0x48 && message == 1)
    }),
    // A ClientHello in the format of SSL 2.
    (Application::Tls, Proof::AtStart, |bytes, _| {
        binary(bytes, &[0x80, 0x81], |[_, _, rest @ ..]: [u8; 5]| {
            matches!(rest, [1, 0, 2] | [1, 3, 0..=3])
        })
    }),
];

/// Tests for a record that begins with a whole hello of TLS. Only a ServerHello may share it.
fn is_hello(bytes: &[u8]) -> bool {
    let &[22, 3, _, high, low, kind, 0, hello_high, hello_low, 3, ..] = bytes else { return false };
    let record_bytes = usize::from(u16::from_be_bytes([high, low]));
    let hello_bytes = 4 + usize::from(u16::from_be_bytes([hello_high, hello_low]));
    (kind == 1 && hello_bytes == record_bytes) || (kind == 2 && hello_bytes <= record_bytes)
}

/// Tests for a request line with any method.
fn request(bytes: &[u8]) -> Answer {
    let is_request = |line: &[u8]| {
        has(line, " HTTP/1.")
            || (line.len() == PROBE_BYTES_MAX
                && [" /", "://"].iter().any(|it| has(&line[..40], it)))
    };
    line(bytes, http::any_method(bytes), is_request)
}

fn sip(bytes: &[u8]) -> Answer {
    let method_bytes = bytes.iter().take_while(|byte| byte.is_ascii_uppercase()).count();
    let target = begins_any(&bytes[method_bytes..], &[" sip:", " sips:", " tel:"]);
    let start = http::any_method(bytes).min(target);
    begins(bytes, "SIP/2.0 ").max(line(bytes, start, |line| line.ends_with(b" SIP/2.0")))
}

/// Tries the signatures at the cursor, and chooses the parser.
pub(super) fn step(is_late: bool, cursor: &mut Cursor, context: &mut Context<'_>) -> Next {
    let is_to_client = context.packet.direction == Direction::ToClient;
    let is_http = context.shared.application == Some(Application::Http);
    if cursor.at == 0 && is_to_client && is_http && !context.shared.pending.is_empty() {
        return Next::Switch(Parser::Http(Http::new(true)));
    }
    let is_last = context.input.is_last;
    let bytes = context.input.peek(cursor.at, PROBE_BYTES_MAX);
    let (Some(&first), is_full) = (bytes.first(), bytes.len() == PROBE_BYTES_MAX) else {
        return Next::Wait;
    };
    for &(application, proof, probe) in SIGNATURES {
        if is_late && proof != Proof::Anywhere {
            continue;
        }
        match probe(bytes, context.packet) {
            Answer::Open if !is_full && !is_last => return Next::Wait,
            // Servers skip any number of empty lines before a request.
            Answer::Open if is_full && first.is_ascii_whitespace() => {
                cursor.at += (bytes.len() - bytes.trim_ascii_start().len()) as u64;
                return Next::Again;
            }
            Answer::Open | Answer::No => {}
            Answer::Yes => {
                let is_response = begins(bytes, "HTTP/") == Answer::Yes;
                let found = Found { application, proof, is_late, is_response };
                if let Some(parser) = found.accept(cursor, context) {
                    return Next::Switch(parser);
                }
                break;
            }
        }
    }
    if is_http {
        return Next::Switch(Parser::Http(Http::lost(is_to_client)));
    }
    cursor.at += 1;
    Next::Switch(Parser::Lost)
}

/// A signature that has matched.
struct Found {
    application: Application,
    proof: Proof,
    is_late: bool,
    /// Whether the bytes are a status line. In midstream the caller may have confused the ends.
    is_response: bool,
}

impl Found {
    /// Names the flow's protocol if the signature may do that, and returns the parser.
    fn accept(&self, cursor: &mut Cursor, context: &mut Context<'_>) -> Option<Parser> {
        let known = &mut context.shared.application;
        // The client's first bytes correct the server's, and a tunnel replaces HTTP.
        let has_say = context.packet.direction == Direction::ToServer || cursor.at > 0;
        if known.is_none() || (has_say && !self.is_late && self.proof != Proof::Weak) {
            *known = Some(self.application);
        }
        // Only TLS begins in the middle of another protocol.
        if self.is_late && ![*known, Some(Application::Tls)].contains(&Some(self.application)) {
            return None;
        }
        Some(match self.application {
            Application::Http => Parser::Http(Http::new(self.is_response)),
            Application::Http2 => {
                let has_preface = self.proof == Proof::AtStart;
                cursor.skip_bytes = if has_preface { http::version2::PREFACE_BYTES } else { 0 };
                Parser::Http2
            }
            Application::Tls => Parser::Tls(Tls::default()),
            Application::Dns => Parser::Dns,
            Application::Ssh => Parser::SshBanner,
            _ => {
                cursor.at += 1;
                Parser::Lost
            }
        })
    }
}

/// Skips to the start of a segment, where a message is most likely to begin.
pub(super) fn step_lost(cursor: &mut Cursor, input: &Input<'_>) -> Next {
    if let Some(restart) = input.restart.filter(|&at| at >= cursor.at && input.after(at) > 0) {
        cursor.at = restart;
        return Next::Switch(Parser::Detect { is_late: true });
    }
    cursor.at += input.after(cursor.at);
    Next::Wait
}

/// Returns whether a UDP packet has the port and the look of DNS.
pub(super) fn is_dns(packet: &Packet<'_>) -> bool {
    has_port(packet, 53) && dns::is_plausible(packet.payload)
}

/// Returns the protocol of a UDP packet. Those with weak signatures need their port too.
pub(super) fn datagram(packet: &Packet<'_>) -> Option<Application> {
    let bytes = packet.payload;
    let on = |port| has_port(packet, port);
    Some(match bytes {
        _ if is_dns(packet) => Application::Dns,
        [1 | 2, ..] if bytes.get(236..240) == Some(&[99, 130, 83, 99]) => Application::Dhcp,
        [first, ..] if on(123) && bytes.len() >= 48 && matches!(first >> 3 & 7, 1..=4) => {
            Application::Ntp
        }
        [0x30, ..] if (on(161) || on(162)) && is_snmp(bytes) => Application::Snmp,
        [0, 1 | 2, _, .., 0] if on(69) => Application::Tftp,
        [4, 0..=10, _, 0..=3, 0 | 0x10, 0, 0, ..] if bytes.len() >= 80 => Application::Dcerpc,
        [b'A'..=b'Z', ..] if sip(&bytes[..bytes.len().min(PROBE_BYTES_MAX)]) == Answer::Yes => {
            Application::Sip
        }
        _ => return None,
    })
}

/// Tests for a sequence that begins with the number of a version.
fn is_snmp(bytes: &[u8]) -> bool {
    let length_bytes = bytes.get(1).map_or(0, |first| first.saturating_sub(0x80));
    matches!(bytes.get(2 + usize::from(length_bytes)..), Some([2, 1, 0 | 1 | 3, ..]))
}
