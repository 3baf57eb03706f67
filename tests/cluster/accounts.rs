//! Who gets in: runs nodes and their callers under several accounts of this machine.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use common::skip::skip_without;
use common::wait::{block_until, with_details};
use common::{Outcome, Reserved, project_file, run, succeed};

use crate::etcd::client::b64;

const ROOT: u32 = 0;
/// The account of the nodes.
const OWNER: u32 = 60_001;
const STRANGER: u32 = 60_002;

/// A directory with a copy of the program and with certificates, which all accounts can use.
struct Machine {
    dir: tempfile::TempDir,
    ports: Reserved,
}

/// A process, which is killed when this is dropped.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Machine {
    fn new() -> Option<Machine> {
        // SAFETY: the call has no arguments, and cannot fail.
        if unsafe { libc::geteuid() } != ROOT || Command::new("curl").arg("--version").output().is_err() {
            skip_without("root and curl");
            return None;
        }
        let machine =
            Machine { dir: tempfile::tempdir().expect("a directory"), ports: Reserved::addresses(4) };
        fs::set_permissions(machine.dir.path(), Permissions::from_mode(0o777)).expect("it is ours");
        // A file that this process writes could still be open in a child of another test, and then cannot be run.
        succeed(Command::new("install").arg(common::binary()).arg(machine.dir.path().join("quorate")));
        succeed(&mut machine.quorate(OWNER, "cert certificates"));
        succeed(machine.command(ROOT, "install").args(["-m644", "certificates/ca.crt", "."]));
        machine.write("in", "line\n");
        Some(machine)
    }

    fn write(&self, name: &str, text: &str) {
        let path = self.dir.path().join(name);
        fs::write(&path, text)
            .and_then(|()| fs::set_permissions(path, Permissions::from_mode(0o644)))
            .expect("written");
    }

    fn command(&self, account: u32, program: impl AsRef<Path>) -> Command {
        let mut command = Command::new(program.as_ref());
        command.uid(account).gid(account).current_dir(&self.dir).stdin(Stdio::null());
        command.env_clear().env("PATH", std::env::var_os("PATH").expect("it is set"));
        command
    }

    fn quorate(&self, account: u32, line: &str) -> Command {
        let mut command = self.command(account, self.dir.path().join("quorate"));
        command.args(line.split_whitespace()).env("QUORATE_ENDPOINTS", &self.ports.addresses[0]);
        command
    }

    fn start(&self, command: &mut Command) -> Running {
        let log = File::options().create(true).append(true).open(self.dir.path().join("log")).expect("a log");
        Running(command.stdout(Stdio::null()).stderr(log).spawn().expect("it starts"))
    }

    fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("log")).unwrap_or_default()
    }

    fn wait_until(&self, what: &str, holds: impl FnMut() -> bool) {
        block_until(with_details(what, || self.log()), holds);
    }

    /// Writes the configuration of a single node, whose last section is `[etcd]`.
    fn configure(&self, more: &str) {
        let [main, http, ..] = &self.ports.addresses[..] else { unreachable!() };
        let text = format!(
            "[cluster]\nid = 'test'\nnodes = [{{ id = 1, address = '{main}' }}]\n[storage]\nsegment_bytes = '4MiB'\n\
             [mapreduce]\nenabled = true\n[http]\naddress = '{http}'\napi = 'write'\n[etcd]\n{more}"
        );
        self.write("cluster.toml", &text);
    }

    /// Returns the body and the status of a response.
    fn curl(&self, account: u32, token: &str, url: &str, more: &[&str]) -> String {
        let mut curl = self.command(account, "curl");
        curl.args(["--silent", "--show-error", "--cacert", "ca.crt", "--write-out", " %{http_code}", url]);
        if !token.is_empty() {
            curl.args(["--header", &format!("Authorization: Bearer {token}")]);
        }
        let (_, output, error) = run(curl.args(more));
        output + &error
    }
}

