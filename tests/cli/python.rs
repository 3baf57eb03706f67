//! Runs the Python client against clusters with users: with TLS and several shards, and without TLS.

use std::io::{BufRead, BufReader, Read, Write};
use std::process::Stdio;
use std::time::Duration;

use common::wait::wait_until;
use common::{Certificates, Cluster, project_file, quorate, run};
use quorate::internal::logic::cluster::ClusterChange;

use super::election::Running;
use super::examples::python_client;

#[tokio::test]
async fn the_python_client_logs_in_and_watches() {
    let Some(python) = python_client() else { return };
    let certificates = Certificates::create();
    let mut cluster = Cluster::launch(3, &[1], &certificates.config(), |_| {});
    let authority = certificates.authority().join("ca.crt");
    cluster.certificates = Some(certificates);
    let token = cluster.add_user("app", &["--write", "app/"]);
    let command = |args: &[&str]| {
        let mut command = python();
        command.args(["--nodes", &cluster.addresses[0], "--timeout", "60"]).args(args);
        command.env("QUORATE_CERTIFICATES", &authority).env("QUORATE_TOKEN", &token);
        command
    };
    assert_eq!(run(&mut command(&["put", "app/a", "0"])), (Some(0), "version 1\n".to_owned(), String::new()));
    let foreign = Certificates::create();
    for ((code, _, stderr), expected) in [
        (run(&mut command(&["get", "other"])), "PermissionDenied"),
        (run(&mut command(&["watch", ""])), "PermissionDenied"),
        (run(&mut command(&["watch", "app/", "--from", "1:1"])), "invalid cursor"),
        (run(command(&["get", "app/a"]).env("QUORATE_TOKEN", "wrong")), "invalid token"),
        (run(command(&["get", "app/a"]).env_remove("QUORATE_CERTIFICATES")), "requires TLS"),
        (
            run(command(&["get", "app/a"]).env("QUORATE_CERTIFICATES", foreign.authority().join("ca.crt"))),
            "is not trusted",
        ),
    ] {
        assert!(code == Some(1) && stderr.contains(expected), "{expected}: {code:?} {stderr}");
    }

    let watch = command(&["watch", "app/"]).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let mut watch = Running(watch.expect("Python starts"));
    let mut events = BufReader::new(watch.0.stdout.take().expect("piped")).lines().map_while(Result::ok);
    let mut errors = BufReader::new(watch.0.stderr.take().expect("piped"));
    let mut first = String::new();
    errors.read_line(&mut first).expect("it is readable");
    let cursor = first.trim().strip_prefix("watching from ").unwrap_or_else(|| panic!("{first}"));
    let admin = cluster.client().await.with_deadline(Duration::from_secs(60));
    admin.put("other", "1").await.expect("the put succeeds");
    let mut seen = Vec::new();
    let mut expect = |start: &str| {
        seen.push(events.next().expect("an event"));
        assert!(seen.last().is_some_and(|line| line.starts_with(start)), "{start}: {seen:?}");
    };
    for key in ["app/a", "app/b", "app/c", "app/d", "app/e"] {
        admin.put(key, "1").await.expect("the put succeeds");
        expect(&format!("{key} = 1 (revision "));
    }
    admin.delete("app/a").await.expect("the key is deleted");
    expect("app/a deleted (revision ");
    assert!(
        (1..=3).all(|shard| seen.iter().any(|line| line.contains(&format!("revision {shard}:")))),
        "{seen:?}"
    );

    let (code, again, stderr) = run(&mut command(&["watch", "app/", "--from", cursor, "--count", "6"]));
    let mut again: Vec<&str> = again.lines().collect();
    again.sort_unstable();
    seen.sort_unstable();
    assert!(code == Some(0) && again == seen, "{again:?} {stderr}");

    admin
        .change_cluster(ClusterChange::RemoveUser { name: "app".to_owned() })
        .await
        .expect("the user exists");
    let mut rest = String::new();
    errors.read_to_string(&mut rest).expect("it is readable");
    assert!(watch.0.wait().expect("it ends").code() == Some(1) && rest.starts_with("refused: "), "{rest}");
}

