//! Panics of actors are reported, and a failure has a timeline with the log lines of its processes.

use std::cell::Cell;
use std::future::pending;
use std::io::Write;
use std::process::Command;
use std::sync::Arc;

use actix_supervision::{Child, FutureActor, Tree};
use parking_lot::Mutex;
use quorate::sim::{Process, Simulation, TestCluster, stop_requested};
use tracing::{Instrument, Level, Span};

use super::{assert_has, pause, report_of};

/// The environment variable that tells a test to run the part that needs its own process.
const CHILD: &str = "REPORTS_CHILD";

fn simulation() -> Simulation {
    Simulation::new().seeds(0..1).nodes(1)
}

/// Runs the current test in a new process, and returns its standard error. In that process, it runs `child`.
pub(super) fn in_new_process(child: impl FnOnce()) -> Option<String> {
    in_new_process_with(&[], child)
}

/// Like [`in_new_process`], with options for the test harness.
fn in_new_process_with(options: &[&str], child: impl FnOnce()) -> Option<String> {
    if std::env::var_os(CHILD).is_some() {
        child();
        return None;
    }
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", std::thread::current().name().unwrap()]).args(options).env(CHILD, "1");
    let output = command.env_remove("QUORATE_SEED").env_remove("RUST_TEST_NOCAPTURE").output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    let stdout = text(output.stdout);
    assert!(output.status.success() && stdout.contains("1 passed"), "{stdout}");
    Some(text(output.stderr))
}

/// Starts a process whose actor logs, and panics 12 s after each start.
fn sweeper(cluster: &TestCluster) -> Process {
    cluster.process("app", async |_| {
        let sweep = async || {
            pause(12_000).await;
            tracing::info!("sweeping");
            panic!("broom {} is missing", fastrand::u32(..))
        };
        let sweeper = Child::new("sweeper", move |_| FutureActor::new(sweep()));
        Tree::new("app").child(sweeper).start().await?.run_until(pending::<()>()).await
    })
}

async fn inject_a_panic(cluster: TestCluster) {
    let app = sweeper(&cluster);
    pause(1000).await;
    app.crash_actor("app/sweeper").await;
    pause(1000).await;
}

async fn wait_for_panics(cluster: TestCluster) {
    sweeper(&cluster);
    pause(30_000).await;
}

#[test]
fn a_passing_test_prints_a_real_panic_once_for_all_seeds() {
    let child = || {
        simulation().run(inject_a_panic);
        // This hook is installed after the simulation's hook, and must not hide panics from it.
        actix_supervision::install_panic_hook();
        simulation().seeds(4..7).run(wait_for_panics);
    };
    let Some(printed) = in_new_process(child) else { return };
    assert_eq!(printed.lines().count(), 1, "{printed}");
    let panic = "the actor app/sweeper of app panicked at tests/store/kit/reports.rs";
    assert_has(&printed, &["a_passing_test", "in 3 of 3 seeds", "QUORATE_SEED=4", panic, "broom", "strict"]);
}

#[test]
fn a_strict_test_fails_at_the_first_real_panic() {
    simulation().strict().run(inject_a_panic);
    let report = report_of(simulation().strict(), wait_for_panics);
    let panic = "the actor app/sweeper of app panicked at";
    assert_has(
        &report,
        &["failed at 12.", panic, "Timeline:", "app: INFO sweeping", panic, "in the same way"],
    );
    assert_eq!(report.matches("sweeping").count(), 1, "{report}");
}

#[test]
fn a_strict_run_ends_with_the_panic() {
    let went_on = Cell::new(false);
    report_of(simulation().strict(), async |cluster| {
        wait_for_panics(cluster).await;
        went_on.set(true);
    });
    assert!(!went_on.get());
}

#[test]
fn a_report_begins_with_the_first_panic_and_says_why_the_run_was_started_over() {
    let report = report_of(simulation(), async |cluster| {
        let program = async |_| tokio::spawn(async { assert_eq!("tea", "", "out of tea") }).await.unwrap();
        cluster.process("service", program).finished().await;
    });
    let parts = [
        " s: in the process service, a task panicked at tests/store/kit/reports.rs",
        "out of tea",
        "After that: service panicked",
        "started over, because service called `tokio::spawn`",
        "7 days ahead",
        "Timeline:",
        "failed in the same way",
        "QUORATE_SEED=0",
    ];
    assert_has(&report, &parts);
}

