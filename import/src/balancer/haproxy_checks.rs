//! Turns the health checks of HAProxy into the check of a service.

use super::haproxy_servers::{ServerOptions, milliseconds};
use super::service::Keys;
use crate::report::Report;
use crate::source::Line;
use crate::toml_text::list;

/// An anonymous bind, and the result code of its answer (RFC 4511, 4.2).
const LDAP_BIND: &[u8] = b"\x30\x0c\x02\x01\x01\x60\x07\x02\x01\x03\x04\0\x80\0";
const LDAP_SUCCESS: &[u8] = b"\x0a\x01\0";
/// The ends of the headers of MySQL's packets 0 and 2, with the first bytes of a good answer.
const MYSQL_GREETING: &[u8] = b"\0\0\0\x0a";
const MYSQL_OK: &[u8] = b"\x07\0\0\x02\0";

/// The lines that describe a probe. Only the last `option` counts.
#[derive(Default)]
pub(super) struct Probe<'a> {
    option: Option<&'a Line>,
    steps: Vec<&'a Line>,
    timeout_ms: Option<u64>,
}

#[derive(Default)]
struct Request {
    keys: Keys,
    is_http: bool,
    has_tls: bool,
    has_connected: bool,
    headers: Vec<String>,
    send: Vec<u8>,
    expected: Vec<Vec<u8>>,
    /// The bytes of `send` before the last expected answer.
    answered_bytes: usize,
    /// Whether an acknowledgement tells more than that a login, ping or logout has worked.
    needs_acknowledgement: bool,
    /// Whether other bytes may lie between two expected answers.
    has_other_answers: bool,
}

impl<'a> Probe<'a> {
    /// Returns whether the line belongs to a check.
    pub(super) fn note(&mut self, line: &'a Line) -> bool {
        match line.words()[..] {
            ["timeout", "check", time] => self.timeout_ms = milliseconds(time),
            ["option", name, ..] if name.ends_with("chk") || name.ends_with("-check") => {
                self.option = Some(line)
            }
            ["http-check" | "tcp-check" | "external-check", ..] => self.steps.push(line),
            _ => return false,
        }
        true
    }

    /// Returns `None` if a backend could pass that HAProxy would count as down.
    pub(super) fn check(&self, server: &ServerOptions<'_>, report: &mut Report) -> Option<Keys> {
        let mut request = Request { has_tls: server.has("check-ssl"), ..Request::default() };
        request.keys.text("kind", "tcp");
        let kind = self
            .option
            .map_or("", |it| if it.words[1] == "httpchk" { "http-check" } else { &it.words[1] });
        for line in self.option.iter().chain(self.steps.iter().filter(|it| it.words[0] == kind)) {
            match request.read(&line.words()) {
                Some("") => {}
                Some(difference) => report.differs(&line.place, difference),
                None => {
                    report.refuse(
                        &line.place,
                        "a probe sends one text, and expects one text or a status",
                    );
                    return None;
                }
            }
        }
        let mut keys = request.keys();
        let interval_ms = server.number("inter").unwrap_or(2000).clamp(100, 3_600_000);
        keys.set("interval_ms", interval_ms);
        keys.set("timeout_ms", self.timeout_ms.unwrap_or(interval_ms).clamp(10, 60_000));
        for key in ["rise", "fall"] {
            server.number(key).inspect(|it| keys.set(key, it));
        }
        server
            .get("check-sni")
            .filter(|_| server.has("check-ssl"))
            .inspect(|it| keys.text("host", it));
        server
            .has("check-send-proxy")
            .then(|| keys.set("proxy_protocol", server.proxy_version().unwrap_or(1)));
        keys.set("keeps_connections", !server.has("on-marked-down"));
        keys.set("starts_down", true);
        keys.text("when_all_down", "reject");
        Some(keys)
    }
}

/// Returns the bytes of a word. `\xff` has given one character.
fn bytes(text: &str) -> Vec<u8> {
    let single: Option<Vec<u8>> = text.chars().map(|it| it.try_into().ok()).collect();
    single.unwrap_or_else(|| text.into())
}

/// Returns a login without a password, and a logout. MySQL blocks hosts that only connect.
fn mysql_login(user: &str) -> Option<Vec<u8>> {
    // Protocol 4.1 with a counted password, packets of 16 MiB, and UTF-8.
    let terms = b"\0\x82\0\0\0\0\0\x01\x21";
    let body = [&terms[..], &[0; 23], user.as_bytes(), &[0; 2]].concat();
    Some([&[u8::try_from(body.len()).ok()?, 0, 0, 1][..], &body, b"\x01\0\0\0\x01"].concat())
}

fn is_acknowledgement(answer: &[u8]) -> bool {
    answer == b"+OK" || answer == b"+PONG"
}

fn from_hex(digits: &str) -> Option<Vec<u8>> {
    (0..digits.len())
        .step_by(2)
        .map(|at| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok())
        .collect()
}

fn probe_text(bytes: &[u8]) -> String {
    let is_text = bytes.iter().all(|it| it.is_ascii_graphic() || it.is_ascii_whitespace());
    match is_text && !bytes.to_ascii_lowercase().starts_with(b"hex:") {
        true => String::from_utf8_lossy(bytes).into_owned(),
        false => bytes.iter().fold("hex:".to_owned(), |all, it| all + &format!(" {it:02x}")),
    }
}

