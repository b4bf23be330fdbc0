//! Writes the options of a rule in Suricata's syntax.

use super::dice::Dice;
use core::fmt::{Display, Write};

const CLASSTYPES: &[&str] = &[
    "trojan-activity",
    "attempted-admin",
    "attempted-user",
    "bad-unknown",
    "misc-activity",
    "policy-violation",
    "web-application-attack",
];

/// The text between the parentheses of a rule.
#[derive(Default)]
pub(super) struct Options {
    text: String,
}

impl Options {
    pub(super) fn add(&mut self, option: impl Display) {
        _ = write!(self.text, "{option}; ");
    }

    pub(super) fn content(&mut self, bytes: &[u8]) {
        self.add(format_args!("content:\"{}\"", escaped(bytes)));
    }

    /// Adds an expression that matches the start of `text` right behind the last content.
    pub(super) fn pcre_for(&mut self, text: &[u8]) {
        let class = |byte: &u8| match byte {
            b'0'..=b'9' => "\\d",
            _ if byte.is_ascii_alphabetic() => "[a-z]",
            _ if byte.is_ascii_graphic() => "[^a-z0-9\\s]",
            _ => "[^\\x21-\\x7e]",
        };
        let mut expression = String::new();
        for run in text.chunk_by(|left, right| class(left) == class(right)).take(4) {
            let least = run.len().div_ceil(2);
            let most = run.len() + 4;
            _ = write!(expression, "{}{{{least},{most}}}", class(&run[0]));
        }
        self.add(format_args!("pcre:\"/^{expression}/Ri\""));
    }

    /// Adds the options that only describe the rule, and returns the whole text.
    pub(super) fn finish(mut self, sid: usize, dice: &mut Dice) -> String {
        if dice.percent(60) {
            self.add(format_args!("reference:url,example.com/reports/{}", dice.word(8..=30)));
        }
        if dice.percent(15) {
            self.add("target:dest_ip");
        }
        self.add(format_args!("classtype:{}", dice.pick(CLASSTYPES)));
        self.add(format_args!("sid:{sid}; rev:{}", dice.within(1..=9)));
        let day = format!("20{}_0{}_15", dice.within(10..=25), dice.within(1..=9));
        let severity = dice.pick(&["Informational", "Minor", "Major", "Critical"]);
        self.add(format_args!(
            "metadata:attack_target Client_Endpoint, created_at {day}, deployment Perimeter, \
             signature_severity {severity}, updated_at {day}"
        ));
        self.text.trim_end().to_owned()
    }
}

/// Spells binary bytes and those of the syntax in hexadecimal digits between bars.
fn escaped(bytes: &[u8]) -> String {
    let is_plain = |byte: &u8| matches!(byte, b' '..=b'~') && !b"\";:\\|".contains(byte);
    let spell = |run: &[u8]| {
        if is_plain(&run[0]) {
            return String::from_utf8_lossy(run).into_owned();
        }
        let digits: Vec<_> = run.iter().map(|byte| format!("{byte:02x}")).collect();
        format!("|{}|", digits.join(" "))
    };
    bytes.chunk_by(|left, right| is_plain(left) == is_plain(right)).map(spell).collect()
}
