//! Collects names, URIs, headers and other texts from samples of traffic.
//!
//! Samples are single payloads without their flows, so simple guesses replace the parsers. A wrong
//! guess only yields a rule that does not match.

use memchr::memmem;
use std::collections::BTreeMap;

/// The bounds of a text's length.
const TEXT_BYTES_MIN: usize = 8;
const TEXT_BYTES_MAX: usize = 160;

/// The place of a text in traffic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Source {
    /// The start of a payload that does not look encrypted.
    Payload,
    Question,
    ServerName,
    Uri,
    Host,
    UserAgent,
    Cookie,
    Referer,
    RequestHeader,
    ResponseHeader,
    RequestBody,
    ResponseBody,
}

const NAMES: &str = "www.example.com\nmail.example.org\ncdn.static.example.net\nlogin.portal.test\n\
    api.weather.example\nupdates.vendor.invalid\ntime.campus.test\nimages.shop.example.com";

/// The texts, in lines, for each source that the samples lack.
const BUILT_IN: &[(Source, &str)] = &[
    (
        Source::Payload,
        "SSH-2.0-OpenSSH_9.2p1 Debian-2\r\n220 mail.example.org ESMTP service ready\r\n\
         OPTIONS sip:alice@example.com SIP/2.0\r\nUSER anonymous\r\nMAIL FROM:<bob@example.org>\r\n\
         \x16\x03\x01\x02\0\x01\0\x01\x7c\x03\x03\0\0\x20\x13\x01\x13\x02\x13\x03\0\x2f\0\x35\n\
         \x05\0\x0b\x03\x10\0\0\0\x48\0\0\0\x01\0\0\0\x10\x10\0\0\0\0\x01\0\0\0\x04\x5d\n\
         \x30\x29\x02\x01\x01\x04\x06public\x02\x04\x12\x34\x02\x01\0\x30\x0e\x06\x08\x2b\x06\x01",
    ),
    (Source::Question, NAMES),
    (Source::ServerName, NAMES),
    (Source::Host, NAMES),
    (
        Source::Uri,
        "/index.php?page=news&id=1042&lang=en\n/static/js/application.min.js?v=20\n\
         /api/v2/accounts/settings.json\n/images/header/logo-small.png\n\
         /cgi-bin/search.cgi?query=opening+hours&start=10\n/admin/login.aspx?return=home",
    ),
    (
        Source::UserAgent,
        "Mozilla/5.0 (X11; Linux x86_64; rv:128.0) Gecko/20100101 Firefox/128.0\ncurl/7.88.1\n\
         Mozilla/4.0 (compatible; MSIE 8.0; Windows NT 6.1)",
    ),
    (Source::Cookie, "session=4f1c2a9be07d; theme=dark; consent=yes\nvisitor_id=88213; lang=en-US"),
    (Source::Referer, "http://www.example.com/products/index.html?category=books"),
    (
        Source::RequestHeader,
        "Accept: text/html,application/xhtml+xml\nAccept-Encoding: gzip, deflate\n\
         Connection: keep-alive\nContent-Type: application/x-www-form-urlencoded",
    ),
    (
        Source::ResponseHeader,
        "Content-Type: text/html; charset=utf-8\nCache-Control: private, max-age=0\n\
         Server: nginx/1.22.1\nContent-Disposition: attachment; filename=report.pdf",
    ),
    (
        Source::RequestBody,
        "username=alice&action=update&comment=thank+you&submit=Send\n\
         {\"method\":\"status\",\"params\":{\"device\":\"printer\",\"verbose\":true}}",
    ),
    (
        Source::ResponseBody,
        "<!DOCTYPE html><html><head><title>Welcome to our shop</title></head><body>\n\
         <script type=\"text/javascript\">var menu = document.getElementById('menu');</script>\n\
         <form method=\"post\" action=\"/login\"><input type=\"password\" name=\"secret\"></form>\n\
         function resize(width, height) { return window.innerWidth > width ? height : 0; }\n\
         <div class=\"footer\"><a href=\"/contact.html\">Contact</a> All rights reserved.</div>",
    ),
];

/// The texts of each source, of which none is empty.
pub(super) struct Vocabulary {
    texts: BTreeMap<Source, Vec<Vec<u8>>>,
    /// The name of each question in the samples, with repetitions.
    questions: Vec<Vec<u8>>,
}

impl Vocabulary {
    pub(super) fn new(samples: &[&[u8]]) -> Self {
        let mut vocabulary = Self { texts: BTreeMap::new(), questions: Vec::new() };
        samples.iter().for_each(|sample| vocabulary.learn(sample));
        for (source, lines) in BUILT_IN {
            let built_in = || lines.split('\n').map(|line| line.as_bytes().to_vec()).collect();
            let texts = vocabulary.texts.entry(*source).or_insert_with(built_in);
            texts.sort_unstable();
            texts.dedup();
        }
        vocabulary
    }

