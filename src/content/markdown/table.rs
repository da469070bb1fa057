//! Lays out a table for platforms that have none: as a monospace grid if it is narrow, and otherwise row by row.

use icu_properties::CodePointMapData;
use icu_properties::props::EastAsianWidth;
use pulldown_cmark::Alignment;
use unicode_segmentation::UnicodeSegmentation;

use super::parse::Table;
use crate::content::Run;

/// The widest grid, in columns. A phone wraps longer lines, which makes a grid unreadable.
const WIDTH_MAX: usize = 42;
/// The longest header cell that is repeated in each row, in bytes.
const LABEL_BYTES_MAX: usize = 64;
const SEPARATOR: &str = " | ";

pub(super) enum Layout {
    Grid(String),
    Paragraphs(Vec<Vec<Run>>),
}

pub(super) fn layout(table: Table) -> Layout {
    grid(&table).map_or_else(|| Layout::Paragraphs(paragraphs(table.rows)), Layout::Grid)
}

fn text(cell: &[Run]) -> String {
    cell.iter().map(|run| run.text.as_str()).collect()
}

/// Returns the number of columns that a monospace font needs for `text`.
fn width(text: &str) -> usize {
    if text.is_ascii() {
        return text.len();
    }
    let is_wide = |c: char| {
        let width = CodePointMapData::<EastAsianWidth>::new().get(c);
        c == '\u{fe0f}' || width == EastAsianWidth::Wide || width == EastAsianWidth::Fullwidth
    };
    text.graphemes(true).map(|grapheme| 1 + usize::from(grapheme.contains(is_wide))).sum()
}

/// Returns `None` if the table is too wide, or if monospace text would lose a link or a strikethrough.
fn grid(table: &Table) -> Option<String> {
    let is_lost = |run: &Run| run.link.is_some() || run.strikethrough || run.text.contains('\n');
    let mut widths = vec![1; table.alignments.len()];
    for row in &table.rows {
        for (cell, most) in row.iter().zip(&mut widths) {
            *most = width(&text(cell)).max(*most);
        }
    }
    let total = widths.iter().sum::<usize>() + SEPARATOR.len() * widths.len().saturating_sub(1);
    if total > WIDTH_MAX || table.rows.iter().flatten().flatten().any(is_lost) {
        return None;
    }
    let padded = |((cell, most), alignment): ((&Vec<Run>, &usize), &Alignment)| {
        let text = text(cell);
        let free = most - width(&text);
        let left = match alignment {
            Alignment::Right => free,
            Alignment::Center => free / 2,
            Alignment::Left | Alignment::None => 0,
        };
        format!("{}{text}{}", " ".repeat(left), " ".repeat(free - left))
    };
    let mut lines = Vec::with_capacity(table.rows.len() + 1);
    for row in &table.rows {
        let cells: Vec<_> = row.iter().zip(&widths).zip(&table.alignments).map(padded).collect();
        lines.push(cells.join(SEPARATOR).trim_end().to_owned());
        if lines.len() == 1 {
            lines.push(widths.iter().map(|most| "-".repeat(*most)).collect::<Vec<_>>().join("-+-"));
        }
    }
    Some(lines.join("\n").trim_matches('\n').to_owned())
}

/// Returns a paragraph for each row, with a line such as "Price: 20" for each cell.
fn paragraphs(rows: Vec<Vec<Vec<Run>>>) -> Vec<Vec<Run>> {
    let header = rows.first().map_or(&[][..], Vec::as_slice);
    let labels: Vec<String> = header.iter().map(|cell| text(cell)).collect();
    let has_labels = rows.len() > 1
        && labels.iter().all(|label| label.len() <= LABEL_BYTES_MAX)
        && header.iter().flatten().all(|run| run.link.is_none());
    let paragraph = |row: Vec<Vec<Run>>| {
        let mut runs = Vec::new();
        for (cell, label) in row.into_iter().zip(&labels).filter(|(cell, _)| !cell.is_empty()) {
            if !runs.is_empty() {
                runs.push(Run::plain(if has_labels { "\n" } else { SEPARATOR }));
            }
            if has_labels && !label.is_empty() {
                runs.extend([
                    Run { bold: true, ..Run::plain(format!("{label}:")) },
                    Run::plain(" "),
                ]);
            }
            runs.extend(cell);
        }
        runs
    };
    let rows = rows.into_iter().skip(usize::from(has_labels));
    rows.map(paragraph).filter(|runs| !runs.is_empty()).collect()
}
