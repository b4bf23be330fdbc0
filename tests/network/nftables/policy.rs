//! Generates rules, and writes them for Nearstate and for nftables.

use nearstate_store::fnv::fnv;

pub(super) const RULES: usize = 60;
const TYPES: [&str; 3] = ["echo-reply", "destination-unreachable", "time-exceeded"];

/// The words of nftables for an IP version.
struct Family {
    name: &'static str,
    header: &'static str,
    icmp: &'static str,
    /// A character that only its addresses have.
    mark: char,
}

const FAMILIES: [Family; 2] = [
    Family { name: "ipv4", header: "ip", icmp: "icmp", mark: '.' },
    Family { name: "ipv6", header: "ip6", icmp: "icmpv6", mark: ':' },
];

pub(super) struct Dice(pub(super) u64);

impl Dice {
    pub(super) fn below(&mut self, bound: usize) -> usize {
        self.0 = fnv(self.0.to_le_bytes());
        (self.0 >> 24) as usize % bound
    }

    pub(super) fn pick(&mut self, words: &[&'static str]) -> &'static str {
        words[self.below(words.len())]
    }

    fn addresses(&mut self) -> String {
        let is_v6 = self.below(2) == 0;
        let first = self.below(64);
        if self.below(3) == 0 {
            return [first, first + 1 + self.below(9)].map(|it| address(is_v6, it)).join("-");
        }
        let free = self.below(5);
        format!("{}/{}", address(is_v6, first >> free << free), if is_v6 { 128 } else { 32 } - free)
    }

    pub(super) fn ports(&mut self) -> String {
        let first = 1 + self.below(32);
        format!("{first}-{}", first + 1 + self.below(6))
    }
}

pub(super) fn address(is_v6: bool, host: usize) -> String {
    if is_v6 { format!("2001:db8::1:{host:x}") } else { format!("192.0.2.{host}") }
}

/// One rule, for Nearstate and for each IP version of nftables.
struct Rule {
    own: String,
    theirs: [String; 2],
}

/// The same rules in both languages.
#[derive(Default)]
pub(super) struct Policy {
    rules: Vec<String>,
    sets: String,
    objects: String,
    for_new_flows: String,
    for_answers: String,
}

impl Policy {
    pub(super) fn generate(dice: &mut Dice) -> Self {
        let mut policy = Self::default();
        (0..RULES).for_each(|number| policy.add_rule(number, dice));
        policy
    }

    fn add_rule(&mut self, number: usize, dice: &mut Dice) {
        let action = dice.pick(&["allow", "allow", "deny", "reject"]);
        let side = dice.below(2);
        let protocols = dice.pick(&["any", "tcp", "udp", "tcp,udp", "not tcp", "icmp", "icmp"]);
        let kind = (protocols == "icmp" && dice.below(3) > 0).then(|| dice.pick(&TYPES));
        let theirs = FAMILIES.map(|Family { name, icmp, .. }| {
            let protocols = match protocols {
                "any" => String::new(),
                "icmp" => format!("{icmp} type {}", kind.unwrap_or("echo-request")),
                "not tcp" => "meta l4proto != tcp".to_owned(),
                list => format!("meta l4proto {{ {list} }}"),
            };
            format!("meta mark {} meta nfproto {name} {protocols}", side + 1)
        });
        let mut rule =
            Rule { own: format!("{action} {} {protocols}", ["out", "in"][side]), theirs };
        rule.own.extend(kind.map(|kind| format!(" type {kind}")));
        for (word, address, port) in [("from", "saddr", "sport"), ("to", "daddr", "dport")] {
            self.add_list(&mut rule, word, address, dice);
            if ["tcp", "udp", "tcp,udp"].contains(&protocols) && dice.below(3) == 0 {
                self.add_list(&mut rule, "port", port, dice);
            }
        }
        self.rules.push(format!("{} name r{number}", rule.own));
        self.objects += &format!("counter r{number} {{}}\n");
        let verdict = action.replace("allow", "accept").replace("deny", "drop");
        let chain = if kind.is_some() { &mut self.for_answers } else { &mut self.for_new_flows };
        chain.extend(rule.theirs.map(|it| format!("{it} counter name r{number} {verdict}\n")));
    }

    fn add_list(&mut self, rule: &mut Rule, word: &str, field: &str, dice: &mut Dice) {
        let name = format!("{field}{}", self.rules.len());
        let is_ports = word == "port";
        let element = if is_ports { Dice::ports } else { Dice::addresses };
        let elements: Vec<String> = (0..=dice.below(8)).map(|_| element(dice)).collect();
        let [not, unequal] = if dice.below(4) == 0 { ["not", "!="] } else { [""; 2] };
        self.sets += &format!("[[chain.set]]\nname = '{name}'\nelements = {elements:?}\n");
        let list = if dice.below(2) == 0 { format!("@{name}") } else { elements.join(", ") };
        rule.own += &format!(" {word} {not} {list}");
        for (family, text) in FAMILIES.iter().zip(&mut rule.theirs) {
            let own = elements.iter().filter(|it| is_ports || it.contains(family.mark));
            let own = own.cloned().collect::<Vec<_>>().join(", ");
            let own = if own.is_empty() { own } else { format!("elements = {{ {own} }};") };
            let header = if is_ports { "th" } else { family.header };
            let kind = if is_ports { "inet_service" } else { &format!("{}_addr", family.name) };
            let set = format!("{name}{}", family.name);
            self.objects +=
                &format!("set {set} {{ type {kind}; flags interval; auto-merge; {own} }}\n");
            *text += &format!(" {header} {field} {unequal} @{set}");
        }
    }

    pub(super) fn for_nearstate(&self) -> String {
        format!(
            "[chain]\nfunctions = ['firewall']\nfirewall.rules = {:#?}\n{}",
            self.rules, self.sets
        )
    }

    /// Packets from inside have the mark 1, those from outside 2, and the kernel's own answers 0.
    pub(super) fn for_nftables(&self) -> String {
        let Self { objects, for_new_flows, for_answers, .. } = self;
        format!(
            "flush ruleset
            table inet judge {{
                {objects}
                chain back {{ type filter hook prerouting priority -400; drop; }}
                chain sent {{
                    type filter hook output priority 0; policy drop;
                    meta mark 0 drop
                    ct state invalid drop
                    {for_answers}
                    ct status confirmed accept
                    tcp flags & (syn | ack) != syn drop
                    {for_new_flows}
                    meta mark 1 accept
                }}
            }}\n"
        )
    }
}
