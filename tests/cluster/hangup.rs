//! Tests of SIGHUP, from an operator and from a terminal that closes.

use std::fs::File;
use std::os::fd::{FromRawFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Child;
use std::ptr::{null, null_mut};

use common::wait::{block_until, with_details};
use common::{Cluster, Reserved, quorate, signal};
use quorate::logic::ids::NodeId;

#[tokio::test]
async fn a_node_takes_the_new_log_level_and_names_what_needs_a_restart() {
    let cluster = Cluster::start_without_launcher(1, "[log]\nlevel = 'info'\nformat = 'text'\n").await;
    let hang_up = async |old: &str, new: &str, expected: &str| {
        cluster.reconfigure(old, new);
        assert!(cluster.signal(NodeId(1), libc::SIGHUP));
        cluster.wait_for_log(expected).await;
        cluster.client().await.put("k", "v").await.expect("the node runs");
    };
    hang_up("'info'", "'debug'\nfromat = 1", "cannot reload the configuration; nothing has changed").await;
    assert!(cluster.log().contains("log.fromat") && !cluster.log().contains("DEBUG"), "{}", cluster.log());
    hang_up("fromat = 1\nformat = 'text'", "format = 'json'", "configuration reloaded").await;
    cluster.wait_for_log("need a restart settings=\"log.format\"").await;
    cluster.wait_for_log("DEBUG").await;
}

/// A process that is killed when this is dropped.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Starts a node as the session leader of a new terminal. Dropping the returned descriptor closes the terminal.
fn start_in_terminal(dir: &Path, on_hangup: libc::sighandler_t) -> (Process, OwnedFd) {
    let (mut outer, mut inner) = (0, 0);
    // SAFETY: the call writes two descriptors, which nothing else owns.
    let (outer, inner) = unsafe {
        assert_eq!(libc::openpty(&mut outer, &mut inner, null_mut(), null(), null()), 0);
        (OwnedFd::from_raw_fd(outer), OwnedFd::from_raw_fd(inner))
    };
    // The clones are close-on-exec, so no child process inherits them.
    let copies = [outer, inner].map(|original| original.try_clone());
    let [outer, inner] = copies.map(|copy| copy.expect("a descriptor"));
    let mut command = quorate(&[], &["node", "--config", "node.toml", "--data", "data"]);
    command.current_dir(dir).stdin(inner).stderr(File::create(dir.join("log")).expect("created"));
    // SAFETY: these calls are allowed between fork and exec.
    unsafe {
        command.pre_exec(move || {
            libc::signal(libc::SIGHUP, on_hangup);
            let has_failed = libc::setsid() < 0 || libc::ioctl(0, libc::TIOCSCTTY, 0) < 0;
            if has_failed { Err(std::io::Error::last_os_error()) } else { Ok(()) }
        });
    }
    (Process(command.spawn().expect("it starts")), outer)
}

#[test]
fn a_node_stops_with_its_terminal_unless_it_was_started_with_nohup() {
    let (dir, reserved) = (tempfile::tempdir().expect("a directory"), Reserved::addresses(1));
    let config = format!(
        "[cluster]\nnodes = [{{ id = 1, address = '{}' }}]\n[storage]\nsegment_bytes = '4MiB'",
        reserved.addresses[0]
    );
    std::fs::write(dir.path().join("node.toml"), config).expect("written");
    let log = || std::fs::read_to_string(dir.path().join("log")).expect("a log");
    let logs = |text: &str, count: usize| {
        block_until(with_details(text.to_owned(), log), || log().matches(text).count() == count);
    };
    for on_hangup in [libc::SIG_DFL, libc::SIG_IGN] {
        let (mut node, terminal) = start_in_terminal(dir.path(), on_hangup);
        logs("node is up", 1);
        assert!(signal(node.0.id(), libc::SIGHUP));
        logs("configuration reloaded", 1);
        drop(terminal);
        if on_hangup == libc::SIG_IGN {
            logs("configuration reloaded", 2);
            assert!(signal(node.0.id(), libc::SIGTERM));
        }
        block_until(with_details("the exit", log), || node.0.try_wait().expect("a child").is_some());
        assert_eq!(node.0.wait().expect("it has ended").code(), Some(0), "{}", log());
        assert_eq!(log().contains("the terminal was closed"), on_hangup == libc::SIG_DFL, "{}", log());
    }
}
