//! Measures asks between two processes on loopback:
//!
//! `cargo run --release --manifest-path benches/remote/Cargo.toml --target-dir target/remote -- QUORATE [ROUNDS]`
//!
//! `QUORATE` is the program, which runs the node that keeps the names. Each system has a server process, whose actor
//! adds two numbers. The callers run in this process, in a closed loop, and check each reply. Both processes use one
//! thread for this. `quorate::remote` always uses TLS; ractor_cluster and the echo use plain TCP. The echo has one
//! caller, and returns 16 bytes. The systems take turns in each round, and the report has the medians of the rounds.

mod with_echo;
mod with_quorate;
mod with_ractor;

use std::net::TcpListener;
use std::process::{Child, Command, Stdio};
use std::rc::Rc;
use std::time::{Duration, Instant};
use std::{env, fs};

use tokio::task::spawn_local;

const TIME: Duration = Duration::from_secs(1);
const CALLERS: [usize; 2] = [1, 64];

/// A connection to an actor that adds.
trait Adder: 'static {
    async fn add(&self, a: u64, b: u64) -> u64;
}

/// Kills its process when it is dropped.
struct Process(Child);

impl Process {
    fn start(command: &mut Command) -> Process {
        Process(command.stdout(Stdio::null()).spawn().expect("the program starts"))
    }

    fn serve(system: &str, port: u16) -> Process {
        let this = env::current_exe().expect("this program has a path");
        Process::start(Command::new(this).args(["serve", system, &port.to_string()]))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn free_port() -> u16 {
    TcpListener::bind("127.0.0.1:0")
        .and_then(|listener| listener.local_addr())
        .expect("a port is free")
        .port()
}

/// Returns the CPU time of all threads of a process.
fn cpu_time(process: u32) -> Duration {
    let mut clock = 0;
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: both pointers are valid for a write.
    unsafe {
        assert_eq!(libc::clock_getcpuclockid(process as libc::pid_t, &raw mut clock), 0);
        assert_eq!(libc::clock_gettime(clock, &raw mut time), 0);
    }
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// Returns asks per second, the median and the 99th percentile of the latency in µs, and the CPU time per ask in µs.
async fn measure(adder: &Rc<impl Adder>, server: &Process, callers: usize) -> [f64; 4] {
    let both = || cpu_time(std::process::id()) + cpu_time(server.0.id());
    let cpu_before = both();
    let began = Instant::now();
    let call = |adder: Rc<_>| async move {
        let mut latencies = Vec::new();
        let mut sent = Instant::now();
        while sent - began < TIME {
            let number = latencies.len() as u64;
            assert_eq!(Adder::add(&*adder, number, 1).await, number + 1);
            let now = Instant::now();
            latencies.push(now - sent);
            sent = now;
        }
        latencies
    };
    let tasks: Vec<_> = (0..callers).map(|_| spawn_local(call(adder.clone()))).collect();
    let mut latencies = Vec::new();
    for task in tasks {
        latencies.extend(task.await.expect("each reply is right"));
    }
    let asks = latencies.len() as f64;
    let rate = asks / began.elapsed().as_secs_f64();
    let cpu = (both() - cpu_before).as_secs_f64() * 1e6 / asks;
    latencies.sort_unstable();
    let percentile = |percent: usize| latencies[latencies.len() * percent / 100].as_secs_f64() * 1e6;
    [rate, percentile(50), percentile(99), cpu]
}

fn report(system: &str, callers: usize, rounds: &[[f64; 4]]) {
    let [rate, median, slow, cpu] = [0, 1, 2, 3].map(|figure| {
        let mut values: Vec<f64> = rounds.iter().map(|round| round[figure]).collect();
        values.sort_by(f64::total_cmp);
        values[values.len() / 2]
    });
    println!("| {system} | {callers} | {rate:.0} | {median:.1} | {slow:.1} | {cpu:.1} |");
}

async fn compare(program: &str, rounds: usize) {
    let directory = env::temp_dir().join(format!("quorate-remote-bench-{}", std::process::id()));
    fs::create_dir(&directory).expect("the directory can be created");
    let [node_port, ractor_port, echo_port] = [(); 3].map(|()| free_port());
    let config = format!(
        "[cluster]\nid = \"bench\"\n[[cluster.nodes]]\nid = 1\naddress = \"127.0.0.1:{node_port}\"\n\
         [log]\nlevel = \"error\"\n"
    );
    fs::write(directory.join("node.toml"), config).expect("the file can be written");
    let mut node = Command::new(fs::canonicalize(program).expect("the program exists"));
    let node =
        Process::start(node.args(["node", "--config", "node.toml", "--id", "1"]).current_dir(&directory));
    let quorate_server = Process::serve("quorate", node_port);
    let ractor_server = Process::serve("ractor", ractor_port);
    let echo_server = Process::serve("echo", echo_port);
    let quorate = Rc::new(with_quorate::connect(node_port).await);
    let ractor = Rc::new(with_ractor::connect(ractor_port).await);
    let echo = Rc::new(with_echo::connect(echo_port).await);

    println!("| system | callers | asks/s | median, µs | 99 %, µs | CPU time per ask, µs |");
    println!("|---|--:|--:|--:|--:|--:|");
    for callers in CALLERS {
        let [mut of_quorate, mut of_ractor, mut of_echo] = [const { Vec::new() }; 3];
        for _ in 0..rounds {
            of_quorate.push(measure(&quorate, &quorate_server, callers).await);
            of_ractor.push(measure(&ractor, &ractor_server, callers).await);
            if callers == 1 {
                of_echo.push(measure(&echo, &echo_server, callers).await);
            }
        }
        report("`quorate::remote`", callers, &of_quorate);
        report("ractor_cluster", callers, &of_ractor);
        if callers == 1 {
            report("TCP echo", callers, &of_echo);
        }
    }
    drop(node);
    fs::remove_dir_all(directory).expect("the directory can be removed");
}

#[actix::main]
async fn main() {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let port = |text: &str| text.parse().expect("a port");
    match Vec::from_iter(arguments.iter().map(String::as_str))[..] {
        ["serve", "quorate", node] => with_quorate::serve(port(node)).await,
        ["serve", "ractor", own] => with_ractor::serve(port(own)).await,
        ["serve", "echo", own] => with_echo::serve(port(own)).await,
        [program] => compare(program, 7).await,
        [program, rounds] => compare(program, rounds.parse().expect("a number of rounds")).await,
        _ => panic!("usage: remote-bench QUORATE [ROUNDS]"),
    }
}
