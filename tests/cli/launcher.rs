//! The launcher with real processes. Shell scripts take the role of the nodes.

use std::io::{BufRead, BufReader, Read, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use actix_supervision::restart::RestartPolicy;
use quorate::internal::launcher::{Console, Launcher, Notice, Order, Outcome, Settings};
use quorate::logic::ids::NodeId;
use tokio::sync::mpsc;

/// Sends everything that is written to the console to a channel.
struct Output(mpsc::UnboundedSender<String>);

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        let _ = self.0.send(String::from_utf8_lossy(bytes).into_owned());
        Ok(bytes.len())
    }
    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// A running launcher.
struct Launch {
    notices: mpsc::UnboundedReceiver<Notice>,
    output: mpsc::UnboundedReceiver<String>,
    orders: mpsc::Sender<Order>,
    outcome: tokio::task::JoinHandle<Outcome>,
}

/// Starts one node for each script.
fn launch(scripts: &'static [&'static str], policy: RestartPolicy, stop_timeout: Duration) -> Launch {
    launch_in(Path::new("."), scripts, policy, stop_timeout)
}

/// Starts one node for each script, which runs in this directory.
fn launch_in(
    dir: &Path,
    scripts: &'static [&'static str],
    policy: RestartPolicy,
    stop_timeout: Duration,
) -> Launch {
    let (sender, output) = mpsc::unbounded_channel();
    let console = Console::start(Output(sender), false).expect("a thread");
    let (notify, notices) = mpsc::unbounded_channel();
    let (orders, inbox) = mpsc::channel(4);
    let nodes: Vec<NodeId> = (1..=scripts.len() as u64).map(NodeId).collect();
    let dir = dir.to_owned();
    let command = move |node: NodeId| {
        let mut command = Command::new("/bin/sh");
        command.current_dir(&dir).arg("-c").arg(scripts[node.0 as usize - 1]);
        command
    };
    let launcher = Launcher::new(&nodes, command, Settings { policy, stop_timeout }, console, notify);
    let outcome = tokio::task::spawn_local(launcher.run(inbox));
    Launch { notices, output, orders, outcome }
}

impl Launch {
    async fn notice(&mut self) -> Notice {
        self.notices.recv().await.expect("the launcher lives")
    }

    /// Waits for the next output.
    async fn line(&mut self) -> String {
        self.output.recv().await.expect("the launcher lives")
    }

    async fn end(mut self) -> (Vec<Notice>, Vec<NodeId>) {
        let outcome = self.outcome.await.expect("the launcher does not panic");
        let mut rest = Vec::new();
        while let Some(notice) = self.notices.recv().await {
            rest.push(notice);
        }
        (rest, outcome.left_down)
    }
}

/// Restarts without a delay, at most twice an hour.
fn immediate_restarts() -> RestartPolicy {
    RestartPolicy::intensity(2, Duration::from_secs(3600)).delays(
        Duration::ZERO,
        Duration::ZERO,
        Duration::ZERO,
    )
}

const LONG: Duration = Duration::from_secs(3600);

async fn local<T>(test: impl Future<Output = T>) -> T {
    tokio::task::LocalSet::new().run_until(test).await
}

/// Restarts without a delay, at most twice a millisecond.
fn frequent_restarts() -> RestartPolicy {
    RestartPolicy { window: Duration::from_millis(1), ..immediate_restarts() }
}

#[tokio::test]
async fn a_failed_node_is_restarted_more_slowly_after_it_failed_too_often() {
    local(async {
        let mut launch = launch(&["kill -9 $$"], frequent_restarts(), LONG);
        for number in 1..=5 {
            let Notice::Started { generation, .. } = launch.notice().await else {
                panic!("it is not started")
            };
            assert_eq!(generation, number);
            let Notice::Failed { ending, too_often, .. } = launch.notice().await else {
                panic!("it is left down")
            };
            assert!(ending.what.starts_with("was killed by signal 9"), "{ending}");
            assert_eq!(too_often, number > 2, "start {number}");
        }
        drop(launch.orders);
        let outcome = launch.outcome.await.expect("the launcher does not panic");
        assert_eq!(outcome.left_down, [NodeId(1)], "it was down at the end");
    })
    .await;
}

/// The launcher ends when all nodes are down, so a second node keeps running.
const SECOND_NODE: &str = "exec sleep 3600";

impl Launch {
    /// Waits for the next notice about the first node.
    async fn first_node_notice(&mut self) -> Notice {
        loop {
            match self.notice().await {
                Notice::Started { node: NodeId(2), .. } => {}
                notice => return notice,
            }
        }
    }
}

