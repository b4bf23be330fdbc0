//! The small parts of pages: notices, badges, bars, graphs, tables, numbers and times. Pure.
//!
//! Sizes are attributes of SVG elements, because the server's policy forbids inline styles.

use super::trend::Trend;
use crate::problem::Problem;
use maud::{Markup, Render, html};
use nearstate_control::NEARLY_FULL_PERCENT;
use nearstate_text::{grouped, span};
use std::time::{Duration, UNIX_EPOCH};

/// What stands for a figure that is unknown.
pub(super) const NO_FIGURE: &str = "–";

/// The meaning of a colour. It renders as its class.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tone {
    Good,
    Warn,
    Bad,
    Info,
    Plain,
}

impl Render for Tone {
    fn render_to(&self, html: &mut String) {
        html.push_str(match self {
            Self::Good => "good",
            Self::Warn => "warn",
            Self::Bad => "bad",
            Self::Info => "info",
            Self::Plain => "plain",
        });
    }
}

impl Tone {
    /// A sign that tells the tones apart without their colours.
    pub(super) fn icon(self) -> Markup {
        icon(match self {
            Self::Good => "M4 13l5 5L20 7",
            Self::Warn => "M12 3 22 20H2zM12 10v4M12 17v.1",
            Self::Bad => "M8 3h8l5 5v8l-5 5H8l-5-5V8zM9 9l6 6M15 9l-6 6",
            Self::Info | Self::Plain => "M3 12a9 9 0 1 0 18 0 9 9 0 1 0-18 0M12 11v5M12 8v.1",
        })
    }
}

pub(super) fn icon(path: &str) -> Markup {
    html! { svg.icon viewBox="0 0 24 24" aria-hidden="true" { path d=(path) {} } }
}

/// Text in which commands are between backticks.
pub(super) fn prose(text: &str) -> Markup {
    let is_paired = text.matches('`').count().is_multiple_of(2);
    let parts = text.splitn(if is_paired { usize::MAX } else { 1 }, '`');
    html! {
        @for (at, part) in parts.enumerate() {
            @if at % 2 == 1 { code { (part) } } @else { (part) }
        }
    }
}

pub(super) fn notice(tone: Tone, text: &str) -> Markup {
    html! { .notice.(tone) { (tone.icon()) p { (prose(text)) } } }
}

pub(super) fn problem(problem: &Problem) -> Markup {
    html! {
        .notice.bad role="alert" {
            (Tone::Bad.icon())
            p { b { (problem.title()) ": " } (prose(problem.detail())) }
        }
    }
}

/// Names the nodes or shards that are missing in a list. Its place stays if none is missing.
pub(super) fn missing<T: ToString>(no_answer: &[T], without_data: &[T]) -> Markup {
    let names: Vec<String> = no_answer.iter().chain(without_data).map(T::to_string).collect();
    let words = format!("This lacks {}: no answer, or an earlier release.", names.join(", "));
    html! { div { @if !names.is_empty() { (notice(Tone::Warn, &words)) } } }
}

pub(super) fn badge(tone: Tone, text: &str) -> Markup {
    html! { span.badge.(tone) { (text) } }
}

/// A list of sentences.
pub(super) fn points(lines: &[String]) -> Markup {
    html! { @if !lines.is_empty() { ul.points { @for line in lines { li { (prose(line)) } } } } }
}

/// Lines in a fixed font. Some have a colour.
pub(super) fn listing<'a>(
    lines: impl IntoIterator<Item = &'a str>,
    tone_of: fn(&str) -> Option<Tone>,
) -> Markup {
    html! {
        pre tabindex="0" { @for line in lines { span class=[tone_of(line)] { (line) "\n" } } }
    }
}

/// Figures, each below its name.
pub(super) fn facts(facts: &[(&str, String)]) -> Markup {
    html! { dl.facts { @for (name, value) in facts { div { dt { (name) } dd { (value) } } } } }
}

/// A table that scrolls sideways on a narrow screen. A heading that ends with `#` has numbers.
pub(super) fn table(label: &str, headings: &[&str], rows: &Markup) -> Markup {
    html! {
        .scroll role="region" aria-label=(label) tabindex="0" {
            table {
                thead { tr {
                    @for heading in headings {
                        th.number[heading.ends_with('#')] { (heading.trim_end_matches('#')) }
                    }
                } }
                tbody { (rows) }
            }
        }
    }
}

/// A bar that is filled to a share from 0 to 1, with a figure beside it.
pub(super) fn gauge(share: f64, figure: &str) -> Markup {
    let width = if share > 0.0 { (share * 100.0).clamp(1.0, 100.0) } else { 0.0 };
    html! {
        .gauge {
            svg.bar aria-hidden="true" { rect width=(format!("{width:.1}%")) height="100%" {} }
            span { (figure) }
        }
    }
}

/// A gauge for the use of something that can run out.
pub(super) fn fill(used: u64, room: u64) -> Markup {
    let share = used as f64 / room.max(1) as f64;
    let tone = match used * 100 / room.max(1) {
        100.. => Tone::Bad,
        ..=NEARLY_FULL_PERCENT => Tone::Info,
        _ => Tone::Warn,
    };
    html! { .(tone) { (gauge(share, &percent(share))) } }
}

