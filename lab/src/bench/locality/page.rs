//! The results as one HTML page, which needs no other file.

use super::plan::{KINDS, Kind};
use super::results::{Cost, FIGURES, Report, STATELESS_NF, Series};
use super::sizes::{self, LINK_WAYS, Size, Sizes, WAYS};
use super::text::{CHOICE_COLUMNS, CHOICES_NOTE, CHOICES_TITLE, choice_cells};
use super::text::{EXAMPLE, WANTED, notes, short, speed};
use crate::plot::{Line, Plot};
use std::fmt::Write as _;

/// The colours follow the system. Plots are drawn on white, and inverted on dark screens.
const STYLE: &str = "\
:root{color-scheme:light dark}
body{font:16px/1.5 system-ui,sans-serif;max-width:60rem;margin:auto;padding:0 1rem}
.wide{overflow-x:auto}
svg{display:block;width:100%;min-width:36rem;height:auto}
table{border-collapse:collapse;font-size:.9rem}
th,td{padding:.2rem .6rem;text-align:right;border-bottom:1px solid #8886;white-space:nowrap}
th:first-child,td:first-child{text-align:left}
.ruler{position:sticky;top:0;background:Canvas;padding:.5rem 0}
input{width:100%}
@media(prefers-color-scheme:dark){svg{filter:invert(.9) hue-rotate(180deg)}}";

/// Predicts the speeds for the chosen share. Without it, the page shows those of the example.
const SCRIPT: &str = "\
const share = document.getElementById('share'), said = document.getElementById('said');
share.oninput = () => {
  said.textContent = share.value;
  for (const cell of document.querySelectorAll('[data-a]')) {
    const ns = +cell.dataset.a + cell.dataset.b * (1 - share.value / 100);
    cell.textContent = (1000 / ns).toFixed(ns > 100 ? 2 : 1);
  }
};";

/// Returns text that browsers show as it is.
fn escaped(text: &str) -> String {
    let mut safe = String::with_capacity(text.len());
    for letter in text.chars() {
        match letter {
            '&' => safe.push_str("&amp;"),
            '<' => safe.push_str("&lt;"),
            '>' => safe.push_str("&gt;"),
            '"' => safe.push_str("&quot;"),
            '\'' => safe.push_str("&#39;"),
            other => safe.push(other),
        }
    }
    safe
}

impl Report {
    /// Returns the page.
    pub(crate) fn html(&self) -> String {
        let mut text = format!(
            "<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n\
             <meta name=\"viewport\" content=\"width=device-width\">\n\
             <title>Nearstate: the price of remote state</title>\n<style>{STYLE}</style>\n\
             <h1>The price of remote state</h1>\n\
             <p>The cost of packets with state at another node, by the share of packets with local \
             state.</p>\n<p>{}{}</p>\n",
            escaped(&self.machine),
            if self.is_quick { ", quick run" } else { "" }
        );
        let paragraphs = |notes: &[String]| -> String {
            notes.iter().map(|note| format!("<p>{}</p>\n", escaped(note))).collect()
        };
        text += &paragraphs(&self.remarks);
        let _ = writeln!(
            text,
            "<details><summary>What the words and figures mean</summary>\n{}</details>",
            paragraphs(&notes(self))
        );
        let _ = writeln!(
            text,
            "<div class=\"ruler\"><label>Predict the speed for <b id=\"said\">{EXAMPLE}</b> % \
             local packets <input id=\"share\" type=\"range\" max=\"100\" step=\"0.1\" \
             value=\"{EXAMPLE}\"></label></div>"
        );
        for kind in KINDS {
            let series = self.series.iter().filter(|one| one.part.kind.0 == kind.0);
            let series: Vec<&Series> = series.collect();
            if !series.is_empty() {
                text += &section(kind, &series);
            }
            text.extend(Sizes::of(self, kind).as_ref().map(by_size));
        }
        text.extend(self.sizes().first().map(link_loads));
        text += &self.choices();
        let _ = writeln!(text, "<h2>For comparison</h2>\n<p>{}</p>", escaped(STATELESS_NF));
        text + &self.all_points() + "<script>" + SCRIPT + "</script>\n</html>\n"
    }

    /// Returns the comparison of the values of `remote`, if it was measured.
    fn choices(&self) -> String {
        if self.choices.is_empty() {
            return String::new();
        }
        let rows = self.choices.iter().map(|choice| choice_cells(choice).join("<td>"));
        format!(
            "<h2>{CHOICES_TITLE}</h2>\n<p>{}</p>\n<div class=\"wide\"><table>\n<tr><th>{}\n\
             <tr><td>{}\n</table></div>\n",
            CHOICES_NOTE.replace('`', "&quot;"),
            CHOICE_COLUMNS.join("<th>"),
            rows.collect::<Vec<_>>().join("\n<tr><td>")
        )
    }

    /// Returns a table with every figure, which is closed at first.
    fn all_points(&self) -> String {
        let names = FIGURES.map(|(name, _)| format!("<th>{}", name.replace('_', " "))).concat();
        let mut text = format!(
            "<details><summary>All points</summary><div class=\"wide\"><table>\n\
             <tr><th>function<th>via<th>burst<th>local %{names}\n"
        );
        let figures = |cost: &Cost| FIGURES.map(|(_, of)| format!("<td>{:.2}", of(cost))).concat();
        for Series { part, points, alone } in &self.series {
            let name = format!("<tr><td>{}<td>{}<td>{}", part.kind.0, part.remote, part.burst);
            for (percent, cost) in points {
                let _ = writeln!(text, "{name}<td>{percent}{}", figures(cost));
            }
            let _ = writeln!(text, "{name}<td>alone{}", figures(alone));
        }
        text + "</table></div></details>\n"
    }
}

/// Returns the plots of a function, and its models.
fn section((_, title, _): Kind, series: &[&Series]) -> String {
    let burst = series.iter().map(|one| one.part.burst).max().unwrap_or(0);
    let drawn: Vec<&Series> =
        series.iter().copied().filter(|one| one.part.burst == burst).collect();
    let plot = |what: &str, unit, of: fn(&Cost) -> f64| Plot {
        title: format!("{title}: {what}, bursts of {burst}"),
        axes: ["packets with local state (%)", unit],
        lines: lines(&drawn, of),
    };
    let speeds = plot("speed", "million packets per second", Cost::mpps).draw();
    let latencies =
        plot("median latency", "microseconds", |cost| cost.latency_us[0]).draw_logarithmic();
    let high = plot("99th percentile of the latency", "microseconds", |cost| cost.latency_us[1]);
    let mut text = format!("<h2>{title}</h2>\n");
    for svg in [speeds, latencies, high.draw_logarithmic()] {
        let _ = writeln!(text, "<div class=\"wide\">{svg}</div>");
    }
    text + &models(series)
}

/// Returns a line for each of these ways with figures, over the sizes of a cluster.
fn size_lines(sizes: &Sizes<'_>, ways: &[&str], of: fn(&Size, usize) -> Option<f64>) -> Vec<Line> {
    let rows = sizes.rows();
    let line = |(at, name): (usize, &&str)| Line {
        name: (*name).to_owned(),
        points: rows.iter().filter_map(|size| Some((size.nodes.into(), of(size, at)?))).collect(),
    };
    ways.iter().enumerate().map(line).filter(|line| !line.points.is_empty()).collect()
}

/// Returns the plot and the table of a function's costs by cluster size.
fn by_size(sizes: &Sizes<'_>) -> String {
    let plot = Plot {
        title: format!("{}: speed by cluster size (computed)", sizes.kind.1),
        axes: ["nodes", "million packets per second and node"],
        lines: size_lines(sizes, &WAYS, |size, way| size.mpps[way]),
    };
    format!(
        "<h3>{}: {}</h3>\n<p>{}</p>\n<div class=\"wide\">{}</div>\n\
         <div class=\"wide\"><table>\n<tr><th>{}\n<tr><td>{}\n</table></div>\n",
        sizes.kind.1,
        sizes::TITLE,
        escaped(&sizes.verdict()),
        plot.draw(),
        sizes::COLUMNS.join("<th>"),
        sizes.rows().map(|size| size.cells().join("<td>")).join("\n<tr><td>")
    )
}

/// Returns the plot of the load of the links, which is the same for all functions.
fn link_loads(sizes: &Sizes<'_>) -> String {
    let mut lines = size_lines(sizes, &LINK_WAYS, |size, way| Some(size.link_loads()[way]));
    lines.extend(size_lines(sizes, &["all other ways"], |_, _| Some(1.0)));
    let title = "Load of the links by cluster size (computed)".to_owned();
    let plot = Plot { title, axes: ["nodes", "frames per packet"], lines };
    format!("<h2>Links</h2>\n<div class=\"wide\">{}</div>\n", plot.draw())
}

/// Returns a line for each way to read remote state, and one for the function without a store.
fn lines(series: &[&Series], of: fn(&Cost) -> f64) -> Vec<Line> {
    let line = |one: &&Series| Line {
        name: one.part.remote.to_string(),
        points: one.points.iter().map(|(share, cost)| (f64::from(*share), of(cost))).collect(),
    };
    let mut lines: Vec<Line> = series.iter().map(line).collect();
    lines.extend(series.first().map(|one| Line {
        name: "alone (no store)".to_owned(),
        points: one.points.iter().map(|(share, _)| (f64::from(*share), of(&one.alone))).collect(),
    }));
    lines
}

fn models(series: &[&Series]) -> String {
    let mut text = format!(
        "<div class=\"wide\"><table>\n<tr><th>via<th>burst<th>predicted Mpps<th>a (ns)\
         <th>b (ns)<th>error<th>needs for {WANTED} %<th>latency at 0 % (us)\n"
    );
    for one in series {
        let model = one.model();
        let latency = one.at(0).map_or(String::new(), |cost| short(cost.latency_us[0]));
        let _ = writeln!(
            text,
            "<tr><td>{}<td>{}<td data-a=\"{:.3}\" data-b=\"{:.3}\">{}<td>{:.0}<td>{:.0}<td>{:.0} %\
             <td>{:.1} %<td>{latency}",
            one.part.remote,
            one.part.burst,
            model.local_ns,
            model.more_ns,
            speed(model.mpps(f64::from(EXAMPLE) / 100.0)),
            model.local_ns,
            model.more_ns,
            model.error * 100.0,
            one.percent_for(f64::from(WANTED) / 100.0),
        );
    }
    text + "</table></div>\n"
}

#[cfg(test)]
mod tests {
    use super::super::results::tests::report;
    use super::*;

    #[test]
    fn the_page_has_every_point_escapes_text_and_needs_no_other_file() {
        let report = report();
        let page = report.html();
        assert!(page.contains("&lt;b&gt;&quot;CPU&quot; &amp; more&lt;/b&gt;"));
        assert!(page.contains("no card &amp; co") && !page.contains("no card & co"));
        for Series { part, points, .. } in &report.series {
            for (percent, cost) in points {
                let row = format!(
                    "<tr><td>{}<td>{}<td>{}<td>{percent}<td>{:.2}<td>",
                    part.kind.0,
                    part.remote,
                    part.burst,
                    1e9 / cost.ns
                );
                assert!(page.contains(&row), "{row}");
            }
        }
        assert_eq!(page.matches("<svg").count(), 4 * KINDS.len() + 1);
        let links = ["src=", "href=", "url(", "@import"];
        assert!(links.iter().all(|link| !page.contains(link)));
    }
}
