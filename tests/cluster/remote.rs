//! Remote actors in real processes: faults and permissions.
//!
//! For a longer run: `QUORATE_FAULT_SECONDS=300 cargo test --test cluster remote::three -- --nocapture`

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::process::{self, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{self, Poll, ready};
use std::time::{Duration, Instant};

use actix::prelude::*;
use actix_supervision::{Child, Registry, Tree};
use common::wait::{wait_for, wait_until};
use common::{Cluster, quorate, run, signal};
use quorate::internal::sim::messaging::{self, Event, PLANS, Program};
use quorate::net::transport::{Acceptor, BoxFuture, Incoming, Stream, TcpTransport, Transport};
use quorate::remote::{Bridge, BridgeOptions, Error, Presence, Reason, RemoteMessage};
use quorate::{Client, ClientOptions};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, ReadBuf};
use tokio::signal::unix::{SignalKind, signal as on_signal};
use tokio::time::{Sleep, sleep};

use crate::random_faults::Run;

/// Makes the test a process of the program, and has its file of events, its number, its time to live in seconds, and
/// the addresses of the nodes.
const PROCESS: &str = "QUORATE_TEST_REMOTE_PROCESS";
const LOCK: &str = "app/planner/{app/planner}/singleton";

/// Whether this process receives nothing from the network.
static IS_CUT_OFF: AtomicBool = AtomicBool::new(false);

/// TCP that stops reading while [`IS_CUT_OFF`] is set. It also wraps acceptors and readers.
struct Cuttable<T>(T, Option<Pin<Box<Sleep>>>);

fn cuttable(stream: Stream) -> Stream {
    Stream { reader: Box::new(Cuttable(stream.reader, None)), ..stream }
}

impl Transport for Cuttable<TcpTransport> {
    fn dial<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(async { self.0.dial(address).await.map(cuttable) })
    }

    fn bind<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Acceptor>>> {
        Box::pin(async { Ok(Box::new(Cuttable(self.0.bind(address).await?, None)) as Box<dyn Acceptor>) })
    }
}

impl Acceptor for Cuttable<Box<dyn Acceptor>> {
    fn local_address(&self) -> String {
        self.0.local_address()
    }

    fn accept(&mut self) -> BoxFuture<'_, io::Result<Incoming>> {
        Box::pin(async { Ok(cuttable(self.0.accept().await?.stream.await?).into()) })
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for Cuttable<R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut task::Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while IS_CUT_OFF.load(Ordering::Relaxed) {
            ready!(self.1.insert(Box::pin(sleep(Duration::from_millis(50)))).as_mut().poll(cx));
        }
        Pin::new(&mut self.0).poll_read(cx, buffer)
    }
}

/// Runs the program until SIGTERM. SIGUSR1 injects a panic, and SIGUSR2 cuts or restores the network.
async fn serve(task: &str) {
    let [mut terminate, mut panic, mut cut] =
        [SignalKind::terminate(), SignalKind::user_defined1(), SignalKind::user_defined2()]
            .map(|kind| on_signal(kind).unwrap());
    let mut words = task.split(',');
    let file = File::create(words.next().unwrap()).unwrap();
    let [number, ttl] = [(); 2].map(|()| words.next().unwrap().parse().unwrap());
    let record = move |event: Event| {
        (&file).write_all((serde_json::to_string(&event).unwrap() + "\n").as_bytes()).unwrap();
    };
    let transport = Arc::new(Cuttable(TcpTransport, None));
    let client = Client::connect(ClientOptions { transport, ..ClientOptions::new(words) }).await.unwrap();
    let mut options = BridgeOptions::default();
    options.ttl = Duration::from_secs(ttl);
    let program = Program::start(client, number, options, Arc::new(record)).await;
    loop {
        tokio::select! {
            _ = terminate.recv() => break,
            _ = panic.recv() => program.inject_panic(&mut fastrand::Rng::new()),
            _ = cut.recv() => drop(IS_CUT_OFF.fetch_not(Ordering::Relaxed)),
        }
    }
    program.tree.shutdown().await;
}

/// A process that runs [`serve`]. Dropping it kills it.
struct Process {
    child: process::Child,
    number: u64,
    file: PathBuf,
}

