//! Collects the options of one rule, checks that they fit together, and builds the rule.

use super::problem::{Parsed, Placed, Problem, quoted};
use super::rule::{
    Field, FieldTest, FlowbitChange, FlowbitTest, Gate, Interval, Rule, Scope, Section, Step,
    application_bit, traits,
};
use super::steps::Steps;
use super::{Shared, fields, header, keywords};
use crate::alert::RuleInfo;
use crate::buffer::{Application, Buffer};
use std::sync::Arc;

/// Most options of a rule. It also bounds the depth of the matcher's recursion.
const OPTIONS_MAX: usize = 256;

pub(super) struct Draft<'a> {
    pub(super) info: RuleInfo,
    pub(super) priority: Option<u8>,
    pub(super) gate: Gate,
    /// The scope that the rule asks for.
    pub(super) scope: Option<Scope>,
    pub(super) is_silent: bool,
    pub(super) fields: Vec<FieldTest>,
    pub(super) flowbit_tests: Vec<FlowbitTest>,
    pub(super) flowbit_changes: Vec<FlowbitChange>,
    steps: Steps<'a>,
}

/// Reads the text of one rule.
pub(super) fn parse(rule: &str, shared: &mut Shared<'_>) -> Result<Rule, Placed> {
    let mut draft = Draft::new();
    let rest = header::parse(rule, &mut draft, &mut shared.sets)?;
    let Some(options) = rest.strip_prefix('(') else {
        return Err(Problem::expected("`(`", rest).at(rest, rule));
    };
    let Some(options) = options.strip_suffix(')') else {
        return Err(Problem::syntax("expected `)` at the end").at(&rest[rest.len()..], rule));
    };
    for (index, option) in split_options(options).enumerate() {
        let applied = match index {
            OPTIONS_MAX => Err(Problem::unsupported(format!("a rule of over {index} options"))),
            _ => draft.apply(option, shared),
        };
        applied.map_err(|problem| problem.at(option, rule))?;
    }
    draft.finish().map_err(|problem| problem.at(rest, rule))
}

/// Finds the number of a rule that may be wrong elsewhere.
pub(super) fn sid_of(rule: &str) -> Option<u32> {
    let options = rule.split_once('(')?.1.trim_end_matches(')');
    let mut pairs = split_options(options).filter_map(|option| option.split_once(':'));
    pairs.find(|(keyword, _)| keyword.trim() == "sid")?.1.trim().parse().ok()
}

/// Cuts at each semicolon without a backslash. As in Suricata, quotes do not protect one.
fn split_options(options: &str) -> impl Iterator<Item = &str> {
    let mut start = 0;
    let ends = memchr::memchr_iter(b';', options.as_bytes());
    let ends = ends.filter(|&end| !options[..end].ends_with('\\')).chain([options.len()]);
    ends.map(move |end| options[core::mem::replace(&mut start, end + 1)..end].trim())
        .filter(|option| !option.is_empty())
}

impl<'a> Draft<'a> {
    fn new() -> Self {
        Self {
            info: RuleInfo::default(),
            priority: None,
            gate: Gate {
                traits: u8::MAX,
                is_symmetric: false,
                applications: u32::MAX,
                source: Default::default(),
                destination: Default::default(),
            },
            scope: None,
            is_silent: false,
            fields: Vec::new(),
            flowbit_tests: Vec::new(),
            flowbit_changes: Vec::new(),
            steps: Steps::default(),
        }
    }

    /// Leaves only the `allowed` traits of a group.
    pub(super) fn allow(&mut self, group: u8, allowed: u8) {
        self.gate.traits &= !group | allowed;
    }

    pub(super) fn test(&mut self, field: Field, interval: Interval) {
        self.fields.push(FieldTest { field, mask: u32::MAX, interval });
    }

    fn apply(&mut self, option: &'a str, shared: &mut Shared<'_>) -> Parsed<()> {
        let (keyword, value) = option.split_once(':').unwrap_or((option, ""));
        let keyword = keyword.trim_end().to_ascii_lowercase();
        let value = value.trim_start();
        let is_known = keywords::apply(self, &keyword, value)?
            || self.steps.apply(&keyword, value, &mut shared.expressions)?
            || fields::apply(self, &keyword, value)?;
        let is_name = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        match is_known {
            true => Ok(()),
            false if !keyword.is_empty() && keyword.bytes().all(is_name) => {
                Err(Problem::unsupported(format!("the keyword {}", quoted(&keyword))))
            }
            false => Err(Problem::expected("a keyword", option)),
        }
    }

