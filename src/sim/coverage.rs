//! Counts the runs that reach each check of a scenario, and those that each exemption excuses.
//!
//! A check passes vacuously if no run reaches it, or if an exemption excuses every run.

use std::collections::BTreeMap;
use std::fmt;

/// The number of runs after which every check must have been reached. Scenarios reach each check in several percent of
/// their runs.
const LONG_RUN: u64 = 200;

/// The number of runs for each check and each exemption, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Coverage {
    /// For each check, the number of runs that evaluated it.
    pub reached: BTreeMap<&'static str, u64>,
    /// For each exemption, the number of runs that used it to skip a check, or to accept what the check forbids.
    pub excused: BTreeMap<&'static str, u64>,
    runs: u64,
}

impl Coverage {
    /// Begins a run that may reach these checks, and need these exemptions.
    pub(super) fn declare(&mut self, checks: &[&'static str], exemptions: &[&'static str]) {
        self.runs = 1;
        self.reached.extend(checks.iter().map(|check| (*check, 0)));
        self.excused.extend(exemptions.iter().map(|exemption| (*exemption, 0)));
    }

    pub(super) fn reach(&mut self, check: &'static str) {
        self.reached.insert(check, 1);
    }

    pub(super) fn excuse(&mut self, exemption: &'static str) {
        self.excused.insert(exemption, 1);
    }

    /// Adds the counts of other runs.
    pub fn add(&mut self, other: &Coverage) {
        self.runs += other.runs;
        for (check, runs) in &other.reached {
            *self.reached.entry(check).or_default() += runs;
        }
        for (exemption, runs) in &other.excused {
            *self.excused.entry(exemption).or_default() += runs;
        }
    }

    /// Returns the checks that no run has reached.
    pub fn unreached(&self) -> Vec<&'static str> {
        self.reached.iter().filter(|(_, runs)| **runs == 0).map(|(check, _)| *check).collect()
    }

    /// Returns the checks that no run has reached, if there were so many runs that chance does not explain it.
    pub fn gaps(&self) -> Vec<&'static str> {
        if self.runs >= LONG_RUN { self.unreached() } else { Vec::new() }
    }
}

/// Each line begins with a line break, so a scenario that counts nothing adds nothing to a report.
impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (title, counts) in
            [("runs that reached each check", &self.reached), ("runs excused", &self.excused)]
        {
            if !counts.is_empty() {
                write!(f, "\n{title}:")?;
            }
            for (name, runs) in counts {
                write!(f, "\n{runs:>7}  {name}")?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_run_names_the_checks_that_it_has_never_reached() {
        let mut run = Coverage::default();
        run.declare(&["common", "rare"], &["late", "lost"]);
        run.reach("common");
        run.reach("common");
        run.excuse("late");
        let mut total = Coverage::default();
        for _ in 0..LONG_RUN {
            assert_eq!(total.gaps(), [""; 0]);
            total.add(&run);
        }
        assert_eq!(total.gaps(), ["rare"]);
        assert_eq!(
            total.to_string(),
            "\nruns that reached each check:\n    200  common\n      0  rare\
             \nruns excused:\n    200  late\n      0  lost"
        );
        run.reach("rare");
        total.add(&run);
        assert_eq!(total.gaps(), [""; 0]);
    }
}
