//! The measurements that are a single number. Less is better, except for rates, whose names end with `/s`.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::{Value, json};

use crate::report::{SYSTEMS, System, extremes, median, ratio_cell};
use crate::table::Table;

/// One measurement.
#[derive(Debug, Deserialize)]
pub struct Figure {
    system: System,
    /// What was measured, with the unit.
    figure: String,
    value: f64,
}

/// The rows, in the order of their first measurements.
#[derive(Default)]
pub struct Figures(Vec<(String, Row)>);

type Row = BTreeMap<System, Vec<f64>>;

/// The systems that are compared, with the heads of their columns.
const RATIOS: [(&str, System, System); 4] = [
    ("etcd : quorate", System::Etcd, System::Quorate),
    ("etcd : quorate-etcd", System::Etcd, System::QuorateEtcd),
    ("before : quorate", System::Before, System::Quorate),
    ("before-etcd : quorate-etcd", System::BeforeEtcd, System::QuorateEtcd),
];

/// Returns how many times the median of one system is better than that of another.
fn advantage(name: &str, row: &Row, of: System, over: System) -> Option<f64> {
    let ratio = median(row.get(&over)?) / median(row.get(&of)?);
    Some(if name.ends_with("/s") { ratio.recip() } else { ratio }).filter(|ratio| ratio.is_finite())
}

impl Figures {
    pub fn add(&mut self, Figure { system, figure, value }: Figure) {
        let position = self.0.iter().position(|(name, _)| *name == figure).unwrap_or_else(|| {
            self.0.push((figure, Row::new()));
            self.0.len() - 1
        });
        self.0[position].1.entry(system).or_default().push(value);
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn table(&self) -> Table {
        let head = [&[""][..], &SYSTEMS.map(System::name), &RATIOS.map(|(head, ..)| head)].concat();
        let mut table = Table::new(&head);
        let cell = |values: &Vec<f64>| {
            let ((min, max), median) = (extremes(values), median(values));
            let digits = if median < 10.0 { 2 } else { 0 };
            format!("{median:.digits$} ({min:.digits$}–{max:.digits$})")
        };
        for (name, row) in &self.0 {
            let mut cells = vec![name.clone()];
            cells.extend(SYSTEMS.map(|system| row.get(&system).map_or("-".into(), cell)));
            cells.extend(RATIOS.map(|(_, over, of)| ratio_cell(advantage(name, row, of, over))));
            table.row(cells);
        }
        table.without_empty_columns()
    }

    pub fn json(&self) -> Value {
        let row = |(name, row): &(String, Row)| {
            let mut json = json!({ "figure": name });
            for (system, values) in row {
                json[system.name()] = json!({ "median": median(values), "rounds": values });
            }
            json
        };
        self.0.iter().map(row).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_smaller_median_than_that_of_etcd_is_a_ratio_above_one() {
        let mut figures = Figures::default();
        for (system, value) in [(System::QuorateEtcd, 1.0), (System::QuorateEtcd, 3.0), (System::Etcd, 50.0)]
        {
            figures.add(Figure { system, figure: "pause, ms".into(), value });
        }
        let text = figures.table().markdown();
        assert!(text.ends_with("| pause, ms | 2.00 (1.00–3.00) | 50 (50–50) | 25.00 |\n"), "{text}");
    }
}
