//! Turns an excerpt of traffic into a rule.
//!
//! The conditions of a rule hold for its excerpt, but for the one that its fate spoils.

use super::dice::Dice;
use super::options::Options;
use super::vocabulary::{Source, Vocabulary};
use core::ops::Range;

/// The number of names for `flowbits`.
const FLOWBITS: usize = 60;

/// What a rule does with the samples.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    /// A part of the main pattern is invented.
    Absent,
    /// The main pattern occurs, but another one does not.
    Decoy,
    /// All patterns occur.
    Matching,
}

/// The keywords that a rule uses.
#[derive(Clone, Copy)]
enum Kind {
    /// Only contents and expressions, in the payload.
    Plain,
    /// Also tests of numbers, sizes, header fields or state.
    Testing,
    /// A pattern of two or three bytes, in a datagram of a certain size.
    Short,
    /// Only header fields.
    HeaderOnly,
    /// A domain, in the named buffer.
    Name(Source, &'static str),
    /// Contents and expressions, in the named buffer of HTTP.
    Http(Source, &'static str),
}

/// The kinds of 960 rules: 100 plain, 100 with tests, 320 of names, 210 of heads, 230 of bodies.
const KINDS: &[(usize, Kind)] = &[
    (100, Kind::Plain),
    (94, Kind::Testing),
    (4, Kind::Short),
    (2, Kind::HeaderOnly),
    (200, Kind::Name(Source::Question, "dns.query")),
    (120, Kind::Name(Source::ServerName, "tls.sni")),
    (20, Kind::Name(Source::Host, "http.host")),
    (115, Kind::Http(Source::Uri, "http.uri")),
    (10, Kind::Http(Source::Uri, "http.uri.raw")),
    (25, Kind::Http(Source::UserAgent, "http.user_agent")),
    (6, Kind::Http(Source::Cookie, "http.cookie")),
    (4, Kind::Http(Source::Referer, "http.referer")),
    (20, Kind::Http(Source::RequestHeader, "http.header")),
    (10, Kind::Http(Source::ResponseHeader, "http.header")),
    (60, Kind::Http(Source::RequestBody, "http.request_body")),
    (30, Kind::Http(Source::ResponseBody, "http.response_body")),
    (140, Kind::Http(Source::ResponseBody, "file.data")),
];
const FATES: &[(usize, Fate)] = &[(85, Fate::Absent), (9, Fate::Decoy), (6, Fate::Matching)];
const PORTS: &[&str] =
    &["21", "25", "53", "80", "443", "445", "1024:", "5060", "[139,445]", "$HTTP_PORTS"];

/// A rule before it is written.
pub(super) struct Draft<'a> {
    kind: Kind,
    pub(super) fate: Fate,
    excerpt: &'a [u8],
    /// The place of the main pattern in the excerpt.
    main: Range<usize>,
}

impl<'a> Draft<'a> {
    pub(super) fn new(vocabulary: &'a Vocabulary, dice: &mut Dice) -> Self {
        let kind = dice.weighted(KINDS);
        let source = match kind {
            Kind::Name(source, _) | Kind::Http(source, _) => source,
            _ => Source::Payload,
        };
        let excerpt = dice.pick(vocabulary.texts(source));
        let main = if let Kind::Name(..) = kind {
            0..excerpt.len()
        } else {
            let longest = dice.weighted(&[(25, 10), (45, 20), (25, 40), (5, 100)]);
            let len = dice.within(longest * 2 / 5..=longest).min(excerpt.len());
            let start = if dice.percent(25) { 0 } else { dice.within(0..=excerpt.len() - len) };
            start..start + len
        };
        Self { kind, fate: dice.weighted(FATES), excerpt, main }
    }

    /// Returns the main pattern as the excerpt has it.
    pub(super) fn pattern(&self) -> &'a [u8] {
        &self.excerpt[self.main.clone()]
    }

    /// Returns the rule with its line end.
    pub(super) fn line(&self, sid: usize, dice: &mut Dice) -> String {
        let mut options = Options::default();
        let fate = self.fate;
        options.add(format_args!("msg:\"GENERATED {fate:?} pattern {}\"", dice.word(10..=40)));
        let header = match self.kind {
            Kind::Plain | Kind::Testing => self.write_payload(&mut options, dice),
            Kind::Short => self.write_short(&mut options, dice),
            Kind::HeaderOnly => write_header_fields(&mut options, dice),
            Kind::Name(source, buffer) => self.write_name(source, buffer, &mut options, dice),
            Kind::Http(source, buffer) => self.write_http(source, buffer, &mut options, dice),
        };
        if !matches!(self.kind, Kind::Plain) {
            write_state(&mut options, dice);
        }
        format!("alert {header} ({})\n", options.finish(sid, dice))
    }

