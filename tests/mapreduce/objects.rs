//! MapReduce jobs that read from object stores. The results must equal those for files, also with stores that fail,
//! hang, or replace objects while they are read.
//!
//! If the program `moto_server` is in the path, this also tests an S3 server.

use std::fmt;
use std::fs;
use std::future::Future;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use common::Reserved;
use common::skip::skip_without;

use crate::embedded::{Embedded, run_system};
use async_trait::async_trait;
use futures_util::FutureExt as _;
use futures_util::future::join;
use futures_util::stream::BoxStream;
use object_store::aws::AmazonS3Builder;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    ObjectStoreExt, PutMultipartOptions, PutOptions, PutPayload, PutResult,
};
use quorate::internal::logic::mapreduce::coordinator::JobState;
use quorate::internal::mapreduce::builtin;
use quorate::internal::mapreduce::generate::Text;
use quorate::internal::mapreduce::input::{find, objects::register};
use quorate::logic::mapreduce::job::Job;
use quorate::mapreduce::local::{JobFailure, JobReport, LocalOptions, run};
use tokio::sync::oneshot;

/// The time limit for every wait.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A directory for the output of jobs.
struct TestDir(tempfile::TempDir);

impl TestDir {
    fn new() -> Self {
        Self(tempfile::tempdir().expect("a directory"))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn text(&self, name: &str) -> String {
        self.path(name).to_str().expect("UTF-8").to_string()
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        fs::create_dir_all(self.path(name).parent().expect("a parent")).expect("created");
        fs::write(self.path(name), content).expect("written");
    }

    /// Creates a word count job.
    fn job(&self, input: &str, split: Option<u64>) -> Job {
        let mut job = builtin::job("wc", &[], vec![input.to_string()], &self.text("out")).expect("a job");
        (job.reducers, job.limits.split_bytes) = (Some(2), split);
        job
    }

    fn run(&self, job: Job) -> Result<JobReport, JobFailure> {
        // With so little memory, every task has to spill to disk.
        let options = LocalOptions { slots: 3, memory_bytes: 0, ..LocalOptions::default() };
        run(job, &options, &AtomicBool::new(false), |_| ())
    }

    /// Counts the words of an input. Returns the sorted lines of the output, and the report of the job.
    fn count(&self, input: &str, split: Option<u64>) -> (Vec<String>, JobReport) {
        let report = self.run(self.job(input, split)).unwrap_or_else(|failure| panic!("{input}: {failure}"));
        (self.output(), report)
    }

    fn output(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for entry in fs::read_dir(self.path("out")).expect("the output exists") {
            let text = fs::read_to_string(entry.expect("readable").path()).expect("UTF-8");
            lines.extend(text.lines().map(ToString::to_string));
        }
        fs::remove_dir_all(self.path("out")).expect("removed");
        lines.sort();
        lines
    }

    /// Returns the command `quorate mr ...`, which runs in this directory.
    fn mr(&self, args: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
        command.arg("mr").args(args).current_dir(self.0.path()).stdin(Stdio::null());
        command
    }
}

fn block_on<T>(work: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(work)
}

fn put(store: &dyn ObjectStore, key: &str, content: impl Into<Vec<u8>>) {
    let content: Vec<u8> = content.into();
    block_on(store.put(&Path::parse(key).expect("a key"), content.into())).expect("written");
}

fn text(seed: u64, bytes: u64) -> Vec<u8> {
    let mut written = Vec::new();
    Text::new(seed).write(bytes, &mut written).expect("no I/O error in memory");
    written
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut compressed = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    compressed.write_all(bytes).expect("no I/O error in memory");
    compressed.finish().expect("no I/O error in memory")
}

fn zstd(bytes: &[u8]) -> Vec<u8> {
    zstd::encode_all(bytes, 1).expect("no I/O error in memory")
}

/// Generates text that cannot be compressed well, so that a compressed object has several chunks.
fn random_text(bytes: usize) -> Vec<u8> {
    let mut random = fastrand::Rng::with_seed(3);
    let line = |random: &mut fastrand::Rng| (0..60).map(|_| random.alphanumeric()).collect::<String>() + "\n";
    std::iter::from_fn(|| Some(line(&mut random))).take(bytes / 61).collect::<String>().into_bytes()
}

type Hook = dyn Fn(usize, &InMemory) -> Result<(), Error> + Send + Sync;

/// An in-memory store that calls a function before each request for the content of an object.
struct FaultyStore {
    inner: InMemory,
    requests: AtomicUsize,
    /// The number of requests with a condition.
    conditions: AtomicUsize,
    hook: Box<Hook>,
    /// Behaves like servers that do not support conditions.
    ignore_conditions: bool,
    /// If present, requests for content hang, and are sent here.
    hung: Option<mpsc::Sender<HungRequest>>,
}

/// A request that hangs until the test resumes it.
struct HungRequest {
    resume: oneshot::Sender<()>,
    /// Receives a message if the request continues, and is disconnected if the request was aborted.
    continued: mpsc::Receiver<()>,
}

async fn hang(hung: &mpsc::Sender<HungRequest>) {
    let (resume, resumed) = oneshot::channel();
    let (report, continued) = mpsc::channel();
    // `resumed` is polled first, so the request is already waiting when the test learns of it.
    let _ = join(resumed, async { hung.send(HungRequest { resume, continued }) }).await;
    let _ = report.send(());
}

impl FaultyStore {
    fn new(hook: impl Fn(usize, &InMemory) -> Result<(), Error> + Send + Sync + 'static) -> Self {
        let (requests, conditions) = (AtomicUsize::new(0), AtomicUsize::new(0));
        let (inner, hook) = (InMemory::new(), Box::new(hook));
        Self { inner, requests, conditions, hook, ignore_conditions: false, hung: None }
    }