#[tokio::test]
async fn a_node_with_damaged_data_stays_down_until_a_retry_is_requested() {
    local(async {
        let dir = tempfile::tempdir().expect("a directory");
        let scripts = &["[ -e repaired ] || exit 65; exec sleep 3600", SECOND_NODE];
        let mut launch = launch_in(dir.path(), scripts, frequent_restarts(), LONG);
        for generation in 1..=2 {
            let started = launch.first_node_notice().await;
            assert!(matches!(started, Notice::Started { generation: found, .. } if found == generation));
            assert!(matches!(launch.first_node_notice().await, Notice::LeftDown { .. }));
            if generation == 2 {
                std::fs::write(dir.path().join("repaired"), "").expect("written");
            }
            launch.orders.send(Order::Retry).await.expect("it listens");
        }
        assert!(matches!(launch.first_node_notice().await, Notice::Started { generation: 3, .. }));
        drop(launch.orders);
        let outcome = launch.outcome.await.expect("the launcher does not panic");
        assert_eq!(outcome.left_down, []);
    })
    .await;
}

#[tokio::test]
async fn a_node_that_ran_before_is_restarted_after_usage_errors() {
    local(async {
        let dir = tempfile::tempdir().expect("a directory");
        // This happens if the network interface is down at the second start, and up again at the third.
        const FIRST: &str = "case $(ls) in '') >1; exit 1;; 1) >2; exit 2;; esac; exec sleep 3600";
        let scripts = &[FIRST, SECOND_NODE];
        let mut launch = launch_in(dir.path(), scripts, immediate_restarts(), LONG);
        for code in [1, 2] {
            assert!(matches!(launch.first_node_notice().await, Notice::Started { .. }));
            let failed = launch.first_node_notice().await;
            let Notice::Failed { ending, .. } = &failed else { panic!("{failed}") };
            assert_eq!(ending.code, Some(code));
        }
        assert!(matches!(launch.first_node_notice().await, Notice::Started { generation: 3, .. }));
        drop(launch.orders);
        launch.outcome.await.expect("the launcher does not panic");
    })
    .await;
}

#[tokio::test]
async fn every_start_gets_the_same_input() {
    local(async {
        let (sender, mut output) = mpsc::unbounded_channel();
        let console = Console::start(Output(sender), false).expect("a thread");
        let (notify, _notices) = mpsc::unbounded_channel();
        let (orders, inbox) = mpsc::channel(4);
        let count = |_| {
            let mut command = Command::new("/bin/sh");
            command.args(["-c", "wc -c; exit 1"]);
            command
        };
        let settings = Settings { policy: immediate_restarts(), stop_timeout: LONG };
        // More than fits into a pipe.
        let input = vec![b'x'; 200_000];
        let launcher = Launcher::new(&[NodeId(1)], count, settings, console, notify).input(input);
        let launch = tokio::task::spawn_local(launcher.run(inbox));
        for _ in 0..3 {
            assert_eq!(output.recv().await.expect("a line"), "n1 | 200000\n");
        }
        drop(orders);
        launch.await.expect("the launcher does not panic");
    })
    .await;
}

#[tokio::test]
async fn nodes_with_a_bad_configuration_or_damaged_data_stay_down_while_the_others_run() {
    local(async {
        let scripts = &["echo 'bad key' >&2; exit 2", "exec sleep 3600", "echo 'record 7' >&2; exit 65"];
        let mut launch = launch(scripts, immediate_restarts(), LONG);
        let mut down = Vec::new();
        while down.len() < 2 {
            match launch.notice().await {
                Notice::Started { generation: 1, .. } => {}
                Notice::LeftDown { node, advice, .. } => down.push((node, advice)),
                other => panic!("{other:?}"),
            }
        }
        down.sort();
        assert!(down[0].0 == NodeId(1) && down[0].1.ends_with("its last output: bad key"), "{down:?}");
        assert!(down[1].0 == NodeId(3) && down[1].1.ends_with("its last output: record 7"), "{down:?}");

        launch.orders.send(Order::Stop).await.expect("it listens");
        let (notices, left_down) = launch.end().await;
        assert!(matches!(notices[..], [Notice::Stopped { node: NodeId(2), .. }]), "{notices:?}");
        assert_eq!(left_down, [NodeId(1), NodeId(3)]);
    })
    .await;
}

#[tokio::test]
async fn a_node_that_ignores_sigterm_is_killed_after_the_timeout() {
    local(async {
        // An ignored signal stays ignored across exec.
        let mut launch = launch(
            &["trap '' TERM; echo ready; exec sleep 3600"],
            immediate_restarts(),
            Duration::from_millis(20),
        );
        assert_eq!(launch.line().await, "n1 | ready\n");
        launch.orders.send(Order::Stop).await.expect("it listens");
        let (notices, left_down) = launch.end().await;
        assert!(matches!(notices[1], Notice::Overdue { node: NodeId(1) }), "{notices:?}");
        let Notice::Stopped { ending, .. } = &notices[2] else { panic!("{notices:?}") };
        assert!(ending.what.contains("signal 9"), "{ending}");
        assert_eq!(left_down, []);
    })
    .await;
}