/// The line of a trend, from zero up to a little above its largest value.
pub(super) fn sparkline(trend: &Trend) -> Markup {
    let points = trend.points();
    let top = points.iter().map(|point| point.value).fold(f64::MIN_POSITIVE, f64::max) * 1.15;
    let line = points.front().zip(points.back()).map(|(first, last)| {
        let height = |value: f64| 30.0 - value / top * 30.0;
        let width_ms = (last.at_ms - first.at_ms).max(1) as f64;
        let inner = points.iter().map(|point| {
            let x = (point.at_ms - first.at_ms) as f64 / width_ms * 100.0;
            format!("{x:.1},{:.1} ", height(point.value))
        });
        format!("{}100,{:.1}", inner.collect::<String>(), height(last.value))
    });
    html! {
        svg.spark viewBox="0 0 100 30" preserveAspectRatio="none" aria-hidden="true" {
            @if let Some(line) = line {
                polygon points={ "0,30 " (line) " 100,30" } {}
                polyline points=(line) {}
            }
        }
    }
}

/// Links to the forms of one page. Each is a name, an address, and whether it is the shown one.
pub(super) fn tabs<'a>(tabs: impl IntoIterator<Item = (&'a str, String, bool)>) -> Markup {
    html! {
        nav.tabs aria-label="Views" {
            @for (name, address, is_shown) in tabs {
                a href=(address) aria-current=[is_shown.then_some("page")] { (name) }
            }
        }
    }
}

/// A field for one line. The example stands in it while it is empty.
pub(super) fn text_field(label: &dyn Render, name: &str, value: &str, example: &str) -> Markup {
    let example = (!example.is_empty()).then(|| format!("e.g. {example}"));
    html! {
        label.field.grow {
            span { (label.render()) }
            input.mono name=(name) value=(value) placeholder=[example] autocapitalize="off"
                spellcheck="false";
        }
    }
}

/// The command that does the same as a page or a form.
pub(super) fn command(line: &str) -> Markup {
    html! { p.quiet.small { "In a terminal: " code { (line) } } }
}

/// An address with those fields that have a value.
pub(super) fn address(path: &str, fields: &[(&str, &str)]) -> String {
    let fields: Vec<_> = fields.iter().filter(|(_, value)| !value.is_empty()).collect();
    let query = serde_urlencoded::to_string(fields).expect("pairs of text can be encoded");
    if query.is_empty() { path.to_owned() } else { format!("{path}?{query}") }
}

pub(super) fn percent(share: f64) -> String {
    format!("{:.1} %", share * 100.0)
}

/// A rate or a count, with at most six digits.
pub(super) fn amount(value: f64) -> String {
    match value {
        ..0.05 => "0".to_owned(),
        ..9.95 if value.fract() != 0.0 => format!("{value:.1}"),
        ..999_999.5 => grouped(value.round() as u64),
        ..1e9 => format!("{:.2} M", value / 1e6),
        _ => format!("{:.2} G", value / 1e9),
    }
}

pub(super) fn bytes(count: u64) -> String {
    let units = [(1e12, "TB"), (1e9, "GB"), (1e6, "MB"), (1e3, "kB")];
    match units.into_iter().find(|(size, _)| count as f64 >= *size) {
        Some((size, unit)) => format!("{:.1} {unit}", count as f64 / size),
        None => format!("{count} B"),
    }
}

pub(super) fn bit_rate(per_s: f64) -> String {
    let units = [(1e12, "T"), (1e9, "G"), (1e6, "M"), (1e3, "k")];
    let (size, prefix) = units.into_iter().find(|(size, _)| per_s >= *size).unwrap_or((1.0, ""));
    format!("{} {prefix}bit/s", amount(per_s / size))
}

pub(super) fn duration(ms: u64) -> String {
    const DAY_MS: u64 = 86_400_000;
    if ms < 2 * DAY_MS { span(ms) } else { format!("{} days", grouped(ms / DAY_MS)) }
}

/// A time in UTC, to the second.
pub(super) fn utc(at_ms: u64) -> String {
    // Later times have no such form, and come only from a wrong clock.
    const END_OF_9999_MS: u64 = 253_402_300_799_000;
    let time = UNIX_EPOCH + Duration::from_millis(at_ms.min(END_OF_9999_MS));
    humantime::format_rfc3339_seconds(time).to_string()
}

/// The age of something, with its time for the pointer.
pub(super) fn ago(at_ms: u64, now_ms: u64) -> Markup {
    let time = utc(at_ms);
    let age_ms = now_ms.saturating_sub(at_ms);
    html! {
        time datetime=(time) title=(time) {
            @if age_ms < 1_000 { "just now" } @else { (duration(age_ms)) " ago" }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_short() {
        let amounts = [0.01, 2.0, 2.26, 9.96, 999_999.4, 999_999.6, 2.5e9].map(amount);
        assert_eq!(amounts, ["0", "2", "2.3", "10", "999,999", "1.00 M", "2.50 G"]);
        assert_eq!([999, 1_500, 2_000_000_000].map(bytes), ["999 B", "1.5 kB", "2.0 GB"]);
        assert_eq!([5_000, 86_400_000 * 3].map(duration), ["5 s", "3 days"]);
        assert_eq!(utc(u64::MAX), "9999-12-31T23:59:59Z");
    }

    #[test]
    fn only_paired_backticks_mark_commands() {
        assert_eq!(prose("run `a <b>` now").0, "run <code>a &lt;b&gt;</code> now");
        assert_eq!(prose("a ` b").0, "a ` b");
    }

    #[test]
    fn addresses_have_only_fields_with_a_value() {
        assert_eq!(address("/flows", &[("filter", "")]), "/flows");
        assert_eq!(address("/a", &[("x", ""), ("filter", "a=1 &b")]), "/a?filter=a%3D1+%26b");
    }
}