    /// Fails the requests with these numbers, which start from 0.
    fn failing(fails: impl Fn(usize) -> bool + Send + Sync + 'static) -> Self {
        Self::new(move |number, _| {
            let error = Error::Generic { store: "test", source: "503 Slow Down".into() };
            if fails(number) { Err(error) } else { Ok(()) }
        })
    }

    /// Registers the store under a URL.
    fn register_at(self, url: &str) -> Arc<Self> {
        let store = Arc::new(self);
        register(url, store.clone()).expect("a URL of a store");
        store
    }
}

impl fmt::Debug for FaultyStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Troubled")
    }
}

impl fmt::Display for FaultyStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Troubled")
    }
}

#[async_trait]
impl ObjectStore for FaultyStore {
    async fn put_opts(
        &self,
        at: &Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult, Error> {
        self.inner.put_opts(at, payload, options).await
    }

    async fn put_multipart_opts(
        &self,
        at: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>, Error> {
        self.inner.put_multipart_opts(at, options).await
    }

    async fn get_opts(&self, at: &Path, mut options: GetOptions) -> Result<GetResult, Error> {
        if !options.head {
            if let Some(hung) = &self.hung {
                hang(hung).await;
            }
            (self.hook)(self.requests.fetch_add(1, Ordering::Relaxed), &self.inner)?;
        }
        self.conditions.fetch_add(usize::from(options.if_match.is_some()), Ordering::Relaxed);
        if self.ignore_conditions {
            options.if_match = None;
        }
        self.inner.get_opts(at, options).await
    }

    fn delete_stream(
        &self,
        keys: BoxStream<'static, Result<Path, Error>>,
    ) -> BoxStream<'static, Result<Path, Error>> {
        self.inner.delete_stream(keys)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta, Error>> {
        self.inner.list(prefix)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult, Error> {
        self.inner.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<(), Error> {
        self.inner.copy_opts(from, to, options).await
    }
}

#[test]
fn the_results_for_objects_and_files_are_equal_for_all_split_sizes() {
    let dir = TestDir::new();
    let store = InMemory::new();
    for number in 0..4 {
        let book = text(number, 700_000);
        dir.write(&format!("books/{number}.txt"), &book);
        put(&store, &format!("books/{number}.txt"), book);
    }
    register("memory://count", Arc::new(store)).expect("a URL of a store");
    let files = dir.text("books/*.txt");
    let (expected, file_report) = dir.count(&files, Some(50_000));
    assert!(expected.len() > 100);
    for input in ["memory://count/books/*.txt", "memory://count", &format!("file://{files}")] {
        for split in [None, Some(50_000), Some(300_001)] {
            let (found, report) = dir.count(input, split);
            assert!(found == expected, "{input} in splits of {split:?}");
            assert_eq!(report.status.input_bytes, file_report.status.input_bytes);
            assert!(
                split != Some(50_000) || report.status.map.tasks == file_report.status.map.tasks,
                "{} tasks",
                report.status.map.tasks
            );
        }
    }
}

#[test]
fn objects_with_many_chunks_are_read_completely() {
    let dir = TestDir::new();
    let store = InMemory::new();
    // 7 MB without a line ending at the end. Compressed, they still have three chunks.
    let random_text = [random_text(7_000_000).as_slice(), b"the last line"].concat();
    dir.write("noise.txt", &random_text);
    put(&store, "plain.txt", random_text.clone());
    put(&store, "a.gz", gzip(&random_text));
    put(&store, "b.zst", zstd(&random_text));
    register("memory://pieces", Arc::new(store)).expect("a URL of a store");
    let (expected, _) = dir.count(&dir.text("noise.txt"), None);
    for (name, split) in [("plain.txt", 64 << 20), ("plain.txt", 2 << 20), ("a.gz", 1), ("b.zst", 1)] {
        let (found, report) = dir.count(&format!("memory://pieces/{name}"), Some(split));
        assert!(found == expected, "{name} in splits of {split}");
        assert_eq!(report.status.counters.get("task", "map input bytes"), random_text.len() as u64, "{name}");
    }
}

#[test]
fn a_small_split_needs_a_single_request() {
    let dir = TestDir::new();
    let store = FaultyStore::failing(|_| false).register_at("memory://thrifty");
    put(&*store, "a.txt", text(1, 1_000_000));
    let (_, report) = dir.count("memory://thrifty/a.txt", Some(100_000));
    assert_eq!(
        (report.status.map.tasks, store.requests.load(Ordering::Relaxed)),
        (10, 11),
        "one request for each split, and one for the format of the object"
    );
}

#[test]
fn inputs_can_be_objects_prefixes_and_patterns() {
    let store = InMemory::new();
    for key in ["b.txt", "a.txt", "c.log", "d/deep/e.txt", "d/.hidden", "d/_SUCCESS", "d/f", "odd[1].txt"] {
        put(&store, key, key);
    }
    register("memory://names", Arc::new(store)).expect("a URL of a store");
    let names = |inputs: &[&str]| {
        let inputs: Vec<String> = inputs.iter().map(|input| format!("memory://names/{input}")).collect();
        let found = find(&inputs, &[]).map_err(|error| error.replace("memory://names/", ""))?;
        Ok::<_, String>(
            found
                .files
                .into_iter()
                .map(|f| f.path["memory://names/".len()..].to_string())
                .collect::<Vec<_>>(),
        )
    };
    assert_eq!(names(&["*.txt"]).expect("found"), ["a.txt", "b.txt", "odd[1].txt"]);
    assert_eq!(names(&["d", "a.txt"]).expect("found"), ["d/deep/e.txt", "d/f", "a.txt"]);
    assert_eq!(names(&["d/"]).expect("found"), ["d/deep/e.txt", "d/f"]);
    assert_eq!(names(&["**/e.txt"]).expect("found"), ["d/deep/e.txt"]);
    assert_eq!(names(&["odd[1].txt"]).expect("found"), ["odd[1].txt"], "an existing name is not a pattern");
    assert_eq!(names(&[""]).expect("found").len(), 6);
    for nothing in ["nothing.txt", "*.pdf", "d/dee"] {
        let error = names(&[nothing]).expect_err(nothing);
        assert_eq!(error, format!("no object matches {nothing}"));
    }
    assert!(names(&["[.txt"]).expect_err("no pattern").contains("is invalid at character"));
    let unknown = find(&["ftp://host/file".to_string()], &[]).expect_err("unknown");
    assert!(unknown.contains("unsupported URL scheme ftp://") && unknown.contains("s3://, "), "{unknown}");
}

#[test]
fn failed_requests_are_repeated_by_the_next_attempt() {
    let dir = TestDir::new();
    let random_text = random_text(7_000_000);
    dir.write("noise.txt", &random_text);
    let (expected, _) = dir.count(&dir.text("noise.txt"), None);
    for (name, compressed) in
        [("a.txt", random_text.clone()), ("a.gz", gzip(&random_text)), ("a.zst", zstd(&random_text))]
    {
        // The first attempt fails at its first chunk, the second one later.
        let store = FaultyStore::failing(|number| [0, 2].contains(&number)).register_at("memory://flaky");
        put(&*store, name, compressed);
        let (found, report) = dir.count(&format!("memory://flaky/{name}"), Some(64 << 20));
        assert!(found == expected, "{name}");
        assert_eq!((report.status.map.tasks, report.status.failures()), (1, 2), "{name}");
    }
}

#[test]
fn a_store_that_always_fails_fails_the_job() {
    let dir = TestDir::new();
    let store = FaultyStore::failing(|number| number % 2 == 1).register_at("memory://broken");
    put(&*store, "a.txt", random_text(7_000_000));
    let failure = dir.run(dir.job("memory://broken/a.txt", Some(64 << 20))).expect_err("it fails");
    let message = failure.to_string();
    assert!(
        message.starts_with("map-0 failed after 4 attempts: cannot read memory://broken/a.txt"),
        "{message}"
    );
    assert!(message.contains("at byte 2097152: Generic test error: 503 Slow Down"), "{message}");
    assert_eq!(store.requests.load(Ordering::Relaxed), 2 * 4, "four attempts");
    assert!(!dir.path("out").exists());
}

#[test]
fn a_missing_or_forbidden_object_fails_the_job_at_once() {
    let dir = TestDir::new();
    type Make = fn() -> Error;
    let forbidden: Make = || Error::PermissionDenied { path: "a.txt".into(), source: "403 Forbidden".into() };
    let gone: Make = || Error::NotFound { path: "a.txt".into(), source: "404".into() };
    for (error, expected) in [
        (gone, "map-0 failed: cannot read memory://gone/a.txt at byte 0: the object does not exist"),
        (forbidden, "access denied; check the credentials in the environment (AWS_ACCESS_KEY_ID, "),
    ] {
        let store = FaultyStore::new(move |_, _| Err(error())).register_at("memory://gone");
        put(&*store, "a.txt", "words");
        let failure = dir.run(dir.job("memory://gone/a.txt", None)).expect_err("it fails");
        assert!(failure.to_string().contains(expected), "{failure}");
        assert_eq!(store.requests.load(Ordering::Relaxed), 1, "one attempt");
    }
}

#[test]
fn replacing_an_object_while_it_is_read_fails_the_job() {
    let dir = TestDir::new();
    for ignore_conditions in [false, true] {
        let mut store = FaultyStore::new(|number, inner| {
            if number == 1 {
                // The new object has the same length, so that only the tag differs.
                put_now(inner, "a.txt", random_text(7_000_000));
            }
            Ok(())
        });
        store.ignore_conditions = ignore_conditions;
        let store = store.register_at("memory://replaced");
        put(&*store, "a.txt", random_text(7_000_000));
        let failure = dir.run(dir.job("memory://replaced/a.txt", Some(64 << 20))).expect_err("it fails");
        let expected = "map-0 failed: cannot read memory://replaced/a.txt at byte 2097152: the object was replaced \
                        during the job";
        assert!(failure.to_string().starts_with(expected), "{failure}");
        assert_eq!(store.conditions.load(Ordering::Relaxed), 1, "the request has a condition");
    }
}

#[test]
fn replacing_an_object_between_two_tasks_fails_the_job() {
    let dir = TestDir::new();
    let store = FaultyStore::new(|number, inner| {
        if number == 1 {
            put_now(inner, "a.txt", text(2, 100_000));
        }
        Ok(())
    });
    put(&*store.register_at("memory://replaced-later"), "a.txt", text(1, 100_000));
    let failure = dir.run(dir.job("memory://replaced-later/a.txt", Some(20_000))).expect_err("it fails");
    assert!(failure.to_string().contains("the object was replaced during the job"), "{failure}");
}

#[test]
fn unsupported_objects_below_a_prefix_are_listed_and_excluded_ones_are_left_out() {
    let store = InMemory::new();
    ["d/a.txt", "d/b.zip", "d/tmp/c.txt"].iter().for_each(|key| put(&store, key, *key));
    register("memory://mixed", Arc::new(store)).expect("a URL of a store");
    let found = |key: &str| find(&[format!("memory://mixed/{key}")], &["tmp".to_string()]);
    for input in ["d", "d/**"] {
        let found = found(input).expect("an object is left");
        assert_eq!((found.files.len(), found.skipped.count), (1, 1), "{input}");
    }
    assert!(found("d/b.zip").expect_err("it was named").contains("has an unsupported"));
}

/// Writes an object from within a request, where blocking is not possible.
fn put_now(store: &InMemory, key: &str, content: Vec<u8>) {
    let key = Path::parse(key).expect("a key");
    let put = store.put(&key, content.into()).now_or_never();
    put.expect("the in-memory store does not block").expect("written");
}

#[test]
fn a_job_that_waits_for_a_store_can_be_cancelled() {
    let dir = TestDir::new();
    let mut store = FaultyStore::failing(|_| false);
    let (sender, hung) = mpsc::channel();
    store.hung = Some(sender);
    put(&*store.register_at("memory://hangs"), "a.txt", "words");
    let cancel = AtomicBool::new(false);
    let mut request = None;
    let failure = run(dir.job("memory://hangs/a.txt", None), &LocalOptions::default(), &cancel, |_| {
        if let Ok(hanging) = hung.try_recv() {
            request = Some(hanging);
            cancel.store(true, Ordering::Relaxed);
        }
    });
    assert_eq!(failure.expect_err("it was cancelled"), JobFailure::Cancelled);
    // The job also ends if a cancelled task keeps waiting, but then the request has not been aborted.
    let request = request.expect("the task has sent a request");
    let _ = request.resume.send(());
    let continued = request.continued.recv_timeout(TIMEOUT);
    assert_eq!(continued, Err(mpsc::RecvTimeoutError::Disconnected), "the request outlived the job");
}

#[test]
fn the_error_of_a_failed_command_contains_a_command_that_reads_the_object() {
    let dir = TestDir::new();
    dir.write("in.txt", "good\n".repeat(40_000) + "bad\n" + &"good\n".repeat(100_000));
    dir.write("in.gz", gzip(b"good\nbad\n"));
    let mapper = "grep -n bad >&2 && exit 3 || true";
    for (name, first, bytes) in [("in.txt", "10001:bad", " --bytes 150000-300000"), ("in.gz", "2:bad", "")] {
        let url = format!("file://{}", dir.text(name));
        let args = ["run", "--mapper", mapper, "--input", &url, "--output", "out", "--attempts", "1"];
        let run = dir.mr(&[&args[..], &["--split", "150000"]].concat()).output().expect("the binary runs");
        let message = String::from_utf8(run.stderr).expect("UTF-8");
        let (_, reproduction) =
            message.split_once("to reproduce it: ").unwrap_or_else(|| panic!("{message}"));
        assert!(reproduction.starts_with(&format!("quorate mr cat {url}{bytes} | ")), "{reproduction}");
        let program = PathBuf::from(env!("CARGO_BIN_EXE_quorate"));
        let path = program.parent().expect("a directory").to_str().expect("UTF-8").to_string();
        let path = path + ":" + &std::env::var("PATH").expect("PATH is set");
        let output =
            Command::new("sh").arg("-c").arg(reproduction.trim()).env("PATH", path).output().expect("sh");
        assert_eq!((output.status.code(), String::from_utf8_lossy(&output.stderr).trim()), (Some(3), first));
    }
    let refused = dir.mr(&["run", "wc", "--input", "in.txt", "--output", "https://host/out"]).output();
    let refused = refused.expect("the binary runs");
    assert_eq!(refused.status.code(), Some(2));
    assert!(
        String::from_utf8_lossy(&refused.stderr).contains("jobs cannot write to https://; name a directory")
    );
}

#[test]
fn workers_of_a_cluster_read_objects() {
    let dir = TestDir::new();
    let store = Arc::new(InMemory::new());
    register("memory://cluster", store.clone()).expect("a URL of a store");
    for number in 0..4 {
        let book = text(number, 20_000);
        dir.write(&format!("{number}.txt"), &book);
        store
            .put(&Path::from(format!("{number}.txt")), book.into())
            .now_or_never()
            .expect("memory")
            .expect("put");
    }
    let (expected, _) = dir.count(&dir.text("*.txt"), None);
    run_system(async {
        let cluster = Embedded::start(3).await;
        let client = cluster.client().await;
        let inputs = ["memory://cluster".to_string()];
        let job = cluster.submit(&client, cluster.job("wc", &inputs, 2)).await;
        let output = cluster.collect(&client, job).await;
        assert!(output.lines().eq(expected));

        // Delete the objects after planning, but before the tasks run.
        let plan = cluster.plan(cluster.stream("cat", "cat", &inputs, 1));
        for number in 0..4 {
            store.delete(&Path::from(format!("{number}.txt"))).await.expect("it is there");
        }
        let job = client.submit_job(fastrand::u64(..), plan).await.expect("it is accepted");
        let JobState::Failed { why, .. } = cluster.wait_until_ended(&client, job).await else {
            panic!("it succeeded")
        };
        let expected = "cannot open an input: cannot read memory://cluster/";
        assert!(why.contains(expected) && why.contains("the object does not exist"), "{why}");
        cluster.stop().await;
    });
}

/// An S3 server with one bucket.
struct Moto {
    server: Child,
    endpoint: String,
}

impl Moto {
    fn start() -> Option<Self> {
        let reserved = Reserved::addresses(1);
        let address = &reserved.addresses[0];
        let (host, port) = address.split_once(':').expect("a port");
        let mut command = Command::new("moto_server");
        command.args(["-H", host, "-p", port]);
        let server = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().ok()?;
        let moto = Self { server, endpoint: format!("http://{address}") };
        let until = Instant::now() + TIMEOUT;
        while let Err(error) = make_bucket(address) {
            assert!(Instant::now() < until, "moto_server does not start: {error}");
            std::thread::sleep(Duration::from_millis(200));
        }
        Some(moto)
    }

    fn store(&self) -> Arc<dyn ObjectStore> {
        // It fails if another test has installed the provider.
        #[allow(deprecated, reason = "the program uses ring, too")]
        let _ = rustls::crypto::ring::default_provider().install_default();
        let builder = AmazonS3Builder::new().with_bucket_name("test-bucket").with_endpoint(&self.endpoint);
        let builder =
            builder.with_access_key_id("name").with_secret_access_key("secret").with_allow_http(true);
        Arc::new(builder.build().expect("a store"))
    }

    fn quorate(&self, dir: &TestDir, args: &[&str]) -> Output {
        let mut command = dir.mr(args);
        command
            .env("AWS_ENDPOINT", &self.endpoint)
            .env("AWS_ALLOW_HTTP", "true")
            .env("AWS_REGION", "us-east-1");
        command.env("AWS_ACCESS_KEY_ID", "name").env("AWS_SECRET_ACCESS_KEY", "much-secrecy");
        command.output().expect("the binary runs")
    }
}

impl Drop for Moto {
    fn drop(&mut self) {
        let _ = self.server.kill();
        let _ = self.server.wait();
    }
}

fn make_bucket(address: &str) -> Result<(), String> {
    let response = TcpStream::connect(address).and_then(|mut stream| {
        write!(
            stream,
            "PUT /test-bucket HTTP/1.1\r\nHost: {address}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
        )?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).map(|_| answer)
    });
    match response {
        Ok(answer) if answer.starts_with("HTTP/1.1 200") => Ok(()),
        Ok(answer) => Err(answer),
        Err(error) => Err(error.to_string()),
    }
}

#[test]
fn words_in_a_bucket_are_counted() {
    let Some(moto) = Moto::start() else {
        return skip_without("moto_server, from the Python package moto");
    };
    let dir = TestDir::new();
    let store = moto.store();
    let random_text = random_text(3_000_000);
    for (name, content) in
        [("a.txt", text(1, 1_500_000)), ("b c.txt", text(2, 300_000)), ("d.txt", random_text)]
    {
        dir.write(&format!("books/{name}"), &content);
        put(&*store, &format!("books/{name}"), content);
    }
    put(&*store, "books/e.txt.gz", gzip(&text(3, 500_000)));
    put(&*store, "books/_SUCCESS", "");
    let (expected, _) = dir.count(&dir.text("books/*.txt"), None);
    let run = |input: &str, split: &str| {
        let args = ["run", "wc", "--input", input, "--output", "out", "--json", "--split", split];
        moto.quorate(&dir, &args)
    };
    for split in ["64M", "200K"] {
        let done = run("s3://test-bucket/books/*.txt", split);
        assert_eq!(done.status.code(), Some(0), "{}", String::from_utf8_lossy(&done.stdout));
        assert!(dir.output() == expected, "in splits of {split}");
    }
    let cat = moto.quorate(&dir, &["cat", "s3://test-bucket/books/e.txt.gz"]);
    assert_eq!((cat.status.code(), cat.stdout), (Some(0), text(3, 500_000)));
    let done = run("s3://test-bucket/books", "64M");
    assert_eq!(done.status.code(), Some(0), "{}", String::from_utf8_lossy(&done.stdout));
    assert!(dir.output().len() > expected.len() / 2);

    for (input, expected) in [
        ("s3://test-bucket/nothing", "no object matches s3://test-bucket/nothing"),
        ("s3://no-such-bucket/x", "no-such-bucket"),
    ] {
        let refused = run(input, "64M");
        let message = String::from_utf8(refused.stdout).expect("UTF-8");
        assert_eq!(refused.status.code(), Some(1), "{message}");
        assert!(message.contains(expected) && !message.contains("secrecy"), "{message}");
    }
}

#[test]
fn an_empty_object_with_the_name_of_a_folder_does_not_hide_the_folder() {
    let store = Arc::new(InMemory::new());
    register("memory://folders", store.clone()).expect("a valid URL");
    for (key, content) in [("table", ""), ("table/part-0", "a\n"), ("empty", "")] {
        put(&*store, key, content);
    }
    for (input, expected) in [("table", "table/part-0"), ("empty", "empty")] {
        let found = find(&[format!("memory://folders/{input}")], &[]).expect("found");
        let paths: Vec<String> = found.files.into_iter().map(|file| file.path).collect();
        assert_eq!(paths, [format!("memory://folders/{expected}")]);
    }
}