/// Returns the section `[security]` of a file that the project ships, with the certificates of the machine.
fn security_of(file: &str) -> String {
    let text = fs::read_to_string(project_file(file)).expect("it exists");
    let lines = text.lines().skip_while(|line| *line != "[security]").take_while(|line| !line.is_empty());
    Vec::from_iter(lines).join("\n").replace("/etc/quorate/certificates", "certificates/node")
}

/// Starts a node as the first column of the table says. Returns whether it has certificates.
fn start(machine: &Machine, way: &str) -> (Running, bool) {
    let [main, http, etcd, _] = &machine.ports.addresses[..] else { unreachable!() };
    let mut line = "node --config cluster.toml".to_owned();
    let mut more = String::new();
    match way {
        "`quorate up`" => line = "up --config cluster.toml".to_owned(),
        "`quorate node`" => {}
        "`up` or `node` with `--insecure`" => line = "up --insecure --config cluster.toml".to_owned(),
        "`quorate etcd`" => {
            line = format!(
                "etcd --listen-client-urls http://{etcd} --advertise-client-urls http://{etcd} --listen-peer-urls \
                 http://{main} --initial-advertise-peer-urls http://{main} --election-timeout 100"
            );
        }
        "the systemd unit, with `three-machines.toml`" => {
            more = security_of("config/cluster/three-machines.toml")
        }
        "Compose" => more = security_of("contrib/compose.toml"),
        "the Helm chart" => more = security_of("contrib/helm/templates/_helpers.tpl"),
        other => panic!("the table has the row {other}"),
    }
    let has_tls = more.contains("certificates");
    if has_tls {
        more.insert_str(0, "certificate = 'certificates/node/tls.crt'\nkey = 'certificates/node/tls.key'\n");
    }
    machine.configure(&format!("address = '{etcd}'\n{more}"));
    machine.write("etcd.toml", &format!("[http]\naddress = '{http}'\napi = 'write'\n"));
    (machine.start(machine.quorate(OWNER, &line).env("QUORATE_ETCD_SETTINGS", "etcd.toml")), has_tls)
}

