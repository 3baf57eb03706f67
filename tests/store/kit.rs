//! The kit with which users test their services. These tests use only public items.

mod bugs;
mod clocks;
mod machines;
mod processes;
mod repeats;
mod reports;
mod stops;
mod tasks;

use std::fmt::Debug;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::Termination;
use std::time::Duration;

use quorate::sim::{Simulation, TestCluster};

async fn pause(ms: u64) {
    tokio::time::sleep(Duration::from_millis(ms)).await;
}

/// Runs a test that must fail, and returns the report.
fn report_of<T: Termination + Debug>(simulation: Simulation, test: impl AsyncFn(TestCluster) -> T) -> String {
    let panic = catch_unwind(AssertUnwindSafe(|| simulation.run(test))).expect_err("no seed has failed");
    *panic.downcast().expect("a report is a string")
}

#[track_caller]
fn assert_has(report: &str, parts: &[&str]) {
    let mut rest = report;
    for part in parts {
        let Some((_, after)) = rest.split_once(part) else {
            panic!("{part:?} is missing or misplaced in:\n{report}")
        };
        rest = after;
    }
}
