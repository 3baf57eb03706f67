//! Nodes and launchers whose output is not read, or cannot be written, still serve requests and stop when told to.
#![cfg(target_os = "linux")]

use std::fs::File;
use std::io::{PipeReader, PipeWriter, Write, pipe};
use std::net::TcpListener;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use common::{Reserved, quorate, signal};

/// The time limit for every wait.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The configuration and directory of a cluster with one node.
struct Fixture {
    dir: tempfile::TempDir,
    address: String,
    _reserved: Reserved,
}

impl Fixture {
    fn new(extra: &str) -> Fixture {
        let dir = tempfile::tempdir().expect("a directory");
        let reserved = Reserved::addresses(1);
        let address = reserved.addresses[0].clone();
        let text =
            format!("[cluster]\nid = \"test\"\n[[cluster.nodes]]\nid = 1\naddress = \"{address}\"\n{extra}");
        std::fs::write(dir.path().join("one.toml"), text).expect("written");
        Fixture { dir, address, _reserved: reserved }
    }

    fn data(&self) -> std::path::PathBuf {
        self.dir.path().join("data")
    }

    /// Returns the command `quorate node` or `quorate up` for the cluster.
    fn command(&self, subcommand: &str) -> Command {
        let mut command = quorate(&[], &[subcommand, "--config"]);
        command.arg(self.dir.path().join("one.toml")).arg("--data").arg(self.data());
        command.stdin(Stdio::null()).stdout(Stdio::null());
        command
    }

    /// Waits until the node answers requests.
    fn wait_until_ready(&self) {
        let put = ["put", "k", "v", "--timeout", "30s", "--endpoints", &self.address];
        let output = quorate(&[], &put).output().expect("the binary runs");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
}

/// Returns a pipe that is full, so that every write blocks.
fn full_pipe() -> (PipeReader, PipeWriter) {
    let (reader, mut writer) = pipe().expect("a pipe");
    // SAFETY: fcntl takes plain numbers.
    let size = unsafe { libc::fcntl(writer.as_raw_fd(), libc::F_SETPIPE_SZ, 4096) };
    let size = usize::try_from(size).expect("a size");
    writer.write_all(&vec![b'x'; size]).expect("the pipe has free space");
    (reader, writer)
}

/// Waits until a process exits, and returns its status.
fn wait_for_exit(child: &mut Child) -> ExitStatus {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(status) = child.try_wait().expect("it is a child process") {
            return status;
        }
        if Instant::now() > deadline {
            child.kill().expect("it is a child process");
            child.wait().expect("it is a child process");
            panic!("the process did not exit");
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn a_node_whose_log_cannot_be_written_serves_and_stops_gracefully() {
    let fixture = Fixture::new("");
    let full = File::options().write(true).open("/dev/full").expect("it is there");
    let mut node = fixture.command("node").stderr(full).spawn().expect("it starts");
    fixture.wait_until_ready();
    assert!(signal(node.id(), libc::SIGTERM));
    assert_eq!(wait_for_exit(&mut node).code(), Some(0));
}

#[test]
fn a_node_with_a_blocked_log_serves_and_stops_gracefully() {
    let fixture = Fixture::new("");
    let (_unread, full) = full_pipe();
    let mut node = fixture.command("node").stderr(full).spawn().expect("it starts");
    fixture.wait_until_ready();
    assert!(signal(node.id(), libc::SIGTERM));
    assert_eq!(wait_for_exit(&mut node).code(), Some(0));
}

#[test]
fn a_node_with_a_blocked_log_exits_when_an_actor_blocks_its_thread() {
    let fixture = Fixture::new("[chaos]\nenabled = true\n[supervision]\nhang_timeout_ms = 1000\n");
    let (_unread, full) = full_pipe();
    let mut node = fixture.command("node").stderr(full).spawn().expect("it starts");
    fixture.wait_until_ready();
    let hang = ["chaos", "hang", "node/shard-1/kv", "600s", "--node", "1", "--endpoints", &fixture.address];
    // The node may exit before it answers, so the result is ignored.
    quorate(&[], &hang).output().expect("the binary runs");
    assert_eq!(wait_for_exit(&mut node).code(), Some(70));
}

#[test]
fn a_launcher_with_blocked_output_stops_on_sigterm() {
    let fixture = Fixture::new("");
    let (_unread, full) = full_pipe();
    let (out, error) = (full.try_clone().expect("a copy"), full);
    let mut up = fixture.command("up").stdout(out).stderr(error).spawn().expect("it starts");
    fixture.wait_until_ready();
    assert!(signal(up.id(), libc::SIGTERM));
    assert_eq!(wait_for_exit(&mut up).code(), Some(0));
}

#[test]
fn a_node_whose_address_is_in_use_exits_with_an_error() {
    let fixture = Fixture::new("");
    let _taken = TcpListener::bind(&fixture.address).expect("it was free");
    let mut node = fixture.command("node").stderr(Stdio::piped()).spawn().expect("it starts");
    let status = wait_for_exit(&mut node);
    let mut text = String::new();
    let mut stderr = node.stderr.take().expect("it is piped");
    std::io::Read::read_to_string(&mut stderr, &mut text).expect("UTF-8");
    assert_eq!(status.code(), Some(3), "{text}");
    assert!(text.contains(&format!("quorate: cannot listen on {}: ", fixture.address)), "{text}");
}

#[test]
fn a_node_that_is_still_starting_stops_gracefully() {
    let fixture = Fixture::new("");
    let data = fixture.data();
    let begun = || Path::new(&data).exists();
    let mut node = fixture.command("node").stderr(Stdio::null()).spawn().expect("it starts");
    let deadline = Instant::now() + TIMEOUT;
    while !begun() {
        assert!(Instant::now() < deadline, "the node did not start");
        std::hint::spin_loop();
    }
    assert!(signal(node.id(), libc::SIGTERM));
    assert_eq!(wait_for_exit(&mut node).code(), Some(0));
}