    /// Returns different texts, at least one.
    pub(super) fn texts(&self, source: Source) -> &[Vec<u8>] {
        &self.texts[&source]
    }

    pub(super) fn questions(&self) -> impl Iterator<Item = &[u8]> {
        self.questions.iter().map(Vec::as_slice)
    }

    fn learn(&mut self, sample: &[u8]) {
        let start = &sample[..sample.len().min(TEXT_BYTES_MAX)];
        if let Some(name) = question(sample) {
            self.add_name(Source::Question, &name);
            self.questions.push(name);
        } else if let Some(name) = server_name(sample) {
            self.add_name(Source::ServerName, name);
        } else if [&b"GET /"[..], b"POST /", b"HTTP/1."].iter().any(|s| sample.starts_with(s)) {
            self.learn_http(sample);
        } else if is_text(sample) && sample.len() > 1000 {
            self.add_body(Source::ResponseBody, sample);
        } else if is_text(start) || memchr::memchr_iter(0, start).count() >= 6 {
            self.add(Source::Payload, start);
        }
    }

    fn learn_http(&mut self, sample: &[u8]) {
        let head_bytes = memmem::find(sample, b"\r\n\r\n").map_or(sample.len(), |at| at + 4);
        let (head, body) = sample.split_at(head_bytes);
        let is_request = !head.starts_with(b"HTTP");
        self.add_body(if is_request { Source::RequestBody } else { Source::ResponseBody }, body);
        let mut lines = head.split(|&byte| byte == b'\n').map(<[u8]>::trim_ascii_end);
        let uri = lines.next().and_then(|line| line.split(|&byte| byte == b' ').nth(1));
        self.add(Source::Uri, uri.filter(|_| is_request).unwrap_or_default());
        for line in lines {
            let Some(colon) = memmem::find(line, b": ") else { continue };
            let value = &line[colon + 2..];
            match &line[..colon] {
                _ if !is_request => self.add(Source::ResponseHeader, line),
                b"Host" => self.add_name(Source::Host, value),
                b"User-Agent" => self.add(Source::UserAgent, value),
                b"Cookie" => self.add(Source::Cookie, value),
                b"Referer" => self.add(Source::Referer, value),
                _ => self.add(Source::RequestHeader, line),
            }
        }
    }

    fn add_body(&mut self, source: Source, body: &[u8]) {
        let texts = body.chunks(TEXT_BYTES_MAX).filter(|text| is_text(text));
        texts.for_each(|text| self.add(source, text));
    }

    fn add_name(&mut self, source: Source, name: &[u8]) {
        let is_usual = |byte: &u8| byte.is_ascii_alphanumeric() || b".-_".contains(byte);
        if name.len() <= TEXT_BYTES_MAX && name.contains(&b'.') && name.iter().all(is_usual) {
            self.add(source, &name.to_ascii_lowercase());
        }
    }

    fn add(&mut self, source: Source, text: &[u8]) {
        if text.len() >= TEXT_BYTES_MIN {
            let text = &text[..text.len().min(TEXT_BYTES_MAX)];
            self.texts.entry(source).or_default().push(text.to_vec());
        }
    }
}

fn is_text(bytes: &[u8]) -> bool {
    bytes.iter().all(|byte| byte.is_ascii_graphic() || byte.is_ascii_whitespace())
}

/// Returns the name in a datagram of the DNS with one question.
fn question(sample: &[u8]) -> Option<Vec<u8>> {
    let ([_, _, _, _, 0, 1, 0, _, 0, _, 0, _], mut rest) = sample.split_first_chunk()? else {
        return None;
    };
    let mut labels = Vec::new();
    while let [len @ 1..64, after @ ..] = rest {
        let (label, after) = after.split_at_checked(usize::from(*len))?;
        labels.push(label);
        rest = after;
    }
    (labels.len() > 1 && rest.first() == Some(&0)).then(|| labels.join(&b'.'))
}

/// Returns the server's name in a ClientHello. Its extension has three lengths that fit each other.
fn server_name(sample: &[u8]) -> Option<&[u8]> {
    let [0x16, 3, _, _, _, 1, hello @ ..] = sample else { return None };
    (0..hello.len()).find_map(|at| {
        let [0, 0, 0, outer, 0, list, 0, 0, len @ 1..250, rest @ ..] = &hello[at..] else {
            return None;
        };
        rest.get(..usize::from(*len)).filter(|_| *outer == len + 5 && *list == len + 3)
    })
}
