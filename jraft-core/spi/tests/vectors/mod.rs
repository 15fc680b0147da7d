//! Reads the test vectors in this directory. `README.md` describes their format.

use std::collections::BTreeMap;
use std::ops::Index;
use std::path::Path;

/// One row of a table, indexed by column name.
#[derive(Debug)]
pub(crate) struct Row(BTreeMap<String, String>);

impl Index<&str> for Row {
    type Output = String;

    fn index(&self, column: &str) -> &String {
        self.0.get(column).unwrap_or_else(|| panic!("no column {column}"))
    }
}

/// Reads all rows of `file`. Missing trailing cells are empty.
pub(crate) fn rows(file: &str) -> Vec<Row> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/vectors").join(file);
    let table = std::fs::read_to_string(&path).expect("the vector file must be readable");
    let mut lines = table.lines();
    let columns: Vec<&str> =
        lines.next().expect("the file must have a header line").split('\t').collect();
    let rows: Vec<Row> = lines
        .map(|line| {
            let mut cells = line.split('\t');
            let cell =
                |column: &&str| ((*column).to_owned(), cells.next().unwrap_or_default().to_owned());
            Row(columns.iter().map(cell).collect())
        })
        .collect();
    assert!(!rows.is_empty(), "{file} has no rows");
    rows
}

/// Parses a double-quoted cell, resolving its escapes.
#[allow(dead_code, reason = "not every test that reads tables needs it")]
pub(crate) fn unquote(cell: &str) -> String {
    serde_json::from_str(cell).unwrap_or_else(|error| panic!("{cell}: {error}"))
}

/// Decodes a hexadecimal string.
pub(crate) fn hex(digits: &str) -> Vec<u8> {
    assert!(digits.len().is_multiple_of(2), "{digits}");
    (0..digits.len() / 2)
        .map(|i| {
            u8::from_str_radix(&digits[2 * i..2 * i + 2], 16)
                .expect("the digits must be hexadecimal")
        })
        .collect()
}