#[test]
fn a_passing_test_prints_a_stop_that_hangs_but_not_the_errors_of_its_programs() {
    let child = || {
        simulation().run(async |cluster| {
            let fails = Cell::new(true);
            let flaky = async move |_| if fails.take() { Err("not yet") } else { Ok(()) };
            let clean = cluster.process("clean", async |_| stop_requested().await);
            let stuck = cluster.process("stuck", async |_| {
                stop_requested().await;
                pending::<()>().await
            });
            cluster.process("flaky", flaky).finished().await;
            clean.stop().await;
            stuck.stop().await;
        });
    };
    let Some(printed) = in_new_process_with(&["--nocapture"], child) else { return };
    assert_eq!(printed.lines().count(), 1, "{printed}");
    assert_has(&printed, &["stuck has called `stop_requested`, but had to be killed"]);
}

#[test]
fn the_timeline_has_faults_panics_and_log_lines_in_virtual_time() {
    let runs = Cell::new(0);
    let report = report_of(simulation(), async |cluster| {
        let app = sweeper(&cluster);
        cluster.process("clock", async |_| {
            pause(20_000).await;
            tracing::debug!(hour = 12, bell = "big", "it\nstrikes");
        });
        pause(15_000).await;
        app.kill().await;
        tracing::warn!("no more sweeps");
        pause(10_000).await;
        // The lines must be those of the run that has failed.
        assert!(runs.replace(1) > 0, "it is dusty");
    });
    let lines = [
        "Timeline:\n  12.",
        " s  app: INFO sweeping\n  12.",
        " s  the actor app/sweeper of app panicked",
        "\n  15.",
        " s  app is killed\n",
        " s  the test: WARN no more sweeps\n  20.",
        " s  clock: DEBUG it\\nstrikes hour=12 bell=\"big\"\n",
        " s  the test panicked at tests/store/kit/reports.rs",
        "does NOT repeat",
    ];
    assert_has(&report, &lines);
}

#[test]
fn a_flood_of_log_lines_leaves_a_short_report_with_its_faults() {
    let report = report_of(simulation(), async |cluster| {
        cluster.process("victim", async |_| pending::<()>().await).kill().await;
        tracing::error!("the first sign");
        let long = "x".repeat(2000);
        (0..2000).for_each(|number| tracing::info!("line {number} {long}"));
        Err::<(), _>("flooded")
    });
    let omitted = "(1850 earlier log lines are left out)";
    assert_has(
        &report,
        &[omitted, "victim is killed", "the first sign", "line 1850 x", "line 1999 x", "x...\n"],
    );
    assert!(report.len() < 100_000, "{} bytes", report.len());
}

#[derive(Clone, Default)]
struct Written(Arc<Mutex<Vec<u8>>>);

impl Write for Written {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().write(bytes)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

impl Written {
    fn subscriber(&self, level: Level) -> impl tracing::Subscriber + Send + Sync + use<> {
        let written = self.clone();
        tracing_subscriber::fmt()
            .with_ansi(false)
            .with_max_level(level)
            .with_writer(move || written.clone())
            .finish()
    }

    fn text(&self) -> String {
        String::from_utf8(self.0.lock().clone()).unwrap()
    }
}

async fn log_an_order(cluster: TestCluster) -> Result<(), &'static str> {
    let program = async |_| {
        let ship = async {
            Span::current().record("id", 7);
            tracing::debug!("packed");
            tracing::info!("shipped");
        };
        ship.instrument(tracing::info_span!("order", id = tracing::field::Empty)).await;
    };
    cluster.process("shop", program).finished().await;
    Err("lost")
}

#[track_caller]
fn assert_both_have_the_order(report: &str, written: &Written, runs: usize) {
    assert_has(report, &["shop: DEBUG packed", "shop: INFO shipped"]);
    let text = written.text();
    let shipped = text.lines().filter(|line| line.contains("order{id=7}") && line.ends_with("shipped"));
    assert_eq!((shipped.count(), text.contains("packed")), (runs, false), "{text}");
}

#[test]
fn the_subscriber_of_the_test_gets_the_lines_and_spans_that_it_asks_for() {
    let written = Written::default();
    let run = || report_of(simulation(), log_an_order);
    let report = tracing::subscriber::with_default(written.subscriber(Level::INFO), run);
    assert_both_have_the_order(&report, &written, 2);
}

#[test]
fn a_subscriber_may_be_installed_during_a_run() {
    in_new_process(|| {
        let written = Written::default();
        let report = report_of(simulation(), async |cluster| {
            let _ = tracing::subscriber::set_global_default(written.subscriber(Level::INFO));
            log_an_order(cluster).await
        });
        assert_both_have_the_order(&report, &written, 2);
    });
}

#[test]
fn another_thread_neither_hides_a_line_nor_adds_its_own() {
    in_new_process(|| {
        let log = |text: &str| tracing::info!("{text}");
        let report = report_of(simulation(), async |_| {
            std::thread::spawn(move || log("from elsewhere")).join().unwrap();
            log("from here");
            Err::<(), _>("done")
        });
        assert!(report.contains("from here") && !report.contains("from elsewhere"), "{report}");
    });
}
