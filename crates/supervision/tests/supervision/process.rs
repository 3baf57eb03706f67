//! Tests the faults that end the process. Each test runs itself again in a process of its own.

use std::process::{Command, Output};
use std::time::Duration;

use actix::prelude::*;
use actix_supervision::{Child, EXIT_CODE, Place, Tree};
use tokio::time::sleep;

use crate::support::{ms, no_restarts, paused};
use crate::worker::{Do, SECOND, Worker, worker};

const CHILD_PROCESS: &str = "SUPERVISION_TEST_CHILD_PROCESS";

/// Long enough for any machine to end the process first.
const LONG: Duration = Duration::from_secs(120);

/// Runs `program` in a new process, and checks that the process ends with the exit code and this reason.
fn assert_ends(reason: &str, program: impl FnOnce()) {
    if std::env::var_os(CHILD_PROCESS).is_some() {
        return program();
    }
    let name = std::thread::current().name().expect("a test's thread has its name").to_owned();
    let mut command = Command::new(std::env::current_exe().expect("the path of this program"));
    let Output { status, stderr, .. } =
        command.args(["--exact", &name]).env(CHILD_PROCESS, "1").output().expect("it starts");
    let stderr = String::from_utf8_lossy(&stderr);
    assert_eq!(status.code(), Some(EXIT_CODE), "{stderr}");
    assert!(stderr.contains(reason) && stderr.contains("; the process ends"), "{stderr}");
}

#[test]
fn a_root_that_gives_up_unobserved() {
    assert_ends("the supervision tree top failed: restart limit reached: hung", || {
        paused(async {
            let (child, a) = worker("a");
            drop(Tree::new("top").policy(no_restarts()).child(child).start().await.expect("it starts"));
            a.tell(Do::WaitForever).expect("there is room");
            sleep(LONG).await;
        });
    });
}

#[test]
fn a_root_that_panics_unobserved() {
    assert_ends("the supervision tree top failed: panicked: why", || {
        paused(async {
            let app = Tree::new("top").start().await.expect("it starts");
            app.registry().crash("top", "why").expect("it runs");
            sleep(LONG).await;
        });
    });
}

#[test]
fn a_root_that_is_observed_returns_its_failure() {
    paused(async {
        let app = Tree::new("top").start().await.expect("it starts");
        app.registry().crash("top", "why").expect("it runs");
        assert!(app.run_until(sleep(LONG)).await.is_err());
        let broken = Child::fallible("a", |_| Err::<Worker, _>("never"));
        assert!(Tree::new("top").child(broken).start().await.is_err());
    });
}

#[test]
fn a_blocked_handler() {
    assert_ends("a thread is blocked for 200ms", || {
        System::new().block_on(async {
            let (child, a) = worker("a");
            let below = Tree::new("below").place(Place::On(Arbiter::new().handle())).child(child);
            drop(Tree::new("top").child(below).start_with_watchdog(ms(200)).await.expect("it starts"));
            a.ask(Do::BlockThread(LONG)).await.expect("it answers");
        });
    });
}

#[test]
fn a_blocked_factory() {
    assert_ends("a thread is blocked", || {
        System::new().block_on(async {
            let child = Child::fallible("a", |_| {
                std::thread::sleep(LONG);
                Err::<Worker, _>("too late")
            });
            let _ = Tree::new("top").policy(no_restarts()).child(child).start_with_watchdog(ms(200)).await;
        });
    });
}

#[test]
fn a_blocked_root() {
    assert_ends("top: a thread is blocked", || {
        System::new().block_on(async {
            let app = Tree::new("top").start_with_watchdog(ms(200)).await.expect("it starts");
            app.registry().block("top", LONG).expect("it runs");
            sleep(SECOND).await;
        });
    });
}

#[test]
fn a_thread_that_is_blocked_before_its_supervisor_starts() {
    assert_ends("a thread is blocked", || {
        System::new().block_on(async {
            let arbiter = Arbiter::new();
            let (blocking, blocked) = tokio::sync::oneshot::channel();
            arbiter.spawn_fn(move || {
                blocking.send(()).expect("the test waits");
                std::thread::sleep(LONG);
            });
            blocked.await.expect("the arbiter runs");
            let below = Tree::new("below").place(Place::On(arbiter.handle()));
            let _ = Tree::new("top").child(below).start_with_watchdog(ms(200)).await;
        });
    });
}

#[test]
fn a_worker_of_a_pool_that_blocks_a_shutdown() {
    assert_ends("top/pool/1: a thread is blocked", || {
        System::new().block_on(async {
            let (child, pool) = worker("pool");
            let tree = Tree::new("top").child(child.shutdown_timeout(ms(10)).pool(1));
            // With a shorter limit, a stall of this thread on a busy machine would be reported first.
            let app = tree.start_with_watchdog(3 * SECOND).await.expect("it starts");
            pool.tell(Do::BlockThread(LONG)).expect("there is room");
            while pool.metrics().queued > 0 {
                sleep(ms(1)).await;
            }
            app.shutdown().await.expect("it stops");
        });
    });
}
