//! Gives each column a name of its own, in the style of pandas.

use std::collections::{HashMap, HashSet};
use std::rc::Rc;

use super::row::Row;
use super::sample::SampleRow;

/// The keys of a record, and the positions of their cells.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Fields {
    pub(crate) names: Vec<String>,
    pub(crate) positions: Vec<usize>,
}

/// The columns of a table.
pub(super) struct Columns {
    usual: Rc<Fields>,
    /// The columns of the last record that was longer than usual.
    extended: Rc<Fields>,
    /// The columns without a name that are blank in the sample. A record has them only if it has text there.
    spare: Vec<usize>,
    /// The number of cells in the header.
    length: usize,
    names: Names,
}

/// The names that are in use.
struct Names {
    taken: HashSet<String>,
    /// The last number that was appended to each name.
    numbers: HashMap<String, u64>,
}

impl Names {
    fn unique(&mut self, wanted: &str) -> String {
        let mut name = wanted.to_owned();
        while !self.taken.insert(name.clone()) {
            let number = self.numbers.entry(wanted.to_owned()).or_default();
            *number += 1;
            name = format!("{wanted}.{number}");
        }
        name
    }
}

impl Columns {
    /// In the output of a job, which `is_part` says, quoted names keep their spaces.
    pub(super) fn new(header: &Row, sample: &[SampleRow], is_part: bool) -> Self {
        let name = |(at, name)| {
            let name = String::from_utf8_lossy(name);
            if is_part && header.is_quoted(at) { name.into_owned() } else { name.trim().to_owned() }
        };
        let given: Vec<String> = header.cells().enumerate().map(name).collect();
        let mut names = Names { taken: given.iter().cloned().collect(), numbers: HashMap::new() };
        // One column without a name, such as the index of pandas, has the empty name.
        let index =
            given[..if is_part { given.len() } else { header.width() }].iter().rposition(String::is_empty);
        let mut seen = HashSet::new();
        let mut usual = Fields::default();
        let mut spare = Vec::new();
        for (at, name) in given.iter().enumerate() {
            let name = if !name.is_empty() || Some(at) == index {
                if seen.insert(name) { name.clone() } else { names.unique(name) }
            } else if sample.iter().any(|row| !row.trimmed(at).is_empty()) {
                names.unique(&format!("Unnamed: {at}"))
            } else {
                spare.push(at);
                continue;
            };
            usual.names.push(name);
            usual.positions.push(at);
        }
        Self { usual: Rc::new(usual), extended: Rc::default(), spare, length: given.len(), names }
    }

    /// Returns the fields of a row. Equal fields of consecutive rows are the same allocation.
    #[inline]
    pub(super) fn fields_of(&mut self, row: &Row) -> &Rc<Fields> {
        let further = self.spare.iter().copied().chain(self.length..row.len());
        let further = further.filter(|at| !row.trimmed(*at).is_empty());
        if further.clone().next().is_none() {
            return &self.usual;
        }
        if !self.extended.positions.iter().copied().eq(self
            .usual
            .positions
            .iter()
            .copied()
            .chain(further.clone()))
        {
            let mut fields = Fields::clone(&self.usual);
            for at in further {
                let candidates = (0..).map(|number| match number {
                    0 => format!("Unnamed: {at}"),
                    _ => format!("Unnamed: {at}.{number}"),
                });
                fields.names.extend(candidates.filter(|name| !self.names.taken.contains(name)).take(1));
                fields.positions.push(at);
            }
            self.extended = Rc::new(fields);
        }
        &self.extended
    }
}
