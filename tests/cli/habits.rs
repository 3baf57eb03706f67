//! What people try without reading the manual: the forms of etcdctl, the wrong port, and Ctrl-C at a prompt.

use std::fs::File;
use std::io::Write;
use std::os::fd::{AsRawFd, FromRawFd};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::ptr::null_mut;

use common::wait::block_until;
use common::{Cluster, Reserved, quorate, run};

/// Runs a command that must succeed, and returns its output.
fn output(endpoints: &[String], line: &str) -> String {
    let (code, output, error) = run(&mut quorate(endpoints, &Vec::from_iter(line.split(' '))));
    assert_eq!(code, Some(0), "{line}: {error}");
    output
}

#[test]
fn the_command_lines_of_etcdctl_work() {
    let cluster = Cluster::start(1, "");
    let etcdctl = |line: &str| output(&[], &format!("--endpoints {} {line}", cluster.addresses[0]));
    for key in ["a/1", "a/2", "b"] {
        etcdctl(&format!("put {key} v"));
    }
    assert_eq!(etcdctl("get a/ --prefix"), "a/1\tv\na/2\tv\n");
    etcdctl("del a/ --prefix");
    assert_eq!(etcdctl("range --keys-only"), "b\n");
    assert_eq!(output(&[], "version"), output(&[], "--version"));
}

#[test]
fn the_help_begins_with_the_everyday_commands() {
    let help = output(&[], "--help");
    let commands = help.lines().filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    assert_eq!(Vec::from_iter(commands.take(3)), ["up", "put", "get"], "{help}");
}

#[test]
fn a_client_at_the_etcd_port_or_the_web_port_is_told_the_right_address() {
    let ports = Reserved::addresses(2);
    let [etcd, web] = &ports.addresses[..] else { unreachable!("two addresses") };
    let cluster = Cluster::start(1, &format!("[etcd]\naddress = \"{etcd}\"\n[http]\naddress = \"{web}\"\n"));
    for (address, port) in [(etcd, "the etcd port"), (web, "the web port")] {
        let (code, _, error) =
            run(&mut quorate(std::slice::from_ref(address), &["get", "k", "--timeout", "2s"]));
        assert_eq!(code, Some(3), "{error}");
        assert!(
            error.contains(port) && error.contains(&format!("connect to {}", cluster.addresses[0])),
            "{error}"
        );
    }
}

#[test]
fn check_reads_a_backup_from_standard_input() {
    let cluster = Cluster::start(1, "");
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("backup");
    output(&cluster.addresses, "put k v");
    assert_eq!(run(quorate(&cluster.addresses, &["backup"]).arg(&path)).0, Some(0));
    let checked = quorate(&[], &["check", "-"]).stdin(File::open(&path).expect("a backup")).output();
    assert!(checked.expect("it runs").stdout.starts_with(b"-: good; a backup with 1 key\nof the cluster "));
}

fn echoes(terminal: &File) -> bool {
    // SAFETY: the structure has only integers, and the pointer is valid for a write.
    unsafe {
        let mut settings: libc::termios = std::mem::zeroed();
        assert_eq!(libc::tcgetattr(terminal.as_raw_fd(), &mut settings), 0);
        settings.c_lflag & libc::ECHO != 0
    }
}

#[test]
fn ctrl_c_at_the_password_prompt_restores_the_echo() {
    let (mut keyboard, mut terminal) = (0, 0);
    // SAFETY: the pointers are valid or null, and nothing else owns the new descriptors.
    let (mut keyboard, terminal) = unsafe {
        assert_eq!(libc::openpty(&mut keyboard, &mut terminal, null_mut(), null_mut(), null_mut()), 0);
        (File::from_raw_fd(keyboard), File::from_raw_fd(terminal))
    };
    let nobody = Reserved::addresses(1);
    let mut command = quorate(&nobody.addresses, &["user", "passwd", "ann"]);
    // SAFETY: the calls are async-signal-safe.
    unsafe {
        command.stdin(terminal.try_clone().expect("a second descriptor")).pre_exec(|| {
            // A shell makes its background jobs ignore the signal, and these tests may be one.
            libc::signal(libc::SIGINT, libc::SIG_DFL);
            let has_terminal = libc::setsid() != -1 && libc::ioctl(0, libc::TIOCSCTTY as _, 0) == 0;
            if has_terminal { Ok(()) } else { Err(std::io::Error::last_os_error()) }
        });
    }
    let mut child = command.spawn().expect("it starts");
    block_until("the prompt", || !echoes(&keyboard));
    keyboard.write_all(b"secr\x03").expect("the terminal is open");
    assert_eq!(child.wait().expect("it ends").signal(), Some(libc::SIGINT));
    assert!(echoes(&keyboard));
}

#[test]
fn a_redirected_secret_is_private_and_https_needs_certificates() {
    let cluster = Cluster::start(1, "");
    let shell = common::Shell::new(common::shell::bash).calling(&cluster.addresses);
    let script = "umask 022; quorate user add app >token; quorate user rotate app >next; quorate backup - >saved; \
                  quorate status >status; stat -c %a token next saved status";
    assert_eq!(shell.run(script), "600\n600\n600\n644\n");
    let url = format!("https://{}", cluster.addresses[0]);
    for line in [
        format!("quorate put k v --endpoints {url}"),
        format!("QUORATE_ENDPOINTS={url} quorate put k v"),
        format!("quorate reshard --to {url}"),
        format!("$QUORATE node --join {url} --data joined"),
    ] {
        shell.fails(&line, 2, "asks for TLS");
    }
    let connected = quorate::Client::connect(quorate::ClientOptions::new([url]));
    let refusal = actix::System::new().block_on(connected).expect_err("it has no TLS");
    assert!(refusal.to_string().contains("asks for TLS"), "{refusal}");
}
