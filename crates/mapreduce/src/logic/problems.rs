//! Input files that a job did not read, or not completely.

use serde::{Deserialize, Serialize};

/// The maximum number of descriptions that are kept.
const MAX_LISTED: usize = 10;

/// The number of input files with problems, and descriptions of the first ones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileProblems {
    /// The number of files.
    pub count: u64,
    /// The path of each file and its problem. Only the first ten files are listed.
    pub first: Vec<String>,
}

impl FileProblems {
    /// Adds a file.
    pub fn add(&mut self, description: String) {
        self.merge(&Self { count: 1, first: vec![description] });
    }

    /// Adds all files of `other`.
    pub fn merge(&mut self, other: &Self) {
        self.count = self.count.saturating_add(other.count);
        let free = MAX_LISTED.saturating_sub(self.first.len());
        self.first.extend(other.first.iter().take(free).cloned());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_files_are_counted_and_the_first_ones_are_listed() {
        let mut all = FileProblems::default();
        (0..7).for_each(|number| all.add(number.to_string()));
        all.merge(&all.clone());
        assert_eq!(all.count, 14);
        assert_eq!(all.first, ["0", "1", "2", "3", "4", "5", "6", "0", "1", "2"]);
    }
}
