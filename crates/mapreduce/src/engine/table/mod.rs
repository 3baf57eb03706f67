//! The reader of CSV files. It fails where two readings are plausible, and names the options that choose one.
//!
//! * `row`: turns lines into rows, with the parser of the crate `csv`.
//! * `sample`: the first lines of a file. `separator` and `header` examine them, by the kinds of their cells (`cell`).
//! * `layout`: the result, and the problems of rows. `columns`: the keys of the records.
//! * `records`: reads a file or a part. `parts`: divides files. `by_lines`: tables that a job reads as lines.
//!
//! Invariant: the layout depends only on the name and the sample of a file, so the planner and all tasks agree on it.

pub(super) mod by_lines;
mod cell;
mod columns;
mod header;
mod layout;
mod parts;
mod records;
mod row;
mod sample;
mod separator;

pub(super) use self::columns::Fields;
pub(super) use self::parts::divide;
pub(super) use self::records::Tables;
pub(super) use self::row::{Dialect, Parser, Row};
