//! Jobs in Python: the runner that calls their functions, and the files that they need. Begin reading at
//! `python/runner.py`.

mod source;

pub use self::source::{add_neighbours, maps_files};

/// The runner travels in variables of the job, so workers of any release have the version that the submitter has.
pub const RUNNER: [(&str, &str); 14] = [
    ("QUORATE_RUNNER", include_str!("python/runner.py")),
    ("QUORATE_RUNNER_batches", include_str!("python/_quorate_job/batches.py")),
    ("QUORATE_RUNNER_files", include_str!("python/_quorate_job/files.py")),
    ("QUORATE_RUNNER_functions", include_str!("python/_quorate_job/functions.py")),
    ("QUORATE_RUNNER_inputs", include_str!("python/_quorate_job/inputs.py")),
    ("QUORATE_RUNNER_layout", include_str!("python/_quorate_job/layout.py")),
    ("QUORATE_RUNNER_neighbours", include_str!("python/_quorate_job/neighbours.py")),
    ("QUORATE_RUNNER_output", include_str!("python/_quorate_job/output.py")),
    ("QUORATE_RUNNER_pairs", include_str!("python/_quorate_job/pairs.py")),
    ("QUORATE_RUNNER_report", include_str!("python/_quorate_job/report.py")),
    ("QUORATE_RUNNER_tables", include_str!("python/_quorate_job/tables.py")),
    ("QUORATE_RUNNER_tasks", include_str!("python/_quorate_job/tasks.py")),
    ("QUORATE_RUNNER_text", include_str!("python/_quorate_job/text.py")),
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
