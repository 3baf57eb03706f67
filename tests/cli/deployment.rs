//! What the files in `contrib/` expect of the program.

use std::process::{Command, Stdio};

use common::wait::block_until;
use common::{Reserved, binary, project_file, signal};
use quorate::logic::ids::NodeId;
use quorate::node::config::Config;

#[test]
fn the_kubernetes_manifest_has_a_valid_configuration() {
    let manifest = std::fs::read_to_string(project_file("contrib/kubernetes.yml")).expect("the file exists");
    let (_, rest) = manifest.split_once("cluster.toml: |\n").expect("a configuration");
    let (text, _) = rest.split_once("\n---\n").expect("more objects");
    let config = Config::parse(text, "kubernetes.yml").unwrap_or_else(|problems| panic!("{problems}"));
    assert!(manifest.contains(&format!("replicas: {}\n", config.cluster.nodes.len())));
    for address in config.addresses(NodeId(1)) {
        let port = address.strip_prefix("[::]:").expect("all interfaces, with IPv4 and IPv6");
        assert!(manifest.contains(&format!("containerPort: {port}}}")), "{address}");
    }
}

/// Runs a job whose only mapper is a script, and returns its output.
fn run_mapper(mut quorate: Command, script: &str) -> String {
    let dir = tempfile::tempdir().expect("a directory");
    std::fs::write(dir.path().join("in"), "a\n").expect("written");
    quorate
        .args(["mr", "run", "-i", "in", "-o", "out", "-r", "0", "--mapper", script])
        .current_dir(dir.path());
    let (code, _, stderr) = common::run(&mut quorate);
    assert_eq!(code, Some(0), "{stderr}");
    common::run(common::quorate(&[], &["mr", "cat", "out"]).current_dir(dir.path())).1
}

#[cfg(target_os = "linux")]
#[test]
fn a_mapper_is_killed_before_its_node_when_memory_runs_out() {
    assert_eq!(run_mapper(Command::new(binary()), "cat /proc/self/oom_score_adj"), "1000\n");
}

#[test]
fn as_process_1_the_program_reaps_orphans_and_passes_on_signals_and_exit_codes() {
    let contained = || {
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--pid", "--kill-child", "--mount-proc"]).arg(binary());
        command
    };
    if !Command::new("unshare")
        .args(["-rpf", "--mount-proc", "true"])
        .status()
        .is_ok_and(|status| status.success())
    {
        return common::skip::skip_without("PID namespaces");
    }
    let script = "orphan=$(sh -c 'sleep 0.2 >/dev/null & echo $!')
                  for i in $(seq 300); do test -e /proc/$orphan || exec echo reaped; sleep 0.1; done";
    assert_eq!(run_mapper(contained(), script), "reaped\n");
    assert_eq!(common::run(contained().args(["config", "check", "/no/such/file"])).0, Some(2));

    let (dir, reserved) = (tempfile::tempdir().expect("a directory"), Reserved::addresses(1));
    let config = format!("[[cluster.nodes]]\nid = 1\naddress = {:?}\n", reserved.addresses[0]);
    std::fs::write(dir.path().join("one.toml"), config).expect("written");
    let mut command = contained();
    command.args(["node", "--config", "one.toml"]).current_dir(dir.path()).stderr(Stdio::null());
    let mut container = command.spawn().expect("it starts");
    block_until("the node", || std::net::TcpStream::connect(&reserved.addresses[0]).is_ok());
    let init =
        std::fs::read_to_string(format!("/proc/{0}/task/{0}/children", container.id())).expect("readable");
    assert!(signal(init.trim().parse().expect("one child"), libc::SIGTERM));
    assert_eq!(container.wait().expect("it ends").code(), Some(0));
}

/// Docker's classic builder refuses an option only when it reaches it, after the whole compilation.
#[test]
fn the_containerfile_has_no_option_that_needs_buildkit() {
    let text = std::fs::read_to_string(project_file("contrib/Containerfile")).expect("the file exists");
    for line in text.lines().filter(|line| line.starts_with(char::is_uppercase)) {
        let mut options = line.split(' ').skip(1).take_while(|word| word.starts_with("--"));
        assert!(options.all(|it| it.starts_with("--from=") || it.starts_with("--chown=")), "{line}");
    }
}

#[test]
fn output_is_collected_from_a_node_whose_own_address_cannot_be_reached() {
    let dir = tempfile::tempdir().expect("a directory");
    let reserved = Reserved::addresses(2);
    let [published, inner] = &reserved.addresses[..] else { unreachable!("there are two") };
    let config = format!("[[cluster.nodes]]\nid = 1\naddress = {inner:?}\n[mapreduce]\nenabled = true\n");
    std::fs::write(dir.path().join("one.toml"), config).expect("written");
    std::fs::write(dir.path().join("in"), "a a\n").expect("written");
    let mut node = common::quorate(&[], &["node", "--config", "one.toml", "--listen", published]);
    let mut node = node.current_dir(dir.path()).stderr(Stdio::null()).spawn().expect("it starts");
    let arguments = ["mr", "run", "wc", "-i", "in", "-o", "-", "--cluster", "--timeout", "60s"];
    let (_, output, errors) =
        common::run(common::quorate(&reserved.addresses[..1], &arguments).current_dir(dir.path()));
    node.kill().expect("it runs");
    node.wait().expect("it ends");
    assert_eq!(output, "a\t2\n", "{errors}");
}

#[test]
fn no_unit_has_a_tmp_that_vanishes() {
    for unit in ["quorate", "quorate-archive", "quorate-backup", "quorate-etcd"] {
        let text =
            std::fs::read_to_string(project_file(&format!("contrib/{unit}.service"))).expect("it exists");
        let is_private = |line: &str| line.starts_with("PrivateTmp") || line.starts_with("DynamicUser");
        assert!(!text.lines().any(is_private), "{unit}");
    }
}
