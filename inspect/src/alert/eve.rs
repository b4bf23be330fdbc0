//! Writes an alert as a line of EVE, with the keys, order and spellings of Suricata 7.
//!
//! Bytes from packets stay text: a line is valid JSON and has no control character.

use super::community_id::community_id;
use super::{Alert, Detail, Target};
use crate::buffer::Application;
use crate::input::Direction;
use core::fmt::Write;
use core::net::{IpAddr, SocketAddr};
use core::time::Duration;
use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

const FLOW_ID_MASK: u64 = (1 << 48) - 1;
/// The last second with a year of four digits.
const TIME_MAX: Duration = Duration::from_secs(253_402_300_799);

impl Alert {
    /// Returns the alert's line of EVE JSON, without a line end. `host` names the sensor.
    #[must_use]
    pub fn to_eve(&self, at: SystemTime, host: Option<&str>) -> String {
        self.to_eve_of(None, at, host)
    }

    /// Does [`Self::to_eve`], with the name of a tenant.
    #[must_use]
    pub fn to_eve_of(&self, tenant: Option<&str>, at: SystemTime, host: Option<&str>) -> String {
        let mut line = Object::default();
        line.text("timestamp", &timestamp(at));
        line.number("flow_id", self.flow_id & FLOW_ID_MASK);
        line.text("event_type", self.logged.map_or("alert", application_name));
        write_end(&mut line, self.protocol, self.source, ["src_ip", "src_port"]);
        write_end(&mut line, self.protocol, self.destination, ["dest_ip", "dest_port"]);
        line.text("proto", &protocol_name(self.protocol));
        if let Some([kind, code]) = self.icmp {
            line.number("icmp_type", kind);
            line.number("icmp_code", code);
        }
        community_id(self.protocol, [self.source, self.destination], self.icmp.map(|it| it[0]))
            .inspect(|id| line.text("community_id", id));
        if self.of_firewall.is_some() {
            let mut decision = Object::default();
            self.write_action(&mut decision);
            decision.bytes("rule", self.rule.message.as_bytes());
            line.object("firewall", decision);
        } else if self.logged.is_none() {
            line.object("alert", self.rule_object());
        }
        write_detail(&mut line, &self.detail, self.logged);
        if let Some(application) = self.application {
            line.text("app_proto", application_name(application));
        }
        let is_to_server = self.direction == Direction::ToServer;
        line.text("direction", if is_to_server { "to_server" } else { "to_client" });
        line.text(self.logged.map_or("alert_id", |_| "event_id"), &format!("{:016x}", self.id));
        if let Some(host) = host {
            line.text("host", host);
        }
        if let Some(tenant) = tenant {
            line.text("tenant", tenant);
        }
        line.finish()
    }

    fn write_action(&self, object: &mut Object) {
        object.text("action", if self.is_blocked { "blocked" } else { "allowed" });
        if self.rule.action.drops() && !self.is_blocked {
            object.json("would_block", "true");
        }
    }

    fn rule_object(&self) -> Object {
        let rule = &*self.rule;
        let mut object = Object::default();
        self.write_action(&mut object);
        object.number("gid", rule.gid);
        object.number("signature_id", rule.sid);
        object.number("rev", rule.rev);
        object.text("signature", &rule.message);
        object.text("category", &rule.category);
        object.number("severity", rule.severity);
        if let Some(target) = rule.target {
            let ends = match target {
                Target::Source => [("source", self.destination), ("target", self.source)],
                Target::Destination => [("source", self.source), ("target", self.destination)],
            };
            for (key, end) in ends {
                let mut inner = Object::default();
                write_end(&mut inner, self.protocol, end, ["ip", "port"]);
                object.object(key, inner);
            }
        }
        object.object("metadata", metadata_object(&rule.metadata));
        object
    }
}

pub(super) fn write_end(
    object: &mut Object,
    protocol: u8,
    end: SocketAddr,
    [ip_key, port_key]: [&str; 2],
) {
    object.text(ip_key, &address(end.ip()));
    if matches!(protocol, 6 | 17 | 132) {
        object.number(port_key, end.port());
    }
}

/// Gives each key the list of its values, the last one first.
fn metadata_object(pairs: &[(String, String)]) -> Object {
    let mut lists = BTreeMap::<&str, Vec<String>>::new();
    for (key, value) in pairs.iter().rev() {
        lists.entry(key).or_default().push(quoted(value));
    }
    let mut object = Object::default();
    for (key, values) in lists {
        object.json(key, &format!("[{}]", values.join(",")));
    }
    object
}