impl Request {
    /// Takes a line. Returns how the probe differs, or an empty text.
    fn read(&mut self, words: &[&str]) -> Option<&'static str> {
        let words = &words[..words.iter().position(|it| *it == "comment").unwrap_or(words.len())];
        match *words {
            [_] | ["option", "tcp-check"] => {}
            ["option", "httpchk", ref rest @ ..] => self.http(rest)?,
            ["option", "ssl-hello-chk"] => self.has_tls = true,
            ["option", "redis-check"] => self.dialogue(b"PING\r\n", b"+PONG"),
            ["option", "pgsql-check", "user", user] => {
                let body = [b"\0\x03\0\0user\0", user.as_bytes(), b"\0\0"].concat();
                self.dialogue(
                    &[&(body.len() as u32 + 4).to_be_bytes()[..], &body].concat(),
                    b"R\0\0\0",
                );
            }
            ["option", "ldap-check"] => self.dialogue(LDAP_BIND, LDAP_SUCCESS),
            ["option", "mysql-check"] => {
                self.dialogue(b"", MYSQL_GREETING);
                return Some("MySQL blocks hosts that probe without a login: add `user`");
            }
            ["option", "mysql-check", "user", user]
            | ["option", "mysql-check", "user", user, "post-41" | "pre-41"] => {
                self.dialogue(&mysql_login(user)?, MYSQL_OK)
            }
            ["option", "smtpchk", ..] => {
                self.dialogue(b"", b"220");
                return Some("the probe only waits for the greeting");
            }
            [_, "connect", ref rest @ ..] if !std::mem::replace(&mut self.has_connected, true) => {
                self.connect(rest)?
            }
            ["http-check", "send", ref rest @ ..] if !self.keys.has("status") => {
                self.http_send(rest)?
            }
            ["http-check", "expect", "status", codes] => self.keys.text("status", codes),
            ["http-check", "expect", "string", text] if self.expected.is_empty() => {
                self.dialogue(b"", &bytes(text));
                return Some("the answer also needs a status that passes");
            }
            ["tcp-check", "send", text] => self.send.extend(bytes(text)),
            ["tcp-check", "send-binary", digits] => self.send.extend(from_hex(digits)?),
            ["tcp-check", "expect", "string", text] => return self.expect(bytes(text)),
            ["tcp-check", "expect", "binary", digits] => return self.expect(from_hex(digits)?),
            _ => return None,
        }
        Some("")
    }

    fn dialogue(&mut self, send: &[u8], expected: &[u8]) {
        self.send.extend(send);
        self.expected.push(expected.into());
    }

    /// A probe expects one text. So it joins the acknowledgements of Redis, or skips harmless ones.
    fn expect(&mut self, text: Vec<u8>) -> Option<&'static str> {
        let command = self.send[self.answered_bytes..].to_ascii_uppercase();
        self.answered_bytes = self.send.len();
        let is_harmless = command.split_inclusive(|it| *it == b'\n').all(|line| {
            ["AUTH", "PING", "QUIT", "SELECT"].iter().any(|it| line.starts_with(it.as_bytes()))
        });
        self.needs_acknowledgement |= is_acknowledgement(&text) && !is_harmless;
        self.has_other_answers |= command.split_inclusive(|it| *it == b'\n').count() != 1;
        self.expected.push(text);
        match self.expected.iter().filter(|it| !is_acknowledgement(it)).count() {
            0 if !self.has_other_answers => Some(""),
            _ if self.expected.len() == 1 => Some(""),
            1 if !self.needs_acknowledgement => Some(
                "the probe does not check +OK and +PONG, so a server passes that gives the other \
                 answer while it refuses the login or loads its data",
            ),
            _ => None,
        }
    }

    fn http(&mut self, words: &[&str]) -> Option<()> {
        let [method, path, version] = match *words {
            [] => ["OPTIONS", "/", ""],
            [path] => ["OPTIONS", path, ""],
            [method, path] => [method, path, ""],
            [method, path, version] => [method, path, version],
            [method, path, version, host] => {
                self.headers.push(format!("Host: {host}"));
                [method, path, version.split('\r').next()?]
            }
            _ => return None,
        };
        self.is_http = true;
        self.keys.text("method", method.to_uppercase());
        self.keys.text("path", Some(path).filter(|it| it.starts_with('/'))?);
        self.headers.extend(version.lines().skip(1).filter(|it| !it.is_empty()).map(str::to_owned));
        Some(())
    }

    fn connect(&mut self, mut words: &[&str]) -> Option<()> {
        while let Some(word) = words.split_off_first() {
            match *word {
                "ssl" => self.has_tls = true,
                "default" | "linger" => {}
                "send-proxy" => self.keys.set("proxy_protocol", 1),
                "port" => self.keys.set("port", words.split_off_first()?.parse::<u16>().ok()?),
                "sni" => self.keys.text("host", words.split_off_first()?),
                _ => return None,
            }
        }
        Some(())
    }

    fn http_send(&mut self, mut words: &[&str]) -> Option<()> {
        while let Some(word) = words.split_off_first() {
            let value = words.split_off_first()?;
            match *word {
                "meth" => self.keys.text("method", value.to_uppercase()),
                "uri" => self.keys.text("path", value),
                "ver" => {}
                "body" => self.send = bytes(value),
                "hdr" => self.headers.push(format!("{value}: {}", words.split_off_first()?)),
                _ => return None,
            }
        }
        Some(())
    }

    fn keys(self) -> Keys {
        let mut keys = self.keys;
        keys.text(
            "kind",
            [["tcp", "tls"], ["http", "https"]][usize::from(self.is_http)]
                [usize::from(self.has_tls)],
        );
        if !self.headers.is_empty() {
            keys.set("headers", list(&self.headers));
        }
        if !self.send.is_empty() {
            keys.text("send", probe_text(&self.send));
        }
        let main = self.expected.iter().find(|it| !is_acknowledgement(it)).cloned();
        let expected = main.unwrap_or_else(|| self.expected.join(&b"\r\n"[..]));
        if !expected.is_empty() {
            keys.text("expect", probe_text(&expected));
        }
        keys
    }
}