#[tokio::test]
async fn a_kill_order_does_not_wait_for_the_timeout() {
    local(async {
        let mut launch = launch(&["trap '' TERM; echo ready; exec sleep 3600"], immediate_restarts(), LONG);
        assert_eq!(launch.line().await, "n1 | ready\n");
        launch.orders.send(Order::Stop).await.expect("it listens");
        launch.orders.send(Order::Kill).await.expect("it listens");
        let (notices, _) = launch.end().await;
        assert!(matches!(notices[1], Notice::Stopped { .. }), "{notices:?}");
    })
    .await;
}

#[tokio::test]
async fn a_stop_order_cancels_a_pending_restart() {
    local(async {
        let slow = RestartPolicy::intensity(2, LONG).delays(LONG, LONG, LONG);
        let mut launch = launch(&["exit 1"], slow, LONG);
        assert!(matches!(launch.notice().await, Notice::Started { .. }));
        assert!(matches!(launch.notice().await, Notice::Failed { .. }));
        launch.orders.send(Order::Stop).await.expect("it listens");
        assert_eq!(launch.end().await, (vec![], vec![]));
    })
    .await;
}

#[tokio::test]
async fn output_lines_are_prefixed_with_the_name_of_the_node() {
    local(async {
        let mut launch = launch(
            &["printf 'out\\n'; exec sleep 3600", "printf 'err' >&2; exit 2"],
            immediate_restarts(),
            LONG,
        );
        let mut lines = vec![launch.line().await, launch.line().await];
        lines.sort();
        assert_eq!(lines, ["n1 | out\n", "n2 | err\n"]);
        drop(launch.orders);
        launch.outcome.await.expect("a dropped sender is an order to stop");
    })
    .await;
}

#[tokio::test]
async fn a_child_has_a_process_group_of_its_own() {
    local(async {
        let mut launch =
            launch(&["cut -d' ' -f5 /proc/$$/stat; exec sleep 3600"], immediate_restarts(), LONG);
        let Notice::Started { pid, .. } = launch.notice().await else { panic!("it was not started") };
        assert_eq!(launch.line().await, format!("n1 | {pid}\n"));
        drop(launch.orders);
        launch.outcome.await.expect("it ends");
    })
    .await;
}

#[tokio::test]
async fn a_missing_program_is_reported() {
    local(async {
        let console = Console::start(std::io::sink(), false).expect("a thread");
        let (notify, mut notices) = mpsc::unbounded_channel();
        let (orders, inbox) = mpsc::channel(1);
        orders.send(Order::Stop).await.expect("the channel has capacity");
        let policy = RestartPolicy { max_restarts: 0, ..RestartPolicy::default() };
        let settings = Settings { policy, stop_timeout: LONG };
        let missing = |_| Command::new("/nowhere/quorate");
        let outcome = Launcher::new(&[NodeId(1)], missing, settings, console, notify).run(inbox).await;
        assert_eq!(outcome.left_down, [NodeId(1)]);
        let notice = notices.recv().await.expect("a notice").to_string();
        assert!(notice.starts_with("n1 could not be started: "), "{notice}");
    })
    .await;
}

const LAUNCHER_MARK: &str = "QUORATE_TEST_LAUNCHER_FIFO";

/// Not a test by itself: this is the launcher process that `children_do_not_outlive_the_launcher` kills.
#[tokio::test]
async fn launcher_process() {
    let Ok(fifo) = std::env::var(LAUNCHER_MARK) else { return };
    let console = Console::start(std::io::sink(), false).expect("a thread");
    let (notify, _) = mpsc::unbounded_channel();
    let (_orders, inbox) = mpsc::channel(1);
    let command = move |_| {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", "exec >\"$0\"; echo alive; exec sleep 3600", &fifo]);
        command
    };
    let settings = Settings { policy: immediate_restarts(), stop_timeout: LONG };
    Launcher::new(&[NodeId(1)], command, settings, console, notify).run(inbox).await;
}

#[test]
#[cfg(target_os = "linux")]
fn children_do_not_outlive_the_launcher() {
    let dir = tempfile::tempdir().expect("a directory");
    let fifo = dir.path().join("fifo");
    assert!(Command::new("mkfifo").arg(&fifo).status().expect("mkfifo runs").success());
    let mut launcher = Command::new(std::env::current_exe().expect("this program"))
        .args(["--exact", "launcher::launcher_process", "--nocapture"])
        .env(LAUNCHER_MARK, &fifo)
        .stdout(Stdio::null())
        .spawn()
        .expect("started");
    // Opening blocks until the child has opened its end. Reading reaches the end when the child has exited.
    let mut child = BufReader::new(std::fs::File::open(&fifo).expect("opened"));
    let mut line = String::new();
    child.read_line(&mut line).expect("read");
    assert_eq!(line, "alive\n");
    launcher.kill().expect("killed");
    launcher.wait().expect("reaped");
    let mut rest = Vec::new();
    child.read_to_end(&mut rest).expect("the child is gone");
}