impl Process {
    async fn start(cluster: &Cluster, directory: &Path, ttl: u64) -> Process {
        let number = fastrand::u64(..);
        let file = directory.join(number.to_string());
        let test = std::thread::current().name().expect("a test's thread has its name").to_owned();
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", &test]).stdout(Stdio::null());
        command.env(PROCESS, format!("{},{number},{ttl},{}", file.display(), cluster.addresses.join(",")));
        let process = Process { child: command.spawn().unwrap(), number, file };
        wait_until("a process to handle signals", async || process.file.exists()).await;
        process
    }

    fn signal(&self, number: i32) {
        assert!(signal(self.child.id(), number));
    }

    async fn stop(&mut self) {
        self.signal(libc::SIGTERM);
        assert!(wait_for("a process to stop", async || self.child.try_wait().unwrap()).await.success());
    }

    /// Waits for new answers from both names.
    async fn wait_for_answers(&self) {
        let known = read_events(&self.file).len();
        let has_answers = async || messaging::has_answers(&read_events(&self.file)[known..], self.number);
        wait_until("both names to answer", has_answers).await;
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn read_events(file: &Path) -> Vec<Event> {
    fs::read_to_string(file).unwrap().lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
}

#[actix::test]
async fn three_processes_that_fail_deliver_at_most_once_and_have_one_fenced_writer() {
    if let Ok(task) = std::env::var(PROCESS) {
        return serve(&task).await;
    }
    let Run { seconds, seed, .. } = Run::from_environment(8);
    let mut rng = fastrand::Rng::with_seed(seed);
    let cluster = Cluster::start(3, "");
    let directory = tempfile::tempdir().unwrap();
    let start = async || Process::start(&cluster, directory.path(), 2).await;
    let mut processes = [start().await, start().await, start().await];

    let began = Instant::now();
    let mut faults = 0;
    while began.elapsed().as_secs() < seconds {
        sleep(Duration::from_millis(rng.u64(300..1500))).await;
        let duration = Duration::from_millis(rng.u64(..4000));
        let victim = &mut processes[rng.usize(..3)];
        assert_eq!(victim.child.try_wait().unwrap(), None, "a process has failed");
        match faults % 5 {
            0 => *victim = start().await,
            1 => {
                victim.stop().await;
                *victim = start().await;
            }
            2 => victim.signal(libc::SIGUSR1),
            kind => {
                let (begin, end) =
                    if kind == 3 { (libc::SIGSTOP, libc::SIGCONT) } else { (libc::SIGUSR2, libc::SIGUSR2) };
                victim.signal(begin);
                // Two equal signals that are pending together count as one.
                sleep(duration + Duration::from_secs(1)).await;
                victim.signal(end);
            }
        }
        faults += 1;
    }
    for process in &processes {
        process.wait_for_answers().await;
    }
    drop(processes);

    let files = fs::read_dir(directory.path()).unwrap();
    let events: Vec<Event> = files.flat_map(|file| read_events(&file.unwrap().path())).collect();
    let plans =
        cluster.client().await.with_deadline(None).get(PLANS).await.unwrap().unwrap_or_default().value;
    messaging::check(&events, &plans).unwrap();
    let count = |is_kind: fn(&Event) -> bool| events.iter().filter(|event| is_kind(event)).count();
    let mut tenures: Vec<&[u8]> =
        plans.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()).collect();
    tenures.dedup();
    println!(
        "{faults} faults, {} tenures; {} messages handled, {} not delivered, {} unknown",
        tenures.len(),
        count(|event| matches!(event, Event::Handled(..))),
        count(|event| matches!(event, Event::NotDelivered(_))),
        count(|event| matches!(event, Event::Maybe(_))),
    );
}

#[actix::test]
async fn a_holder_that_stops_cleanly_has_released_its_lock() {
    if let Ok(task) = std::env::var(PROCESS) {
        return serve(&task).await;
    }
    let cluster = Cluster::start(1, "");
    let client = cluster.client().await.with_deadline(None);
    let directory = tempfile::tempdir().unwrap();
    let mut first = Process::start(&cluster, directory.path(), 60).await;
    first.wait_for_answers().await;
    let second = Process::start(&cluster, directory.path(), 60).await;
    let status = async || client.lock_status(LOCK).await.unwrap();
    let before =
        wait_for("the successor to wait", async || Some(status().await).filter(|it| it.waiting == 1)).await;
    first.stop().await;
    // The lease would have lasted for at least another 40 s.
    let after = status().await;
    assert!(after.waiting == 0 && after.holder != before.holder, "{after:?}");
    second.wait_for_answers().await;
}

#[derive(Message, Serialize, Deserialize)]
#[rtype(result = "()")]
struct Ping;

impl RemoteMessage for Ping {
    const NAME: &str = "ping";
}

struct Pong;

impl Actor for Pong {
    type Context = Context<Pong>;
}

impl Handler<Ping> for Pong {
    type Result = ();