    fn finish(mut self) -> Parsed<Rule> {
        if self.info.sid == 0 {
            return Err(Problem::syntax("the rule needs a sid above 0"));
        }
        let mut sections = core::mem::take(&mut self.steps).finish()?;
        for section in &mut sections {
            self.require(section)?;
        }
        if self.gate.needs_application() {
            self.allow(traits::TRANSPORTS, traits::TCP | traits::UDP);
        }
        let groups = [traits::TRANSPORTS, traits::DIRECTIONS, traits::STATES];
        if self.gate.applications == 0 || groups.iter().any(|group| self.gate.traits & group == 0) {
            return Err(Problem::syntax("the options contradict in protocol, direction or state"));
        }
        let scope = self.scope_of(&sections);
        self.info.severity = self.priority.unwrap_or(self.info.severity);
        self.info.metadata.shrink_to_fit();
        self.info.references.shrink_to_fit();
        Ok(Rule {
            info: Arc::new(self.info),
            gate: self.gate,
            scope,
            is_silent: self.is_silent,
            fields: self.fields.into(),
            flowbit_tests: self.flowbit_tests.into(),
            flowbit_changes: self.flowbit_changes.into(),
            sections: sections.into(),
        })
    }

    /// Narrows the rule to the protocol and the direction that have the section's buffer.
    fn require(&mut self, section: &mut Section) -> Parsed<()> {
        let Some(buffer) = section.buffer else { return Ok(()) };
        self.allow(traits::DIRECTIONS, directions_of(buffer));
        let application = application_bit(Some(match buffer {
            Buffer::DnsQuery => Application::Dns,
            Buffer::TlsSni => Application::Tls,
            _ => Application::Http,
        }));
        if self.gate.applications & application == 0 {
            return Err(Problem::unsupported("this buffer in the rule's protocol"));
        }
        self.gate.applications = application;
        if buffer == Buffer::HttpResponseBody {
            section.buffer = Some(Buffer::FileData);
        }
        Ok(())
    }

    fn scope_of(&self, sections: &[Section]) -> Scope {
        let is_of_flow =
            |test: &FieldTest| matches!(test.field, Field::IpVersion | Field::Protocol);
        let tests_packet = !self.fields.iter().all(is_of_flow);
        if sections.iter().any(Section::is_body) {
            Scope::Body
        } else if sections.iter().any(|section| section.buffer.is_some()) {
            Scope::Head
        } else if let [payload] = sections {
            let is_search = payload.steps.iter().any(Step::is_search);
            let usual =
                if is_search && !tests_packet { Scope::PacketOrStream } else { Scope::Packet };
            self.scope.unwrap_or(usual)
        } else {
            let flow = traits::DIRECTIONS | traits::STATES;
            let tests_flow = self.gate.traits & flow != flow && !self.gate.needs_application();
            let is_steady = !tests_packet && !tests_flow && self.flowbit_tests.is_empty();
            if is_steady && self.scope.is_none() { Scope::Flow } else { Scope::Packet }
        }
    }
}

fn directions_of(buffer: Buffer) -> u8 {
    use Buffer::*;
    match buffer {
        DnsQuery | TlsSni | HttpMethod | HttpUri | HttpUriRaw | HttpRequestLine
        | HttpRequestHeader | HttpHost | HttpHostRaw | HttpUserAgent | HttpReferer | HttpAccept
        | HttpAcceptEnc | HttpAcceptLang | HttpRequestBody => traits::TO_SERVER,
        HttpResponseLine | HttpStatCode | HttpStatMsg | HttpResponseHeader | HttpLocation
        | HttpServer | HttpResponseBody => traits::TO_CLIENT,
        HttpProtocol | HttpStart | HttpHeader | HttpHeaderRaw | HttpHeaderNames | HttpCookie
        | HttpConnection | HttpContentType | HttpContentLen | FileData => traits::DIRECTIONS,
    }
}
