//! Jobs in Python: the runner that calls their functions, and the files that they need. Begin reading at
//! `python/runner.py`.
//!
//! The runner only calls the functions. The engine parses tables (`rows`), and cuts, sorts and joins the values of the
//! keys (`groups`). Both exchange whole batches of objects (`marshal`).

mod groups;
mod marshal;
mod rows;
mod source;

pub(super) use self::groups::{read_groups, write_groups};
pub(super) use self::rows::RowWriter;
pub use self::source::{add_neighbours, maps_files};

/// The runner travels in variables of the job, so workers of any release have the version that the submitter has.
pub const RUNNER: [(&str, &str); 13] = [
    ("QUORATE_RUNNER", include_str!("python/runner.py")),
    ("QUORATE_RUNNER_csv_lines", include_str!("python/_quorate_job/csv_lines.py")),
    ("QUORATE_RUNNER_files", include_str!("python/_quorate_job/files.py")),
    ("QUORATE_RUNNER_functions", include_str!("python/_quorate_job/functions.py")),
    ("QUORATE_RUNNER_inputs", include_str!("python/_quorate_job/inputs.py")),
    ("QUORATE_RUNNER_keys", include_str!("python/_quorate_job/keys.py")),
    ("QUORATE_RUNNER_mapping", include_str!("python/_quorate_job/mapping.py")),
    ("QUORATE_RUNNER_neighbours", include_str!("python/_quorate_job/neighbours.py")),
    ("QUORATE_RUNNER_output", include_str!("python/_quorate_job/output.py")),
    ("QUORATE_RUNNER_report", include_str!("python/_quorate_job/report.py")),
    ("QUORATE_RUNNER_rows", include_str!("python/_quorate_job/rows.py")),
    ("QUORATE_RUNNER_tasks", include_str!("python/_quorate_job/tasks.py")),
    ("QUORATE_RUNNER_values", include_str!("python/_quorate_job/values.py")),
];
/// The additional Python modules that `--check` needs.
pub const CHECK: [(&str, &str); 4] = [
    ("QUORATE_RUNNER_check", include_str!("python/_quorate_job/check.py")),
    ("QUORATE_RUNNER_difference", include_str!("python/_quorate_job/difference.py")),
    ("QUORATE_RUNNER_sample", include_str!("python/_quorate_job/sample.py")),
    ("QUORATE_RUNNER_trials", include_str!("python/_quorate_job/trials.py")),
];
/// The Python statement that starts the runner.
pub const START: &str = r#"import os; exec(os.environ["QUORATE_RUNNER"])"#;
