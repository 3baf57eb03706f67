//! Repeats a recording with today's program: the commands and requests that `script/recording.py` has run on a cluster
//! of a release, with what the release has answered.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use common::{binary, project_file, tail};
use quorate::internal::launcher::end_with_parent;
use quorate::internal::node::security::client_transport;
use quorate::net::transport::{Stream, TcpTransport};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, Lines};
use tokio::time::{sleep, timeout};

use crate::archive::unpack;
use crate::breaks::{cut_cursors, quote_formulas, remove_old_fields, upgrade_command};
use crate::compare::Compare;
use crate::messagepack::{from_hex, to_json};
use crate::recorded::{read_json, releases_after, releases_from_level, with_recording};

/// The time limit of a step, with its repetitions.
const DEADLINE: Duration = Duration::from_secs(120);
/// How long another run of the same recording may keep its addresses.
const GUARD_DEADLINE: Duration = Duration::from_secs(600);
const PAUSE: Duration = Duration::from_millis(50);
/// The errors after which a client repeats its request.
const RETRIED: [&str; 4] = ["NotLeader", "Busy", "Unknown", "NoSuchShard"];
/// Wrong or outdated results that a release has recorded, each with the right one.
const CORRECTIONS: [(&str, &str); 2] = [
    // The port reports the latest release of etcd.
    (r#":"3.7.1""#, r#":"3.7.5""#),
    // 5d6c033 showed the value that the revision of a compaction had replaced.
    (
        concat!(
            r#""value":"dHdv","version":"2"},"prev_kv":{"create_revision":"2","#,
            r#""key":"c25hcHNob3QvY2hhbmdlZA==","mod_revision":"2","value":"b25l","version":"1"}}"#
        ),
        r#""value":"dHdv","version":"2"}}"#,
    ),
];

/// Releases ended a node without its log with code 65. Now it waits for its cluster, unless healing is off.
fn turn_healing_off_before_damage(steps: &mut [Step]) {
    for step in steps {
        if let Action::Shell(line) = &mut step.action
            && line.starts_with("rm -r data/node-4/log;")
        {
            line.insert_str(0, r"printf '\n[healing]\nenabled = false\n' >> cluster.toml; ");
        }
    }
}

#[derive(Deserialize)]
pub struct Recording {
    #[serde(skip)]
    path: PathBuf,
    /// The nodes must have the addresses that are in their data. A run listens here while it uses them.
    guard: String,
    pub addresses: Vec<String>,
    /// Whether the cluster uses the certificates that the first step creates.
    secure: bool,
    has_archive: bool,
    config: Vec<String>,
    environment: BTreeMap<String, String>,
    pub steps: Vec<Step>,
}

#[derive(Deserialize)]
pub struct Step {
    pub action: Action,
    /// Whether the step waits for a condition: it is repeated until it has the expected result.
    wait: bool,
    /// The exit code, or the HTTP status.
    code: i32,
    compare: Compare,
    output: Vec<String>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Action {
    /// Starts all nodes.
    Start,
    /// Starts the next node with a line of the shell that ends in `exec`.
    Spawn(String),
    /// Kills all nodes.
    Kill,
    Shell(String),
    Get {
        addresses: Vec<String>,
        path: String,
        token: String,
        /// A name and a password in Base64, which replace the token.
        basic: Option<String>,
    },
    /// Calls etcd's API in JSON. The output has the first messages of the answer.
    Post {
        address: String,
        path: String,
        body: String,
        lines: usize,
        /// The request for `Authenticate` whose token the call has.
        login: Option<String>,
    },
    /// Sends the text of an HTTP request. The output has the headers as JSON, and then the body or its first events.
    Http {
        address: String,
        request: String,
        events: usize,
    },
    /// Sends frames, which are hexadecimal. Without a request, the output is the answer to the hello.
    Send {
        hello: String,
        request: String,
    },
}

#[derive(Default)]
struct Outcome {
    code: i32,
    output: String,
    /// Standard error, which is not compared.
    errors: String,
}

/// An HTTP response whose body has not been read yet.
struct Response {
    code: i32,
    /// The names are in lower case.
    headers: BTreeMap<String, String>,
    lines: Lines<BufReader<Box<dyn AsyncRead + Send + Unpin>>>,
    /// A server may end a stream when the client closes its half of the connection.
    _writer: Box<dyn AsyncWrite + Send + Unpin>,
}

/// Repeats the recording with this name of one release.
pub async fn replay_release(commit: &str, name: &str) {
    replay_and_inspect(name, vec![project_file("tests/releases").join(commit)], async |_| {}).await;
}

/// Repeats a recording that the releases have from this feature level on.
pub async fn replay_from_level(level: u32, name: &str) {
    replay_and_inspect(name, releases_from_level(level), async |_| {}).await;
}

/// Repeats a recording that the releases after this one have.
pub async fn replay_after(commit: &str, name: &str) {
    replay_and_inspect(name, releases_after(commit), async |_| {}).await;
}

/// Repeats a recording of these releases. Then calls `inspect` with the addresses of the nodes, which still run.
pub async fn replay_and_inspect(name: &str, releases: Vec<PathBuf>, inspect: impl AsyncFn(&[String])) {
    for release in with_recording(name, releases) {
        let recording = load(&release, name);
        let mut replay = Replay::prepare(&recording).await;
        for step in &recording.steps {
            replay.expect(step).await;
        }
        inspect(&recording.addresses).await;
    }
}

/// Reads a recording, and corrects what today's program does differently.
pub fn load(release: &Path, name: &str) -> Recording {
    let path = release.join(name).with_extension("json");
    let mut recording = Recording { path: path.clone(), ..read_json(&path) };
    for line in recording.steps.iter_mut().flat_map(|step| &mut step.output) {
        CORRECTIONS.iter().for_each(|(wrong, right)| *line = line.replace(wrong, right));
        remove_old_fields(line);
    }
    for step in &mut recording.steps {
        if let Action::Shell(line) = &mut step.action {
            upgrade_command(line);
            // A stored job keeps the Python code of its release.
            if line.starts_with("cd local-") {
                step.output.iter_mut().for_each(quote_formulas);
            }
        }
    }
    // Releases answered `FailedPrecondition` with a status that etcd 3.6 does not use.
    let etcd_calls = recording.steps.iter_mut().filter(|step| matches!(step.action, Action::Post { .. }));
    etcd_calls.filter(|step| step.code == 412).for_each(|step| step.code = 400);
    if release.ends_with("5d6c033") && name == "etcd" {
        claim_repeated_locks(&mut recording.steps);
    }
    if release.ends_with("2bb2aa3") && name == "python-jobs" {
        sort_numbers_by_value(recording.steps.last_mut().expect("it shows the output of a new job"));
    }
    if release.ends_with("c3af60e") && name == "diverged" {
        wait_for_both_heals(&mut recording.steps[1]);
    }
    turn_healing_off_before_damage(&mut recording.steps);
    recording
}

/// 5d6c033 granted a `Lock` or `Campaign` whose key existed without writing the key, so an earlier call could still
/// delete it. All such calls of its recording repeat earlier ones. Now each takes exactly one revision and one version.
fn claim_repeated_locks(steps: &mut [Step]) {
    /// The revision of the first port at the first of these calls. The second port stays below it.
    const FIRST: u64 = 58;
    let number = regex::Regex::new(r#""(revision|mod_revision|version)":"(\d+)""#).expect("it is valid");
    let mut claims = 0;
    for Step { action, output, .. } in steps {
        let Action::Post { path, .. } = action else { continue };
        claims += u64::from(["/v3/election/campaign", "/v3/lock/lock"].contains(&path.as_str()));
        let shows_claimed_key = claims > 0 && path == "/v3/election/observe";
        for line in output {
            let corrected = number.replace_all(line, |found: &regex::Captures<'_>| {
                let recorded: u64 = found[2].parse().expect("digits");
                let more = match &found[1] {
                    "revision" if recorded >= FIRST => claims,
                    "mod_revision" if shows_claimed_key => claims,
                    "version" => shows_claimed_key.into(),
                    _ => 0,
                };
                format!(r#""{}":"{}""#, &found[1], recorded + more)
            });
            *line = corrected.into_owned();
        }
    }
}

/// The recording clears the alarm when n1 has healed. But n2 heals, too, and rightly raises the alarm again if it is
/// later.
fn wait_for_both_heals(step: &mut Step) {
    let Action::Shell(command) = &mut step.action else { panic!("this step waits for the heal of n1") };
    *command = format!("{command} && {}", command.replace("node-1", "node-2"));
}

/// 2bb2aa3 sorted Python's numbers by their types first, as `True`, 1.5, -1. The jobs that it has stored still do.
fn sort_numbers_by_value(step: &mut Step) {
    let is_early = |line: &mut String| line.starts_with("true") || line.starts_with("1.5");
    let early: Vec<String> = step.output.extract_if(.., is_early).collect();
    let after = 1 + step.output.iter().position(|line| line == "-1").expect("the job has this key");
    step.output.splice(after..after, early);
}

/// The directory and the node processes of a run.
pub struct Replay<'a> {
    recording: &'a Recording,
    pub dir: tempfile::TempDir,
    nodes: Vec<Child>,
    _guard: TcpListener,
}

impl<'a> Replay<'a> {
    pub async fn prepare(recording: &'a Recording) -> Self {
        let deadline = Instant::now() + GUARD_DEADLINE;
        let _guard = loop {
            match TcpListener::bind(&recording.guard) {
                Ok(guard) => break guard,
                Err(error) if error.kind() == io::ErrorKind::AddrInUse && Instant::now() < deadline => {
                    sleep(PAUSE).await;
                }
                Err(error) => panic!("cannot listen at {}: {error}", recording.guard),
            }
        };
        let dir = tempfile::tempdir().expect("a temporary directory");
        fs::write(dir.path().join("cluster.toml"), crate::breaks::upgrade_config(&recording.config))
            .expect("it is written");
        fs::create_dir(dir.path().join("bin")).expect("it is created");
        let binary = binary().canonicalize().expect("the binary exists");
        std::os::unix::fs::symlink(binary, dir.path().join("bin/quorate")).expect("it is created");
        if recording.has_archive {
            unpack(&recording.path.with_extension("tar.gz"), dir.path());
        }
        Self { recording, dir, nodes: Vec::new(), _guard }
    }

    /// Repeats a step, which must have the recorded result.
    pub async fn expect(&mut self, step: &Step) {
        if let Err(problem) = self.check(step).await {
            let number = self.recording.steps.element_offset(step).expect("it is a step of the recording");
            panic!(
                "step {number} of {}: {:?}\n{problem}\n{}",
                self.recording.path.display(),
                step.action,
                self.logs()
            );
        }
    }

    /// Returns the output of a line of the shell, whatever its exit code.
    pub async fn output(&self, line: &str) -> String {
        self.shell(line).await.expect("the shell runs").output
    }

    async fn check(&mut self, step: &Step) -> Result<(), String> {
        let deadline = Instant::now() + DEADLINE;
        loop {
            let outcome = timeout(2 * DEADLINE, self.run(&step.action)).await.map_err(|_| "timed out")?;
            let checked = outcome.map_err(|error| error.to_string()).and_then(|outcome| {
                let Outcome { code, output, errors } = outcome;
                let compared = if code == step.code {
                    step.compare.check(&step.output, &cut_cursors(&output))
                } else {
                    Err(format!("the code was {} and is {code}", step.code))
                };
                compared.map_err(|problem| format!("{problem}\noutput:\n{output}{errors}"))
            });
            if checked.is_ok() || !step.wait || Instant::now() > deadline || self.has_failed_node() {
                return checked;
            }
            sleep(PAUSE).await;
        }
    }

    /// Whether a node has rejected its configuration or data, so that waiting is useless.
    fn has_failed_node(&mut self) -> bool {
        let mut codes = self.nodes.iter_mut().filter_map(|node| node.try_wait().ok()??.code());
        codes.any(|code| code != i32::from(quorate::node::exit::REMOVED))
    }

    async fn run(&mut self, action: &Action) -> io::Result<Outcome> {
        match action {
            Action::Start => self.start().map(|()| Outcome::default()),
            Action::Spawn(line) => {
                self.spawn(self.nodes.len() + 1, "sh", &["-c", line]).map(|()| Outcome::default())
            }
            Action::Kill => self.kill().map(|()| Outcome::default()),
            Action::Shell(line) => self.shell(line).await,
            Action::Get { addresses, path, token, basic } => {
                let authorization = basic
                    .as_ref()
                    .map_or_else(|| format!("Bearer {token}"), |basic| format!("Basic {basic}"));
                let mut outcome = Outcome::default();
                for address in addresses {
                    let (code, body) = self.get(address, path, &authorization).await?;
                    outcome.code = outcome.code.max(code);
                    outcome.output += &body;
                }
                Ok(outcome)
            }
            Action::Post { address, path, body, lines, login: None } => {
                self.post(address, path, body, *lines, None).await
            }
            Action::Post { address, path, body, lines, login: Some(login) } => {
                self.post_as(login, address, path, body, *lines).await
            }
            Action::Http { address, request, events } => self.http(address, request, *events).await,
            Action::Send { hello, request } => self.send(&from_hex(hello), &from_hex(request)).await,
        }
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        for (name, _) in
            std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("QUORATE_"))
        {
            command.env_remove(name);
        }
        let path = format!("{}/bin:{}", self.dir.path().display(), std::env::var("PATH").unwrap_or_default());
        command.envs(&self.recording.environment).env("PATH", path).env("LC_ALL", "C");
        command.current_dir(self.dir.path()).stdin(Stdio::null());
        // A process that outlived the test would keep the addresses from the next run.
        end_with_parent(&mut command, libc::SIGKILL);
        command
    }

    fn start(&mut self) -> io::Result<()> {
        (1..=self.recording.addresses.len()).try_for_each(|node| self.start_node(node))
    }

    pub fn start_node(&mut self, node: usize) -> io::Result<()> {
        let args = ["node", "--id", &node.to_string(), "--config", "cluster.toml", "--data", "data"];
        self.spawn(node, "quorate", &args)
    }

    /// Starts the process of a node.
    fn spawn(&mut self, node: usize, program: &str, args: &[&str]) -> io::Result<()> {
        let log = self.dir.path().join(format!("n{node}.log"));
        let log = File::options().create(true).append(true).open(log)?;
        let node = self.command(program).args(args).stdout(Stdio::null()).stderr(log).spawn()?;
        self.nodes.push(node);
        Ok(())
    }

    pub fn kill(&mut self) -> io::Result<()> {
        self.nodes.iter_mut().try_for_each(Child::kill)?;
        self.nodes.drain(..).try_for_each(|mut node| node.wait().map(drop))
    }

    async fn shell(&self, line: &str) -> io::Result<Outcome> {
        let mut command = tokio::process::Command::from(self.command("sh"));
        let done = command.args(["-c", line]).kill_on_drop(true).output().await?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let code = done.status.code().unwrap_or(-1);
        Ok(Outcome { code, output: text(&done.stdout), errors: text(&done.stderr) })
    }

    async fn connect(&self, address: &str) -> io::Result<Stream> {
        let mut transport = TcpTransport::shared();
        if self.recording.secure {
            let authority = self.dir.path().join("certs/node/ca.crt");
            transport = client_transport(transport, &authority).expect("the certificate is valid");
        }
        transport.dial(address).await
    }

    /// Sends an HTTP request, and reads the head of the response.
    async fn request(&self, address: &str, request: &str) -> io::Result<Response> {
        let Stream { reader, mut writer, .. } = self.connect(address).await?;
        writer.write_all(request.as_bytes()).await?;
        writer.flush().await?;
        let mut lines = BufReader::new(reader).lines();
        let status = lines.next_line().await?.unwrap_or_default();
        let code = status.split(' ').nth(1).and_then(|code| code.parse().ok());
        let code = code.ok_or_else(|| io::Error::other(format!("{status:?} is not a status line")))?;
        let mut headers = BTreeMap::new();
        while let Some((name, value)) = lines.next_line().await?.unwrap_or_default().split_once(':') {
            headers.insert(name.to_lowercase(), value.trim().to_owned());
        }
        Ok(Response { code, headers, lines, _writer: writer })
    }

    /// Reads a response as `http` in `script/recording.py` does.
    async fn http(&self, address: &str, request: &str, events: usize) -> io::Result<Outcome> {
        let mut response = self.request(address, request).await?;
        // 0.5.0 named no character set for values, so clients misread text. The media type must stay.
        response.headers.entry("content-type".to_owned()).and_modify(|value| {
            *value = value.replace("octet-stream; charset=utf-8", "octet-stream");
        });
        let mut output = vec![json!(response.headers).to_string()];
        let mut id = None;
        while (events == 0 || output.len() <= events)
            && let Some(line) = response.lines.next_line().await?
        {
            if let Some(text) = line.strip_prefix("id: ") {
                id = Some(text.to_owned());
            } else if let Some(data) = line.strip_prefix("data: ") {
                let event = json!({"id": id.take(), "data": serde_json::from_str::<Value>(data)?});
                if events == 1 || event["data"]["type"] != "progress" {
                    output.push(event.to_string());
                }
            } else if !line.is_empty() {
                output.push(line);
            }
        }
        Ok(Outcome { code: response.code, output: output.join("\n"), ..Outcome::default() })
    }

    /// Returns the status and the body of an HTTP response. The body of an event stream is its first event.
    async fn get(&self, address: &str, path: &str, authorization: &str) -> io::Result<(i32, String)> {
        let header = if authorization == "Bearer " {
            String::new()
        } else {
            format!("Authorization: {authorization}\r\n")
        };
        let request = format!("GET {path} HTTP/1.0\r\n{header}\r\n");
        let mut response = self.request(address, &request).await?;
        let mut body = String::new();
        while let Some(line) = response.lines.next_line().await? {
            if let Some(event) = line.strip_prefix("data: ") {
                return Ok((response.code, event.to_owned()));
            }
            body += &format!("{line}\n");
        }
        Ok((response.code, body))
    }

    /// Logs in and makes the call. Like etcd's clients, it logs in again if the token is refused: a cluster may end all
    /// tokens when it raises its feature level.
    async fn post_as(
        &self,
        login: &str,
        address: &str,
        path: &str,
        body: &str,
        count: usize,
    ) -> io::Result<Outcome> {
        let attempt = async || {
            let answer = self.post(address, "/v3/auth/authenticate", login, 1, None).await?.output;
            let parsed: Value = serde_json::from_str(&answer)?;
            let token = parsed["token"].as_str();
            let token = token.ok_or_else(|| io::Error::other(format!("the login has failed: {answer}")))?;
            self.post(address, path, body, count, Some(token)).await
        };
        let outcome = attempt().await?;
        // A stream that is already open when its token ends gets the second message.
        let messages = ["invalid auth token", "the rights of this client have changed"];
        if messages.iter().any(|message| outcome.output.contains(message)) {
            attempt().await
        } else {
            Ok(outcome)
        }
    }

    /// Reads `count` messages of the answer. Each event counts as one, because a node may group them at will.
    async fn post(
        &self,
        address: &str,
        path: &str,
        body: &str,
        count: usize,
        token: Option<&str>,
    ) -> io::Result<Outcome> {
        let authorization = token.map(|token| format!("Authorization: {token}\r\n")).unwrap_or_default();
        let request =
            format!("POST {path} HTTP/1.0\r\n{authorization}Content-Length: {}\r\n\r\n{body}", body.len());
        let mut response = self.request(address, &request).await?;
        let mut messages = Vec::new();
        while messages.len() < count
            && let Some(line) = response.lines.next_line().await?
        {
            let message: Value = serde_json::from_str(&line)?;
            match message["result"]["events"].as_array() {
                Some(events) => messages.extend(events.iter().map(Value::to_string)),
                None => messages.push(line),
            }
        }
        messages.truncate(count);
        Ok(Outcome { code: response.code, output: messages.join("\n"), ..Outcome::default() })
    }

    /// Sends the frames to one node after the other, until the answer is final.
    async fn send(&self, hello: &[u8], request: &[u8]) -> io::Result<Outcome> {
        let skipped: &[&str] = if request.is_empty() { &[] } else { &["Welcome", "Ping", "Nodes"] };
        for address in self.recording.addresses.iter().cycle() {
            let Stream { mut reader, mut writer, .. } = self.connect(address).await?;
            writer.write_all(&[hello, request].concat()).await?;
            writer.flush().await?;
            let packet = loop {
                let mut body = vec![0; reader.read_u32().await? as usize];
                reader.read_exact(&mut body).await?;
                let packet = to_json(&body);
                if skipped.iter().all(|name| packet.get(name).is_none()) {
                    break packet;
                }
            };
            let error = &packet["Response"]["result"]["Err"];
            if RETRIED.iter().all(|name| error != name && error.get(name).is_none()) {
                return Ok(Outcome { output: packet.to_string(), ..Outcome::default() });
            }
            sleep(PAUSE).await;
        }
        unreachable!("a cluster has nodes")
    }

    pub fn logs(&self) -> String {
        let log = |node| {
            let text = fs::read_to_string(self.dir.path().join(format!("n{node}.log"))).unwrap_or_default();
            format!("--- n{node}\n{}\n", tail(&text, 10))
        };
        (1..=self.recording.addresses.len()).map(log).collect()
    }
}

impl Drop for Replay<'_> {
    fn drop(&mut self) {
        let _ = self.kill();
    }
}