    /// Returns protocol, addresses and ports. A sample's ends are unknown, so its rule takes any.
    fn header(&self, protocol: &str, is_to_server: bool, port: &str) -> String {
        match (self.fate, is_to_server) {
            (Fate::Matching, _) => format!("{protocol} any any -> any any"),
            (_, true) => format!("{protocol} $HOME_NET any -> $EXTERNAL_NET {port}"),
            (_, false) => format!("{protocol} $EXTERNAL_NET {port} -> $HOME_NET any"),
        }
    }

    fn write_payload(&self, options: &mut Options, dice: &mut Dice) -> String {
        let protocol = dice.weighted(&[(72, "tcp"), (4, "tcp-pkt"), (20, "udp"), (4, "smtp")]);
        let is_to_server = dice.percent(65);
        if protocol != "udp" {
            write_flow(options, is_to_server);
        }
        let is_testing = matches!(self.kind, Kind::Testing);
        if is_testing && protocol != "smtp" && dice.percent(30) {
            options.add(format_args!("dsize:>{}", self.main.end - 1));
            if dice.percent(25) {
                options.add(if protocol == "udp" { "ttl:>1" } else { "flags:A+" });
            }
        }
        self.write_main(options, dice);
        if is_testing {
            self.write_test(options, dice);
        } else {
            self.write_sequel(options, dice);
        }
        self.write_obstacle(options, dice);
        let port = if dice.percent(45) { "any" } else { dice.pick(PORTS) };
        self.header(protocol, is_to_server, port)
    }

    fn write_short(&self, options: &mut Options, dice: &mut Dice) -> String {
        let pattern = &self.pattern()[..dice.within(2..=3)];
        options.add(format_args!("dsize:{}", dice.within(200..=900)));
        options.content(pattern);
        options.add(format_args!("offset:{}; depth:{}", self.main.start, pattern.len()));
        format!("udp any any -> any {}", dice.within(1024..=65535))
    }

    fn write_name(
        &self,
        source: Source,
        buffer: &str,
        options: &mut Options,
        dice: &mut Dice,
    ) -> String {
        let name = if self.fate == Fate::Absent {
            similar_name(self.excerpt, dice)
        } else {
            self.excerpt.to_vec()
        };
        if source != Source::Question {
            write_flow(options, true);
        }
        options.add(buffer);
        if dice.percent(55) {
            options.add("dotprefix");
            options.content(&[b".", &name[..]].concat());
            options.add("endswith");
        } else {
            options.add(format_args!("bsize:{}", name.len()));
            options.content(&name);
        }
        options.add(if source == Source::Question { "nocase" } else { "fast_pattern" });
        if self.fate == Fate::Decoy {
            options.add(format_args!("pcre:\"/^{}[0-9]+\\./\"", dice.word(3..=5)));
        }
        let protocol = buffer.split('.').next().unwrap_or_default();
        self.header(protocol, true, "any")
    }

    fn write_http(
        &self,
        source: Source,
        buffer: &str,
        options: &mut Options,
        dice: &mut Dice,
    ) -> String {
        let is_to_server = !matches!(source, Source::ResponseHeader | Source::ResponseBody);
        write_flow(options, is_to_server);
        if dice.percent(if is_to_server { 55 } else { 20 }) {
            options.add(if is_to_server { "http.method" } else { "http.stat_code" });
            options.content(match source {
                _ if !is_to_server => b"200",
                Source::RequestBody => b"POST",
                _ => b"GET",
            });
        }
        if source == Source::Uri && dice.percent(10) {
            options.add(format_args!("urilen:>{}", self.main.end - 1));
        }
        options.add(buffer);
        self.write_main(options, dice);
        self.write_sequel(options, dice);
        self.write_obstacle(options, dice);
        if is_to_server && dice.percent(15) {
            options.add("http.header_names; content:!\"|0d 0a|Authorization|0d 0a|\"");
        } else if !is_to_server && dice.percent(10) {
            options.add("http.content_type; content:\"text/\"; startswith");
        }
        self.header("http", is_to_server, "any")
    }

    fn write_main(&self, options: &mut Options, dice: &mut Dice) {
        let mut pattern = self.pattern().to_vec();
        if self.fate == Fate::Absent {
            spoil(&mut pattern, dice);
        }
        options.content(&pattern);
        if dice.percent(35) {
            options.add("nocase");
        }
        // The excerpts of the other buffers do not begin where their buffer does.
        let knows_place = matches!(
            self.kind,
            Kind::Plain | Kind::Testing | Kind::Http(Source::Uri | Source::UserAgent, _)
        );
        if knows_place && dice.percent(40) {
            match self.main.start {
                0 => options.add("startswith"),
                start => options.add(format_args!("offset:{start}; depth:{}", pattern.len() + 8)),
            }
        }
        options.add("fast_pattern");
    }

