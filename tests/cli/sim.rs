//! Tests of `quorate sim`.

use std::time::Duration;

use quorate::internal::sim::{RunPlan, run};

/// Another process has other memory addresses and another environment, which must not influence the run.
#[test]
fn the_same_seed_gives_the_same_run_in_another_process() {
    let plan = RunPlan { duration: Duration::from_secs(5), ..RunPlan::new(7) };
    let output = std::process::Command::new(env!("CARGO_BIN_EXE_quorate"))
        .args(["sim", "--seed", "7", "--duration", "5s", "--json"])
        .output()
        .expect("the binary runs");
    let printed: serde_json::Value = serde_json::from_slice(&output.stdout).expect("the output is JSON");
    assert_eq!(printed["hash"], format!("{:016x}", run(&plan).hash), "{printed}");
}
