//! Prints tables. The first row contains the headings.

use std::io::{self, IsTerminal};

use unicode_width::UnicodeWidthStr;

use super::escape::{escaped, single_line};

/// The rows of a table, with the headings as the first one.
pub(super) fn rows<const COLUMNS: usize>(
    headings: [&str; COLUMNS],
    rows: impl IntoIterator<Item = [String; COLUMNS]>,
) -> Vec<[String; COLUMNS]> {
    [headings.map(str::to_owned)].into_iter().chain(rows).collect()
}

/// A value, or `-` if there is none or it is empty.
pub(super) fn cell(value: Option<impl ToString>) -> String {
    value.map(|value| value.to_string()).filter(|text| !text.is_empty()).unwrap_or_else(|| "-".to_owned())
}

/// Formats a table: with aligned columns on a terminal, and otherwise separated by tabs for other programs to read.
pub(super) fn table<const COLUMNS: usize>(rows: &[[String; COLUMNS]]) -> String {
    if io::stdout().is_terminal() { aligned(rows) } else { tabbed(rows) }
}

pub(super) fn aligned<const COLUMNS: usize>(rows: &[[String; COLUMNS]]) -> String {
    let rows: Vec<_> = rows.iter().map(|row| row.each_ref().map(|cell| escaped(&single_line(cell)))).collect();
    let widest =
        |column: usize| rows.iter().filter_map(|row| row.get(column)).map(|cell| cell.width()).max().unwrap_or(0);
    let widths: Vec<usize> = (0..COLUMNS).map(widest).collect();

    let line = |row: &[String; COLUMNS]| {
        let cells = row.iter().zip(&widths).map(|(cell, width)| padded(cell, *width));
        cells.collect::<Vec<_>>().join("  ").trim_end().to_owned() + "\n"
    };
    rows.iter().map(line).collect()
}

/// Appends spaces until a text fills `width` columns of a terminal, where Chinese characters and emoji take two each.
pub(super) fn padded(text: &str, width: usize) -> String {
    text.to_owned() + &" ".repeat(width.saturating_sub(text.width()))
}

/// Cells are separated by tabs, since they may contain spaces.
fn tabbed<const COLUMNS: usize>(rows: &[[String; COLUMNS]]) -> String {
    rows.iter().map(|row| row.each_ref().map(|cell| single_line(cell)).join("\t") + "\n").collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newlines_and_tabs_in_a_table_cell_are_escaped() {
        let rows = [["a\nb\tc\r", "1"].map(str::to_owned)];
        assert_eq!(aligned(&rows), "a\\u000ab\\u0009c\\u000d  1\n");
        assert_eq!(tabbed(&rows), "a\\u000ab\\u0009c\\u000d\t1\n");
    }

    #[test]
    fn wide_and_combining_characters_are_aligned() {
        let rows = [["TOPIC", "N"], ["订单", "1"], ["🎉", "2"], ["e\u{301}", "3"]].map(|row| row.map(str::to_owned));
        assert_eq!(aligned(&rows), "TOPIC  N\n订单   1\n🎉     2\ne\u{301}      3\n");
    }

    #[test]
    fn columns_are_aligned_for_people_and_tab_separated_for_programs() {
        let rows = [["TOPIC", "N"], ["café a", "1"], ["b", ""]].map(|row| row.map(str::to_owned));
        assert_eq!(aligned(&rows), "TOPIC   N\ncafé a  1\nb\n");
        assert_eq!(tabbed(&rows), "TOPIC\tN\ncafé a\t1\nb\t\n");
    }
}
