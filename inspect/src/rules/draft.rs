//! Collects the options of one rule, checks that they fit together, and builds the rule.

use super::conditions::{Condition, Effect, Fact};
use super::datasets::Lookup;
use super::problem::{Parsed, Placed, Problem, quoted};
use super::rule::{
    Field, FieldTest, FlowbitChange, FlowbitTest, Gate, Interval, Rule, Scope, Section, Step,
    UNKNOWN_CLIENT, application_bit, traits,
};
use super::steps::Steps;
use super::{Shared, fields, header, keywords};
use crate::alert::{Action, RuleInfo, ThresholdKind};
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
    pub(super) is_stateless: bool,
    pub(super) negates_addresses: bool,
    /// Whether it has `app-layer-protocol`.
    pub(super) tests_detection: bool,
    conditions: Vec<Condition>,
    pub(super) effects: Vec<Effect>,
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
            is_stateless: false,
            negates_addresses: false,
            tests_detection: false,
            conditions: Vec::new(),
            effects: Vec::new(),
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

    pub(super) fn demand(&mut self, fact: Fact, is_negated: bool) {
        self.conditions.push(Condition { fact, is_negated });
    }

    fn look_up(&mut self, Lookup { set, is_negated, is_of_addresses }: Lookup) -> Parsed<()> {
        if !is_of_addresses {
            return self.steps.push_member(set, is_negated);
        }
        let end = self.steps.use_address()?;
        self.demand(Fact::Address(end, set), is_negated);
        Ok(())
    }

    fn apply(&mut self, option: &'a str, shared: &mut Shared<'_>) -> Parsed<()> {
        let (keyword, value) = option.split_once(':').unwrap_or((option, ""));
        let keyword = keyword.trim_end().to_ascii_lowercase();
        let value = value.trim_start();
        if keyword == "dataset" {
            return self.look_up(shared.datasets.lookup(value)?);
        }
        let is_known = keywords::apply(self, &keyword, value, &shared.classes)?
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
        if !self.info.action.drops() && self.effects.iter().any(|it| matches!(it, Effect::Bypass)) {
            self.gate.applications &= !UNKNOWN_CLIENT;
        }
        if self.info.action == Action::Pass {
            self.gate.applications &= !UNKNOWN_CLIENT;
            if self.info.threshold.is_some_and(|it| it.kind != ThresholdKind::Limit) {
                return Err(Problem::unsupported("`pass` only after a count of matches"));
            }
        }
        // Only a rule that matches otherwise may cost a read of the store.
        self.conditions.sort_by_key(|it| matches!(it.fact, Fact::Xbit(_)));
        let groups = [traits::TRANSPORTS, traits::DIRECTIONS, traits::STATES];
        if self.gate.applications == 0 || groups.iter().any(|group| self.gate.traits & group == 0) {
            return Err(Problem::syntax("the options contradict in protocol, direction or state"));
        }
        let scope = self.scope_of(&sections);
        self.info.severity = self.priority.unwrap_or(self.info.severity);
        self.info.metadata.shrink_to_fit();
        self.info.references.shrink_to_fit();
        let is_of_ends = !self.gate.needs_application() && !self.negates_addresses;
        Ok(Rule {
            is_tried_once: scope == Scope::Flow && (is_of_ends || self.tests_detection),
            conditions: self.conditions.into(),
            effects: self.effects.into(),
            suppressions: Vec::new(),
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
        let bits = applications_of(buffer).iter().map(|it| application_bit(Some(*it)));
        self.gate.applications &= bits.sum::<u32>();
        if self.gate.applications == 0 {
            return Err(Problem::unsupported("this buffer in the rule's protocol"));
        }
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
        } else if !tests_packet && self.is_of_whole_flow() {
            Scope::Flow
        } else {
            Scope::Packet
        }
    }

    /// Whether Suricata gives the action of a rule without contents to the whole flow.
    fn is_of_whole_flow(&self) -> bool {
        let has_all = |group| self.gate.traits & group == group;
        let only_sets_bits = self.effects.iter().all(|it| matches!(it, Effect::Xbit { .. }))
            && self.flowbit_changes.iter().all(|it| matches!(it, FlowbitChange::Set(_)));
        // Suricata tries a rule for an application on each packet, which counts must see.
        let counts = !only_sets_bits && self.info.action == Action::Alert && !self.tests_detection;
        let has_application = self.gate.needs_application();
        let is_steady = |it: &Condition| {
            matches!(it.fact, Fact::Xbit(_)) && (!has_application || self.tests_detection)
        };
        self.scope.is_none()
            && has_all(traits::STATES)
            && !self.is_stateless
            && self.flowbit_tests.is_empty()
            && self.conditions.iter().all(is_steady)
            && if has_application { !counts } else { has_all(traits::DIRECTIONS) && only_sets_bits }
    }
}

fn applications_of(buffer: Buffer) -> &'static [Application] {
    use Application::{Dns, Http, Http2, Quic, Tls};
    use Buffer::*;
    match buffer {
        DnsQuery => &[Dns],
        TlsSni | TlsState | TlsVersion | Ja3sHash | Ja3sString => &[Tls],
        QuicSni | QuicVersion => &[Quic],
        Ja3Hash | Ja3String | Ja4Hash => &[Tls, Quic],
        _ => &[Http, Http2],
    }
}

fn directions_of(buffer: Buffer) -> u8 {
    use Buffer::*;
    match buffer {
        DnsQuery | TlsSni | HttpMethod | HttpUri | HttpUriRaw | HttpRequestLine
        | HttpRequestHeader | HttpHost | HttpHostRaw | HttpUserAgent | HttpReferer | HttpAccept
        | HttpAcceptEnc | HttpAcceptLang | HttpRequestBody => traits::TO_SERVER,
        QuicSni | QuicVersion | Ja3Hash | Ja3String | Ja4Hash => traits::TO_SERVER,
        Ja3sHash | Ja3sString => traits::TO_CLIENT,
        TlsState | TlsVersion => traits::DIRECTIONS,
        HttpResponseLine | HttpStatCode | HttpStatMsg | HttpResponseHeader | HttpLocation
        | HttpServer | HttpResponseBody => traits::TO_CLIENT,
        HttpProtocol | HttpStart | HttpHeader | HttpHeaderRaw | HttpHeaderNames | HttpCookie
        | HttpConnection | HttpContentType | HttpContentLen | FileData => traits::DIRECTIONS,
    }
}
