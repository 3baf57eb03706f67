//! The parts of CSV files in a job that 0.8.0 has planned. Such a job carries its own reader of CSV, and the engine
//! only passes these descriptions on.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// How a job reads CSV, and where its files were divided.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CsvSplit {
    /// The files that the planner has divided, by their paths.
    pub files: BTreeMap<String, Division>,
    #[serde(flatten)]
    rules: BTreeMap<String, serde_json::Value>,
}

/// The parts of a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Division {
    /// The length of the start of the file that each mapper needs. The first part contains it.
    pub head_bytes: u64,
    /// The offset and the line number at which each part but the first begins.
    pub starts: Vec<(u64, u64)>,
    /// The first malformed row in each dialect that has one.
    pub malformed: serde_json::Value,
}
