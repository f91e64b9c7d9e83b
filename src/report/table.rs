//! Aligns rows of text in columns.

use itertools::Itertools as _;

/// Formats left-aligned columns, two spaces apart, with `indent` before each line. The last column is not padded.
#[must_use]
pub fn table<const N: usize>(indent: &str, rows: &[[String; N]]) -> String {
    let mut widths = [0; N];
    for row in rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = cell.chars().count().max(*width);
        }
    }
    rows.iter().map(|row| format_row(indent, row, &widths)).join("\n")
}

fn format_row(indent: &str, cells: &[String], widths: &[usize]) -> String {
    let mut line = indent.to_owned();
    for (cell, width) in cells.iter().zip(widths) {
        line.push_str(cell);
        // `format!` cannot do the padding, because it panics at a width above 65,535.
        line.push_str(&" ".repeat(width - cell.chars().count() + 2));
    }
    line.trim_end().to_owned()
}

/// Formats a [`table`] with column headings.
#[must_use]
pub fn table_with_header<const N: usize>(
    indent: &str,
    header: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> String {
    let rows: Vec<_> = std::iter::once(header.map(str::to_owned)).chain(rows).collect();
    table(indent, &rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_is_aligned_without_trailing_spaces() {
        let rows = [["a", "b", ""], ["long", "c", "d"]].map(|row| row.map(str::to_owned));
        assert_eq!(table(" ", &rows), " a     b\n long  c  d");
    }
}