    /// Describes the bytes behind the main pattern with more contents and an expression.
    fn write_sequel(&self, options: &mut Options, dice: &mut Dice) {
        let mut rest = &self.excerpt[self.main.end..];
        for _ in 0..dice.weighted(&[(30, 0), (35, 1), (20, 2), (15, 4)]) {
            let gap = dice.within(0..=8);
            let len = dice.within(2..=14);
            let Some(piece) = rest.get(gap..gap + len) else { break };
            options.content(piece);
            options.add("distance:0");
            if dice.percent(40) {
                options.add(format_args!("within:{}", gap + len + dice.within(0..=20)));
            }
            rest = &rest[gap + len..];
        }
        if !rest.is_empty() && dice.percent(25) {
            options.pcre_for(rest);
        }
    }

    /// Tests the byte behind the main pattern.
    fn write_test(&self, options: &mut Options, dice: &mut Dice) {
        let rest = &self.excerpt[self.main.end..];
        let Some(&next) = rest.first() else { return options.add("isdataat:!1500,relative") };
        match dice.within(0..=3) {
            0 => options.add(format_args!("byte_test:1,=,{next},0,relative")),
            1 if next > 0 => options.add(format_args!("byte_test:1,&,{next},0,relative")),
            2 => options.add("byte_jump:1,0,relative; isdataat:1,relative"),
            _ => options.add(format_args!("isdataat:{},relative", rest.len() / 2)),
        }
    }

    /// Keeps a decoy from matching.
    fn write_obstacle(&self, options: &mut Options, dice: &mut Dice) {
        if self.fate == Fate::Decoy {
            options.content(dice.word(6..=9).as_bytes());
        }
    }
}

fn write_flow(options: &mut Options, is_to_server: bool) {
    let direction = if is_to_server { "to_server" } else { "to_client" };
    options.add(format_args!("flow:established,{direction}"));
}

fn write_header_fields(options: &mut Options, dice: &mut Dice) -> String {
    let number = dice.within(300..=65000);
    let protocol = if dice.percent(50) {
        options.add(format_args!("flags:S; window:{number}; ttl:>{}", dice.within(130..=250)));
        "tcp"
    } else {
        options.add(format_args!("itype:8; icode:0; icmp_id:{number}"));
        "icmp"
    };
    format!("{protocol} $EXTERNAL_NET any -> $HOME_NET any")
}

/// Lets some rules depend on earlier matches.
fn write_state(options: &mut Options, dice: &mut Dice) {
    let bit = dice.within(1..=FLOWBITS);
    match dice.within(1..=100) {
        1..=2 => options.add(format_args!("flowbits:set,generated.{bit}")),
        3 => options.add(format_args!("flowbits:set,generated.{bit}; flowbits:noalert")),
        4..=5 => options.add(format_args!("flowbits:isset,generated.{bit}")),
        6 => options.add(format_args!("flowbits:isnotset,generated.{bit}")),
        7..=9 => options.add("threshold:type limit, track by_src, count 1, seconds 300"),
        10 => options.add("threshold:type both, track by_dst, count 2, seconds 120"),
        _ => {}
    }
}

/// Replaces a part of a pattern. Text stays text, and the rest still resembles traffic.
fn spoil(pattern: &mut [u8], dice: &mut Dice) {
    let len = dice.within(4..=pattern.len() / 2).min(pattern.len());
    let start = dice.within(0..=pattern.len() - len);
    let is_text = pattern.iter().all(|byte| *byte >= b' ' && byte.is_ascii());
    for byte in &mut pattern[start..start + len] {
        *byte = dice.within(if is_text { 97..=122 } else { 1..=255 }) as u8;
    }
    // Random text contains each word of four letters, but few such words with a rare sign.
    if is_text && pattern.len() < 6 {
        pattern[start] = b'~';
    }
}

/// Returns a name that shares its end, or both ends, with `name`.
fn similar_name(name: &[u8], dice: &mut Dice) -> Vec<u8> {
    let labels: Vec<_> = name.split(|&byte| byte == b'.').collect();
    let kept = &labels[labels.len().saturating_sub(dice.weighted(&[(75, 1), (25, 2)]))..];
    let start = if dice.percent(40) { dice.pick(&labels) } else { &b""[..] };
    let start = &start[..start.len().min(20)];
    [start, dice.word(5..=12).as_bytes(), b".", &kept.join(&b'.')].concat()
}