    fn handle(&mut self, _: Ping, _: &mut Context<Pong>) {}
}

#[actix::test]
async fn the_rights_of_the_store_decide_who_serves_and_who_calls() {
    let cluster = Cluster::start_secure(1, "");
    let certificates = cluster.certificates.as_ref().unwrap();
    let registry = Registry::new(0);
    let connect = async |name: &str, rights: &[&str]| {
        let transport = certificates.transport(&certificates.authority().join("ca.crt"));
        let token = cluster.add_user(name, rights).as_str().into();
        let client = Client::connect(ClientOptions { transport, token, ..cluster.options() }).await.unwrap();
        let bridge = Bridge::bind(&client, BridgeOptions::default()).await.unwrap();
        let tree = Tree::new(name).on_give_up(|_| {}).child(bridge.child()).start_in(&registry);
        (bridge, tree)
    };
    let remove = |name| {
        let mut command = quorate(&cluster.addresses, &["user", "remove", name, "--timeout", "60s"]);
        let (code, _, stderr) = run(command.env("QUORATE_CERTIFICATES", certificates.node()));
        assert_eq!(code, Some(0), "{stderr}");
    };
    let provide = |bridge: &Bridge| {
        let pong = Child::new("pong", |_| Pong);
        let exposed = bridge.expose("calc", &pong.address()).accept::<Ping>();
        Tree::new("calc")
            .child(pong)
            .child(exposed)
            .child(bridge.singleton("calc/one", |_| Pong).accept::<Ping>())
    };
    let ping = async |bridge: &Bridge| bridge.remote("calc").with_deadline(None).ask(Ping).await;
    let is_denied = |outcome| matches!(outcome, Err(Error::NotDelivered(Reason::Denied(_))));

    let may_call = ["--read", "calc/{calc}/providers/", "--write", "calc/{calc}/callers/"];
    let (caller, callers_tree) = connect("caller", &may_call).await;
    let (reader, _) = connect("reader", &["--read", "calc/"]).await;
    let (stranger, _) = connect("stranger", &["--write", "other/"]).await;
    assert!(is_denied(ping(&reader).await) && is_denied(ping(&stranger).await));

    drop(callers_tree.start_child(provide(&caller)));
    for child in ["expose-calc", "singleton-calc%2Fone/campaign"] {
        let failure = async || registry.status(&format!("caller/calc/{child}"))?.last_exit;
        let failure = wait_for("a caller to fail as a provider", failure).await.to_string();
        assert!(failure.contains("may not"), "{failure}");
    }
    callers_tree.stop_child("calc").await.unwrap();
    assert_eq!(reader.members("calc").await.unwrap().next().await.unwrap(), []);

    let (provider, providers_tree) = connect("provider", &["--write", "calc/"]).await;
    providers_tree.start_child(provide(&provider).unlimited_restarts()).await.unwrap();
    ping(&caller).await.unwrap();
    remove("caller");
    wait_until("the caller to be denied", async || is_denied(ping(&caller).await)).await;
    wait_until("its connection to end", async || provider.tasks() == 0).await;

    let (other, _) = connect("other", &may_call).await;
    let mut monitor = other.remote::<Ping>("calc").monitor();
    while !matches!(monitor.next().await.unwrap(), Presence::Connected(_)) {}
    remove("provider");
    while monitor.next().await.unwrap() != Presence::Gone {}
}
