//! Text tables that fit the screen, numbers with their units, and written times.
//!
//! Columns are as wide as their content. If the table is too wide, titles are wrapped first; then
//! the widest columns are cut, and a cut cell ends with an ellipsis.

pub mod moment;

use std::fmt::Write as _;

/// Space between two columns.
const GAP: usize = 2;
/// Smallest width of a cut column.
const CUT_MIN: usize = 6;
/// Indentation of notes.
const INDENT: usize = 4;

/// Alignment of a column.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Align {
    /// For text.
    Left,
    /// For numbers.
    Right,
}

#[derive(Debug)]
struct Row {
    cells: Vec<String>,
    note: Option<String>,
}

/// A table under construction.
#[derive(Debug)]
pub struct TextTable {
    columns: Vec<(&'static str, Align)>,
    rows: Vec<Row>,
}

impl TextTable {
    /// Creates a table with these columns.
    pub fn new(columns: &[(&'static str, Align)]) -> Self {
        Self { columns: columns.to_vec(), rows: Vec::new() }
    }

    /// Adds a row. Missing cells stay empty. The note is printed below the row.
    pub fn row(&mut self, cells: Vec<String>, note: Option<String>) {
        assert!(cells.len() <= self.columns.len(), "a cell for each column");
        self.rows.push(Row { cells, note });
    }

    /// Renders the table. No line is longer than `width`, unless the columns cannot be cut that
    /// far.
    pub fn render(&self, width: usize) -> String {
        let widths = self.widths(width);
        let mut text = String::new();
        self.titles(&mut text, &widths);
        for row in &self.rows {
            let cells: Vec<&str> = row.cells.iter().map(String::as_str).collect();
            self.line(&mut text, &widths, &cells);
            for line in row.note.iter().flat_map(|note| wrapped(note, width - INDENT)) {
                let _ = writeln!(text, "{:INDENT$}{line}", "");
            }
        }
        text
    }

    fn widths(&self, width: usize) -> Vec<usize> {
        let widest = |title: fn(&str) -> usize| -> Vec<usize> {
            let widest = |(at, (text, _)): (usize, &(&str, Align))| {
                let cells = self.rows.iter().filter_map(|row| row.cells.get(at));
                cells.map(|cell| cell.chars().count()).chain([title(text)]).max()
            };
            self.columns.iter().enumerate().filter_map(widest).collect()
        };
        let gaps = GAP * self.columns.len().saturating_sub(1);
        let is_too_wide = |widths: &[usize]| widths.iter().sum::<usize>() + gaps > width;
        let mut widths = widest(|title| title.chars().count());
        if is_too_wide(&widths) {
            widths = widest(longest_word);
        }
        while is_too_wide(&widths) {
            match widths.iter_mut().max() {
                Some(widest) if *widest > CUT_MIN => *widest -= 1,
                _ => break,
            }
        }
        widths
    }

    /// Writes the titles, bottom-aligned, on as many lines as the longest one needs.
    fn titles(&self, text: &mut String, widths: &[usize]) {
        let titles = self.columns.iter().zip(widths).map(|((title, _), width)| {
            if longest_word(title) > *width {
                vec![(*title).to_owned()]
            } else {
                wrapped(title, *width)
            }
        });
        let titles: Vec<Vec<String>> = titles.collect();
        let height = titles.iter().map(Vec::len).max().unwrap_or(0);
        for line in 0..height {
            let word = |title: &Vec<String>| {
                let line = (line + title.len()).checked_sub(height)?;
                title.get(line).cloned()
            };
            let words: Vec<String> =
                titles.iter().map(|title| word(title).unwrap_or_default()).collect();
            self.line(text, widths, &words.iter().map(String::as_str).collect::<Vec<_>>());
        }
    }

    fn line(&self, text: &mut String, widths: &[usize], cells: &[&str]) {
        let mut line = String::new();
        for (((_, align), width), cell) in self.columns.iter().zip(widths).zip(cells) {
            let cell = cut(cell, *width);
            let width = *width;
            let _ = match align {
                Align::Left => write!(line, "{cell:<width$}"),
                Align::Right => write!(line, "{cell:>width$}"),
            };
            line.push_str(&" ".repeat(GAP));
        }
        text.push_str(line.trim_end());
        text.push('\n');
    }
}

fn longest_word(title: &str) -> usize {
    title.split(' ').map(|word| word.chars().count()).max().unwrap_or(0)
}

fn cut(cell: &str, width: usize) -> String {
    if cell.chars().count() <= width {
        return cell.to_owned();
    }
    cell.chars().take(width.saturating_sub(1)).chain(['…']).collect()
}

/// Breaks the text between words into lines of at most this width.
pub fn wrapped(text: &str, width: usize) -> Vec<String> {
    let mut lines = vec![String::new()];
    for word in text.split_whitespace() {
        let last = lines.last_mut().expect("there is a line from the start");
        if last.is_empty() {
            last.push_str(word);
        } else if last.chars().count() + 1 + word.chars().count() <= width {
            last.push(' ');
            last.push_str(word);
        } else {
            lines.push(word.to_owned());
        }
    }
    lines
}

/// A number with its noun, in the singular for 1.
pub fn counted(count: usize, thing: &str) -> String {
    match (count, thing) {
        (1, _) => format!("1 {thing}"),
        (_, "entry") => format!("{count} entries"),
        (_, "address") => format!("{count} addresses"),
        _ => format!("{count} {thing}s"),
    }
}

/// A number with commas between thousands.
pub fn grouped(count: u64) -> String {
    let digits = count.to_string();
    let mut text = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// A share in percent; a dash if the whole is zero.
pub fn percent(part: u64, whole: u64) -> String {
    if whole == 0 {
        return "-".to_owned();
    }
    format!("{:.1} %", part as f64 / whole as f64 * 100.0)
}

/// A duration with its unit.
pub fn span(ms: u64) -> String {
    let seconds = ms / 1_000;
    match seconds {
        0 => "under 1 s".to_owned(),
        1..=119 => format!("{seconds} s"),
        120..=7_199 => format!("{} min", seconds / 60),
        _ => format!("{} h", seconds / 3_600),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_fit_their_content_and_the_screen() {
        let mut table = TextTable::new(&[("node", Align::Left), ("packets", Align::Right)]);
        table.row(vec!["n1 (id 1)".into(), "7".into()], None);
        table.row(vec!["n2".into()], Some("no answer at all".into()));
        let expected = "node       packets\nn1 (id 1)        7\nn2\n    no answer at\n    all\n";
        assert_eq!(table.render(18), expected);
        table.row(vec!["a".repeat(50), "1".into()], None);
        for width in [20, 40, 59, 100] {
            let text = table.render(width);
            assert!(text.lines().all(|line| line.chars().count() <= width), "{text}");
            assert_eq!(text.contains('…'), width < 59, "{text}");
        }
    }

    #[test]
    fn titles_are_wrapped_before_columns_are_cut() {
        let columns = [("node", Align::Left), ("packets in", Align::Right), ("of", Align::Left)];
        let mut table = TextTable::new(&columns);
        table.row(vec!["172.31.0.1:7001".into(), "1,234".into(), "n1".into()], None);
        let wide = "node             packets in  of\n172.31.0.1:7001       1,234  n1\n";
        assert_eq!(table.render(31), wide);
        let narrow = "                 packets\nnode                  in  of\n\
                      172.31.0.1:7001    1,234  n1\n";
        assert_eq!(table.render(30), narrow);
        assert!(table.render(27).contains('…'));
    }

    #[test]
    fn numbers_have_separators_and_units() {
        assert_eq!([0, 999, 1_000, 1_234_567].map(grouped), ["0", "999", "1,000", "1,234,567"]);
        assert_eq!((percent(0, 0), percent(1, 3)), ("-".into(), "33.3 %".into()));
        let spans = [5, 1_500, 119_999, 120_000, 7_200_000].map(span);
        assert_eq!(spans, ["under 1 s", "1 s", "119 s", "2 min", "2 h"]);
    }
}
