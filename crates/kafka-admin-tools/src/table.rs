//! The table that most of Kafka's tools print.

use milena_cli::output::{Cell, column_width};

/// Pads each column to its widest cell and follows it with a tab.
pub(crate) fn table(headers: &[&str], rows: Vec<Vec<String>>) -> String {
    let widest = |column: usize| column_width(headers[column].len(), rows.iter().map(|row| &*row[column]));
    let widths: Vec<usize> = (0..headers.len()).map(widest).collect();
    let line = |cells: Vec<&str>| {
        let cells: String =
            cells.iter().zip(&widths).map(|(cell, width)| format!("{:<width$}\t", Cell(cell))).collect();
        cells + "\n"
    };
    let lines: String = rows.iter().map(|row| line(row.iter().map(String::as_str).collect())).collect();
    line(headers.to_vec()) + &lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_column_ends_with_a_tab() {
        let rows = vec![vec!["tx-open".to_owned(), "1".to_owned()]];
        assert_eq!(
            table(&["TransactionalId", "Coordinator"], rows),
            "TransactionalId\tCoordinator\t\ntx-open        \t1          \t\n"
        );
    }
}
