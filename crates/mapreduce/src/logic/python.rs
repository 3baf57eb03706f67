//! What the engine needs to know of a job in Python.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The options of a job whose commands exchange Python objects with the engine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Python {
    /// Set if the input is CSV.
    pub table: Option<TableRules>,
    /// The inputs that have a name: the name, and the absolute path, pattern or URL.
    pub named_inputs: Vec<(String, String)>,
}

/// How a job reads CSV. What the user has not set is found in each file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableRules {
    /// The separator of the fields.
    pub delimiter: Option<char>,
    /// The line with the names of the columns, or 0 if there is none.
    pub header_line: Option<u64>,
    /// The meaning of quotes.
    pub quoting: Option<Quoting>,
    /// Whether rows whose fields are all blank are records.
    pub keeps_blank_rows: bool,
    /// Whether rows that are too long, or may be notes, totals or further headers, are records.
    pub keeps_all_rows: bool,
    /// Whether a file is divided even if it is small, or if there are enough files for all slots.
    pub divides_all: bool,
    /// For each file that the planner has divided: the offset and the line at which each further part begins.
    pub parts: BTreeMap<String, Vec<(u64, u64)>>,
}

/// The meaning of quotes in CSV.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Quoting {
    /// A field that begins with a quote ends with its closing quote.
    Strict,
    /// Text may follow the closing quote.
    Lenient,
    /// Quotes are ordinary characters.
    None,
}
