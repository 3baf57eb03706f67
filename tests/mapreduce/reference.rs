//! Input for each application, and the output that a sequential program produces for it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};
use std::process::Command;

use quorate::internal::mapreduce::generate::{Text, records};

/// A kind of job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Application {
    Wc,
    Indexer,
    Grep,
    Sort,
    Stream,
}

/// The number of input files.
const FILE_COUNT: u64 = 5;
const GREP_PATTERN: &str = "ing [a-m]+ment";
/// Shell commands that count the first word of each line.
const MAPPER: &str = "cut -d ' ' -f 1";
const COUNT_LINES: &str = "uniq -c | awk '{print $2 \"\\t\" $1}'";
const SUM_COUNTS: &str = "awk -F '\\t' '$1 != k {if (NR > 1) print k \"\\t\" n; k = $1; n = 0} {n += $2} \
                   END {if (NR > 0) print k \"\\t\" n}'";

impl Application {
    /// Writes about `bytes` bytes of input, and the sorted output of a sequential program for it. Returns the path of
    /// the output. The input of `sort` consists of records, the other input is text.
    pub fn prepare(self, input: &Path, bytes: u64, expected: &Path) -> PathBuf {
        std::fs::create_dir_all(input).expect("a directory");
        let mut text = Text::new(5);
        let mut files_of_word: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        let mut previous_counts = BTreeMap::new();
        for number in 0..FILE_COUNT {
            let path = input.join(format!("{number}.txt"));
            let mut file = BufWriter::with_capacity(1 << 20, File::create(&path).expect("a file"));
            if self == Application::Sort {
                records(number, bytes / FILE_COUNT / 100, &mut file).expect("written");
            } else {
                text.write(bytes / FILE_COUNT, &mut file).expect("written");
            }
            file.flush().expect("written");
            let counts = text.counts();
            for word in counts.iter().filter(|(word, count)| previous_counts.get(*word) != Some(*count)) {
                files_of_word.entry(word.0.clone()).or_default().insert(path.display().to_string());
            }
            previous_counts = counts;
        }
        let lines = |lines: Vec<String>| std::fs::write(expected, lines.concat()).expect("written");
        match self {
            Application::Wc => {
                lines(previous_counts.iter().map(|(word, n)| format!("{word}\t{n}\n")).collect())
            }
            Application::Indexer => {
                let line = |(word, files): (&String, &BTreeSet<String>)| {
                    let files: Vec<&str> = files.iter().map(String::as_str).collect();
                    format!("{word}\t{} {}\n", files.len(), files.join(","))
                };
                lines(files_of_word.iter().map(line).collect());
            }
            Application::Grep => shell(&format!("grep -hE '{GREP_PATTERN}' {}/*", input.display()), expected),
            Application::Sort => shell(&format!("cat {}/*", input.display()), expected),
            Application::Stream => {
                let sorted = format!("cat {}/* | {MAPPER} | LC_ALL=C sort | {COUNT_LINES}", input.display());
                shell(&sorted, expected);
            }
        }
        expected.to_path_buf()
    }

    /// Returns the arguments for `mr run`.
    pub fn arguments(self) -> Vec<String> {
        let arguments: &[&str] = match self {
            Application::Wc => &["wc"],
            Application::Indexer => &["indexer"],
            Application::Grep => &["grep", GREP_PATTERN],
            Application::Sort => &["sort"],
            Application::Stream => {
                // The mapper is a pipeline, and the combiner adds up its counts.
                let combined = format!("{MAPPER} | LC_ALL=C sort | {COUNT_LINES}");
                return ["--mapper", &combined, "--combiner", SUM_COUNTS, "--reducer", SUM_COUNTS]
                    .map(str::to_owned)
                    .to_vec();
            }
        };
        arguments.iter().map(ToString::to_string).collect()
    }

    /// Returns whether the concatenated output files must be sorted.
    fn has_sorted_files(self) -> bool {
        self == Application::Sort
    }

    /// Checks that the output of a job equals the expected output.
    pub fn check(self, output: &Path, expected: &Path, what: &str) {
        assert!(output.join("_SUCCESS").exists(), "{what}: _SUCCESS is missing");
        let sort = if self.has_sorted_files() { "cat" } else { "LC_ALL=C sort" };
        let compare = format!("cat {}/part-r-* | {sort} | cmp - {}", output.display(), expected.display());
        let status = Command::new("sh").args(["-c", &compare]).status().expect("sh runs");
        assert!(status.success(), "{what}: {self:?} differs from the sequential program: {compare}");
    }
}

/// Runs a command and writes its sorted output to a file.
fn shell(command: &str, to: &Path) {
    let command = format!("({command}) | LC_ALL=C sort > {}", to.display());
    let status = Command::new("sh").args(["-c", &command]).env("LC_ALL", "C").status().expect("sh runs");
    assert!(status.success(), "{command}");
}