/// Compares a row of the table with what each caller can read at each port.
fn check_row(row: &[&str]) {
    let Some(machine) = Machine::new() else { return };
    let &[way, for_owner, for_stranger, for_user, for_guess, metrics] = row else { panic!("{row:?}") };
    let (_node, has_tls) = start(&machine, way);
    let certificates = |path| if has_tls { path } else { "" };
    let admin = |line: &str| {
        let mut command = machine.quorate(OWNER, &format!("{line} --timeout 60s"));
        succeed(command.env("QUORATE_CERTIFICATES", certificates("certificates/node"))).trim().to_owned()
    };
    admin("put app/key of-app");
    admin("put secret of-others");
    let token = admin("user add app --read app/");
    let url = |port: usize, path: &str| {
        format!("{}://{}{path}", if has_tls { "https" } else { "http" }, machine.ports.addresses[port])
    };
    machine
        .wait_until("the health", || machine.curl(STRANGER, "", &url(1, "/health/ready"), &[]) == "ok\n 200");
    machine.wait_until("the etcd port", || {
        machine.curl(STRANGER, "", &url(2, "/health"), &[]).ends_with(" 200")
    });
    let read = |port: usize, account: u32, token: &str, key: &str| match port {
        0 => {
            let mut get = machine.quorate(account, &format!("get {key} --timeout 60s"));
            let (_, output, error) =
                run(get.env("QUORATE_TOKEN", token).env("QUORATE_CERTIFICATES", certificates("ca.crt")));
            output + &error
        }
        1 => machine.curl(account, token, &url(1, &format!("/v1/kv/{key}")), &[]),
        _ => machine.curl(
            account,
            token,
            &url(2, "/v3/kv/range"),
            &["--data", &format!(r#"{{"key": "{}"}}"#, b64(key))],
        ),
    };
    let check = |account: u32, token: &str, expected: &str| {
        for port in 0..3 {
            let answers = [("app/key", "of-app"), ("secret", "of-others")].map(|(key, value)| {
                let answer = read(port, account, token, key);
                (answer.contains(value) || answer.contains(&b64(value)), answer)
            });
            let found = match answers {
                [(true, _), (true, _)] => "all keys",
                [(true, _), (false, _)] => "the user's keys",
                _ => "refused",
            };
            assert_eq!(
                found, expected,
                "{way}, account {account}, token {token:?}, port {port}: {answers:?}"
            );
            let reasons = ["quorate user add", "invalid", "user name is empty"];
            let refusal = &answers[0].1;
            assert!(found != "refused" || reasons.iter().any(|it| refusal.contains(it)), "{way}: {refusal}");
        }
    };
    for (account, expected) in [(OWNER, for_owner), (ROOT, for_owner), (STRANGER, for_stranger)] {
        check(account, "", expected);
        check(account, &token, for_user);
        check(account, "mistyped", for_guess);
    }
    let status = if metrics == "served" { " 200" } else { " 401" };
    let scraped = machine.curl(STRANGER, "", &url(1, "/metrics"), &[]);
    assert!(scraped.ends_with(status), "{way}: {scraped}");

    admin("user add root --admin");
    admin("user logins on");
    check(OWNER, "", "refused");
    check(STRANGER, "", "refused");
    check(STRANGER, &token, for_user);
}

#[test]
fn each_way_to_start_admits_the_callers_of_the_table() {
    let page = fs::read_to_string(project_file("docs/security.md")).expect("the page");
    let lines = page
        .lines()
        .skip_while(|line| !line.starts_with("| started by |"))
        .take_while(|line| !line.is_empty());
    let rows = Vec::from_iter(
        lines.skip(2).map(|line| Vec::from_iter(line.trim_matches('|').split('|').map(str::trim))),
    );
    assert_eq!(rows.len(), 7);
    for some in rows.chunks(4) {
        std::thread::scope(|scope| some.iter().for_each(|row| drop(scope.spawn(|| check_row(row)))));
    }
}

fn assert_refused((code, output, error): Outcome, reason: &str) {
    assert!(code != Some(0) && error.contains(reason), "{code:?} {output}{error}");
}

#[test]
fn another_account_runs_no_job_and_passes_for_no_node() {
    let Some(machine) = Machine::new() else { return };
    let socket = machine.dir.path().file_name().expect("it has a name").to_string_lossy();
    machine.configure(&format!("listen_urls = ['unix://@{socket}']"));
    let _node = machine.start(&mut machine.quorate(OWNER, "node --config cluster.toml"));
    succeed(&mut machine.quorate(OWNER, "put secret of-others --timeout 60s"));
    let job = "mr run --cluster --mapper id -i in -o - --timeout 60s";
    assert_refused(run(&mut machine.quorate(STRANGER, job)), "Only the node's own account");
    assert_refused(run(machine.quorate(OWNER, job).env("QUORATE_USER", "app")), "without QUORATE_PASSWORD");
    let join = format!(
        "node --join {} --address {} --data joined",
        machine.ports.addresses[0], machine.ports.addresses[3]
    );
    for line in [&*join, "mr worker --dir worker"] {
        assert_refused(run(&mut machine.quorate(STRANGER, line)), "another account (user ID 60001)");
    }

    // The ID of a data directory is no secret.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let map = runtime.block_on(async {
        let options = quorate::ClientOptions::new([&machine.ports.addresses[0]]);
        quorate::Client::connect(options).await?.cluster().await
    });
    let store = map.expect("root may").nodes.values().next().expect("a node").store.to_string();
    assert_refused(
        run(machine.quorate(STRANGER, "get secret").env("QUORATE_INTERNAL_STORE", store)),
        "authentication",
    );
    let insecure = machine
        .start(&mut machine.quorate(STRANGER, "mr worker --dir worker --insecure --config cluster.toml"));
    machine.wait_until("the refusal of the worker", || machine.log().contains("authentication required"));
    drop(insecure);

    // A worker of the owner knows the users, too.
    let _worker = machine.start(&mut machine.quorate(OWNER, "mr worker --dir own-worker"));
    let token = succeed(&mut machine.quorate(OWNER, "user add analyst --jobs"));
    machine.wait_until("both workers", || {
        run(&mut machine.quorate(OWNER, "mr workers")).1.matches("127.0.0.1").count() == 2
    });
    let parts = "mr run --cluster --mapper id --reducer cat --reducers 8 -i in -o - --timeout 60s";
    assert!(succeed(machine.quorate(STRANGER, parts).env("QUORATE_TOKEN", token)).contains("uid=60001"));

    let request =
        ["--abstract-unix-socket", &socket, "--data", &format!(r#"{{"key": "{}"}}"#, b64("secret"))];
    for (account, status) in [(OWNER, " 200"), (STRANGER, " 401")] {
        let answer = machine.curl(account, "", "http://localhost/v3/kv/range", &request);
        assert!(answer.ends_with(status), "{account}: {answer}");
    }
}

#[test]
fn nodes_of_two_accounts_form_no_cluster() {
    let Some(machine) = Machine::new() else { return };
    let [first, second, ..] = &machine.ports.addresses[..] else { unreachable!() };
    let nodes = format!("[{{ id = 1, address = '{first}' }}, {{ id = 2, address = '{second}' }}]");
    machine.write(
        "cluster.toml",
        &format!("[cluster]\nid = 'test'\nnodes = {nodes}\n[storage]\nsegment_bytes = '4MiB'"),
    );
    let _own = machine.start(&mut machine.quorate(OWNER, "node --config cluster.toml --id 1 --data own"));
    let _other = machine
        .start(&mut machine.quorate(STRANGER, "node --config cluster.toml --id 2 --data other --insecure"));
    for refusal in
        ["another account (user ID 60002) listens there", "nodes must share a machine and an account"]
    {
        machine.wait_until(refusal, || machine.log().contains(refusal));
    }
    assert_eq!(run(&mut machine.quorate(OWNER, "put key value --timeout 1s")).0, Some(3));
}

/// Makes netlink sockets fail in a new process, as in a sandbox that lacks them.
#[cfg(target_os = "linux")]
fn without_netlink(command: &mut Command) -> &mut Command {
    use libc::{BPF_ABS, BPF_JEQ, BPF_JMP, BPF_LD, BPF_RET, BPF_W};
    let step =
        |code: u32, skip_otherwise, k| libc::sock_filter { code: code as u16, jt: 0, jf: skip_otherwise, k };
    let mut filter = [
        step(BPF_LD | BPF_W | BPF_ABS, 0, 0),
        step(BPF_JMP | BPF_JEQ, 3, libc::SYS_socket as u32),
        step(BPF_LD | BPF_W | BPF_ABS, 0, std::mem::offset_of!(libc::seccomp_data, args) as u32),
        step(BPF_JMP | BPF_JEQ, 1, libc::AF_NETLINK as u32),
        step(BPF_RET, 0, libc::SECCOMP_RET_ERRNO | libc::EAFNOSUPPORT as u32),
        step(BPF_RET, 0, libc::SECCOMP_RET_ALLOW),
    ];
    let install = move || {
        let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
        // SAFETY: the kernel copies the program, which lives until the call returns.
        let has_failed = unsafe {
            libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) != 0
                || libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER, &raw const program) != 0
        };
        if has_failed { Err(std::io::Error::last_os_error()) } else { Ok(()) }
    };
    // SAFETY: the closure only makes system calls.
    unsafe { command.pre_exec(install) }
}

#[cfg(target_os = "linux")]
#[test]
fn a_system_that_cannot_tell_accounts_apart_needs_a_decision() {
    let Some(machine) = Machine::new() else { return };
    machine.configure("");
    assert_refused(
        run(without_netlink(&mut machine.quorate(OWNER, "up --config cluster.toml"))),
        "add --insecure",
    );
    let _cluster =
        machine.start(without_netlink(&mut machine.quorate(OWNER, "up --config cluster.toml --insecure")));
    succeed(without_netlink(&mut machine.quorate(OWNER, "put key value --timeout 60s")));
}