#[test]
fn the_python_client_logs_in_without_tls_with_a_token_or_a_password() {
    let Some(python) = python_client() else { return };
    let cluster = Cluster::start(1, "[etcd]\npassword_cost = 4\n");
    let put = |variables: &[(&str, &str)]| {
        let mut command = python();
        command.args(["--nodes", &cluster.addresses[0], "--timeout", "60", "put", "app/a", "1"]);
        let (code, _, stderr) = run(command.envs(variables.iter().copied()));
        if code == Some(0) { Ok(()) } else { Err(stderr) }
    };
    assert_eq!(put(&[]), Ok(()));
    assert!(put(&[("QUORATE_TOKEN", "of no user")]).is_err_and(|error| error.contains("invalid token")));
    let (code, token, stderr) =
        run(&mut quorate(&cluster.addresses, &["user", "add", "app", "--write", "app/"]));
    assert_eq!(code, Some(0), "{stderr}");
    let password = "sésame: ouvre-toi";
    let mut add = quorate(&cluster.addresses, &["user", "add", "root", "--admin", "--password"]);
    let mut add = add.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().expect("it starts");
    writeln!(add.stdin.take().expect("piped"), "{password}").expect("written");
    assert!(add.wait().expect("it ends").success());
    assert_eq!(run(&mut quorate(&cluster.addresses, &["user", "logins", "on"])).0, Some(0));

    assert_eq!(put(&[("QUORATE_TOKEN", &token)]), Ok(()));
    assert_eq!(put(&[("QUORATE_USER", "root"), ("QUORATE_PASSWORD", password)]), Ok(()));
    for (variables, reason) in [
        (&[][..], "authentication required"),
        (&[("QUORATE_TOKEN", "wrong")], "invalid token"),
        (&[("QUORATE_USER", "root"), ("QUORATE_PASSWORD", "wrong")], "invalid token or password"),
    ] {
        let refusal = put(variables).expect_err("logins are on");
        assert!(refusal.contains(reason), "{refusal}");
    }
}

#[tokio::test]
async fn the_python_client_writes_after_its_sessions_have_expired() {
    const PROGRAM: &str = "import runpy, sys
client = runpy.run_path(sys.argv[1])['Client']([sys.argv[2]], deadline=60)
for round in sys.stdin:
    print([client.put(b'job%d' % number, b'') for number in range(4)], flush=True)
client.close()";
    if python_client().is_none() {
        return;
    }
    let cluster = Cluster::start_sharded(2, &[1], "[limits]\nsession_ttl_ms = 3000").await;
    let mut python = std::process::Command::new("python3");
    python.args(["-c", PROGRAM]).arg(project_file("examples/client.py")).arg(&cluster.addresses[0]);
    let mut python =
        Running(python.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("Python starts"));
    let mut rounds = python.0.stdin.take().expect("piped");
    let mut versions = BufReader::new(python.0.stdout.take().expect("piped")).lines().map_while(Result::ok);
    let client = cluster.client().await.with_deadline(Duration::from_secs(60));
    for expected in ["[1, 1, 1, 1]", "[2, 2, 2, 2]"] {
        writeln!(rounds).expect("written");
        assert_eq!(versions.next().as_deref(), Some(expected));
        let has_no_sessions = async || {
            client.status(None).await.expect("it answers").shards.iter().all(|shard| shard.leases == 0)
        };
        wait_until("the sessions expire", has_no_sessions).await;
    }
    drop(rounds);
    assert!(python.0.wait().expect("it ends").success());
}

#[test]
fn the_python_client_stores_the_puts_of_threads_and_forked_children() {
    const PROGRAM: &str = "import concurrent.futures, os, runpy, sys
client = runpy.run_path(sys.argv[1])['Client']([sys.argv[2]], deadline=60)
client.put(b'count', b'')
with concurrent.futures.ThreadPoolExecutor(4) as threads:
    versions = threads.map(client.put, [b'count'] * 100, [b''] * 100)
    for _ in range(10):
        if (child := os.fork()) == 0:
            try:
                client.put(b'count', b'')
                client.close()
            finally:
                os._exit(0)
        os.waitpid(child, 0)
    print(len(set(versions)), client.get(b'count')[1])";
    if python_client().is_none() {
        return;
    }
    let cluster = Cluster::start(1, "");
    let mut python = std::process::Command::new("python3");
    python.args(["-c", PROGRAM]).arg(project_file("examples/client.py")).arg(&cluster.addresses[0]);
    let (_, stdout, stderr) = run(&mut python);
    assert_eq!(stdout, "100 111\n", "{stderr}");
}