fn write_detail(line: &mut Object, detail: &Detail, logged: Option<Application>) {
    let mut http = Object::default();
    http.bytes("hostname", detail.name_in(Application::Http));
    http.bytes("url", &detail.url);
    http.bytes("http_user_agent", &detail.user_agent);
    http.bytes("http_method", &detail.method);
    if let Some(status) = detail.status {
        http.number("status", status);
    }
    line.object("http", http);

    for application in [Application::Tls, Application::Quic] {
        let mut hello = Object::default();
        hello.bytes("sni", detail.name_in(application));
        if logged == Some(application) {
            let mut ja3 = Object::default();
            ja3.bytes("hash", &detail.ja3);
            hello.object("ja3", ja3);
            hello.bytes("ja4", &detail.ja4);
        }
        line.object(application_name(application), hello);
    }

    if detail.named_by == Some(Application::Dns) {
        let name = quoted(&text_of(&detail.name));
        let mut query = format!(r#""type":"query","rrname":{name}"#);
        query.extend(detail.question_type.map(|it| format!(r#","rrtype":"{}""#, record_name(it))));
        let members = if logged.is_some() { query } else { format!(r#""query":[{{{query}}}]"#) };
        line.json("dns", &format!(r#"{{"version":2,{members}}}"#));
    }
}

fn record_name(kind: u16) -> String {
    let name = match kind {
        1 => "A",
        2 => "NS",
        5 => "CNAME",
        6 => "SOA",
        12 => "PTR",
        15 => "MX",
        16 => "TXT",
        28 => "AAAA",
        33 => "SRV",
        65 => "HTTPS",
        255 => "ANY",
        _ => return kind.to_string(),
    };
    name.to_owned()
}

/// A JSON object that keeps the order of its keys.
#[derive(Default)]
pub(super) struct Object {
    members: Vec<String>,
}

impl Object {
    fn json(&mut self, key: &str, value: &str) {
        self.members.push(format!("{}:{value}", quoted(key)));
    }

    pub(super) fn number(&mut self, key: &str, value: impl Into<u64>) {
        self.json(key, &value.into().to_string());
    }

    pub(super) fn text(&mut self, key: &str, value: &str) {
        self.json(key, &quoted(value));
    }

    /// Leaves out an empty value.
    fn bytes(&mut self, key: &str, value: &[u8]) {
        if !value.is_empty() {
            self.text(key, &text_of(value));
        }
    }

    /// Leaves out an empty object.
    pub(super) fn object(&mut self, key: &str, value: Self) {
        if !value.members.is_empty() {
            self.json(key, &value.finish());
        }
    }

    pub(super) fn finish(self) -> String {
        format!("{{{}}}", self.members.join(","))
    }
}

/// Returns a JSON string. It escapes more than JSON demands, because terminals show the lines.
fn quoted(text: &str) -> String {
    let mut json = String::with_capacity(text.len() + 2);
    json.push('"');
    for letter in text.chars() {
        let moves_text = matches!(letter, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        match letter {
            '"' | '\\' => json.extend(['\\', letter]),
            _ if letter.is_control() || moves_text => {
                _ = write!(json, "\\u{:04x}", u32::from(letter));
            }
            _ => json.push(letter),
        }
    }
    json.push('"');
    json
}

/// Spells each byte that is not UTF-8 as `\xNN`.
fn text_of(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        for byte in chunk.invalid() {
            _ = write!(text, "\\x{byte:02x}");
        }
    }
    text
}

pub(super) fn timestamp(at: SystemTime) -> String {
    let since_epoch = at.duration_since(UNIX_EPOCH).unwrap_or_default().min(TIME_MAX);
    humantime::format_rfc3339_micros(UNIX_EPOCH + since_epoch).to_string().replace('Z', "+0000")
}

/// Suricata does not shorten addresses of IPv6.
fn address(ip: IpAddr) -> String {
    match ip {
        IpAddr::V4(ip) => ip.to_string(),
        IpAddr::V6(ip) => ip.segments().map(|segment| format!("{segment:04x}")).join(":"),
    }
}

pub(super) fn protocol_name(protocol: u8) -> String {
    let name = match protocol {
        1 => "ICMP",
        2 => "IGMP",
        6 => "TCP",
        17 => "UDP",
        41 => "IPv6",
        47 => "GRE",
        50 => "ESP",
        51 => "AH",
        58 => "IPv6-ICMP",
        103 => "PIM",
        112 => "VRRP",
        132 => "SCTP",
        _ => return format!("{protocol:03}"),
    };
    name.to_owned()
}

const fn application_name(application: Application) -> &'static str {
    match application {
        Application::Http => "http",
        Application::Http2 => "http2",
        Application::Tls => "tls",
        Application::Quic => "quic",
        Application::Dns => "dns",
        Application::Ssh => "ssh",
        Application::Smtp => "smtp",
        Application::Ftp => "ftp",
        Application::Imap => "imap",
        Application::Pop3 => "pop3",
        Application::Smb => "smb",
        Application::Dcerpc => "dcerpc",
        Application::Rdp => "rdp",
        Application::Sip => "sip",
        Application::Dhcp => "dhcp",
        Application::Ntp => "ntp",
        Application::Snmp => "snmp",
        Application::Tftp => "tftp",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::alert::{RuleInfo, URL_BYTES_MAX};
    use crate::input::{Header, Packet};
    use proptest::prelude::*;
    use serde_json::{Value, json};
    use std::sync::Arc;

    fn alert(rule: RuleInfo, protocol: u8, ends: [&str; 2]) -> Alert {
        let [source, destination] = ends.map(|end| end.parse().unwrap());
        let header = Header { protocol, icmp: [128, 1, 0, 0, 0, 0, 0, 0], ..Header::default() };
        let packet = Packet::new(source, destination, header, Direction::ToServer, &[]);
        Alert::new(0xab, u64::MAX, Arc::new(rule), &packet)
    }

    fn plain_alert() -> Alert {
        alert(RuleInfo::default(), 6, ["10.0.0.1:1024", "192.0.2.1:80"])
    }

    fn parsed(alert: &Alert) -> Value {
        serde_json::from_str(&alert.to_eve(UNIX_EPOCH, None)).unwrap()
    }

    #[test]
    fn a_line_has_the_keys_of_suricata_in_their_order() {
        let pairs = [("tag", "a"), ("created_at", "2020_01_02"), ("tag", "b")];
        let rule = RuleInfo {
            sid: 7,
            rev: 2,
            message: "A \"test\"".to_owned(),
            category: "Misc activity".to_owned(),
            metadata: pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).to_vec(),
            target: Some(Target::Source),
            ..RuleInfo::default()
        };
        let mut alert = Alert { rule: Arc::new(rule), is_blocked: true, ..plain_alert() };
        alert.application = Some(Application::Http);
        alert.detail.set_http_hostname(b"example.com");
        alert.detail.set_http_url(b"/a");
        alert.detail.set_http_method(b"GET");
        alert.detail.set_http_user_agent(b"curl");
        alert.detail.set_http_status(b"200");
        let at = UNIX_EPOCH + Duration::from_micros(1_700_000_000_000_042);
        let expected = concat!(
            r#"{"timestamp":"2023-11-14T22:13:20.000042+0000","flow_id":281474976710655,"#,
            r#""event_type":"alert","src_ip":"10.0.0.1","src_port":1024,"dest_ip":"192.0.2.1","#,
            r#""dest_port":80,"proto":"TCP","#,
            r#""community_id":"1:AxCLLoxm82xXfYuJpB6bPssQ7Fk=","#,
            r#""alert":{"action":"blocked","gid":1,"#,
            r#""signature_id":7,"rev":2,"signature":"A \"test\"","category":"Misc activity","#,
            r#""severity":3,"source":{"ip":"192.0.2.1","port":80},"#,
            r#""target":{"ip":"10.0.0.1","port":1024},"#,
            r#""metadata":{"created_at":["2020_01_02"],"tag":["b","a"]}},"#,
            r#""http":{"hostname":"example.com","url":"/a","http_user_agent":"curl","#,
            r#""http_method":"GET","status":200},"app_proto":"http","direction":"to_server","#,
            r#""alert_id":"00000000000000ab","host":"node-1"}"#,
        );
        assert_eq!(alert.to_eve(at, Some("node-1")), expected);
    }

    #[test]
    fn icmp_has_type_and_code_and_ipv6_is_written_in_full() {
        let line = parsed(&alert(RuleInfo::default(), 58, ["[2001:db8::1]:0", "[::1]:0"]));
        assert_eq!(line["src_ip"], "2001:0db8:0000:0000:0000:0000:0000:0001");
        assert_eq!(line["proto"], "IPv6-ICMP");
        assert_eq!([&line["icmp_type"], &line["icmp_code"]], [128, 1]);
    }

    #[test]
    fn a_name_appears_only_in_the_object_of_its_protocol() {
        let mut alert = plain_alert();
        alert.detail.set_dns_rrname(b"a.example");
        let line = parsed(&alert);
        assert_eq!(line["dns"]["query"], json!([{"type": "query", "rrname": "a.example"}]));
        assert!(line["http"].is_null() && line["tls"].is_null());
        alert.detail.set_tls_sni(b"b\xff.example");
        let line = parsed(&alert);
        assert_eq!(line["tls"], json!({"sni": "b\\xff.example"}));
        assert!(line["dns"].is_null());
    }

    #[test]
    fn a_time_outside_the_calendar_is_moved_into_it() {
        let long = Duration::from_secs(1 << 40);
        assert_eq!(timestamp(UNIX_EPOCH - long), "1970-01-01T00:00:00.000000+0000");
        assert_eq!(timestamp(UNIX_EPOCH + long), "9999-12-31T23:59:59.000000+0000");
    }

    proptest! {
        #[test]
        fn any_bytes_stay_text(url in prop::collection::vec(any::<u8>(), 1..400)) {
            let mut alert = plain_alert();
            alert.detail.set_http_url(&url);
            prop_assert!(!alert.to_eve(UNIX_EPOCH, None).contains(char::is_control));
            let kept = text_of(&url[..url.len().min(URL_BYTES_MAX)]);
            prop_assert_eq!(&parsed(&alert)["http"], &json!({"url": kept}));
        }
    }
}
