//! Crashes jobs at each of their requests, in a model of a store. `tests/buckets` uses real servers.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::sync::Arc;

use parking_lot::Mutex;

use super::*;
use crate::engine::input::Folder;

static STORES: Mutex<BTreeMap<String, Arc<Mutex<Store>>>> = Mutex::new(BTreeMap::new());

#[derive(Default)]
struct Store {
    objects: BTreeMap<String, Vec<u8>>,
    uploads: BTreeMap<String, Vec<u8>>,
    next_upload: u64,
    /// The number of requests that succeed before the calling process crashes.
    requests_left: Option<usize>,
    /// What another process does before the request with this number.
    interruption: Option<(usize, Box<dyn FnOnce() + Send>)>,
    /// Whether some output must be whole at all times.
    checks_loss: bool,
}

impl Store {
    /// Returns the job whose complete output is below a prefix, if the prefix has `_SUCCESS`. Each part contains two
    /// bytes: its job, and the job's number of parts.
    fn whole_output(&self, prefix: &str) -> Option<u8> {
        self.objects.get(&format!("{prefix}{SUCCESS}"))?;
        Some(self.job_of_parts(prefix))
    }

    fn job_of_parts(&self, prefix: &str) -> u8 {
        let parts = self.objects.iter().filter(|(key, _)| key.starts_with(&format!("{prefix}part-")));
        let parts: Vec<&Vec<u8>> = parts.map(|(_, content)| content).collect();
        let job = parts.first().expect("`_SUCCESS` has parts")[0];
        assert!(parts.iter().all(|part| **part == [job, parts.len() as u8]), "a mixture: {:?}", self.objects);
        job
    }

    fn check(&self) {
        let prefixes = self.objects.keys().filter_map(|key| key.strip_suffix(SUCCESS));
        let outputs = prefixes.filter_map(|prefix| self.whole_output(prefix)).count();
        // Like `_SUCCESS`, this record promises that all parts are in place.
        let copied = self.objects.get("out/_attempts/copied").map(|_| self.job_of_parts("out/"));
        assert!(
            outputs > 0 || copied.is_some() || !self.checks_loss,
            "no output is whole: {:?}",
            self.objects
        );
        let has = |start: &str| self.objects.keys().any(|key| key.starts_with(start));
        let is_record =
            |key: &String| key.strip_prefix("out/_attempts/").is_some_and(|name| !name.contains('/'));
        let is_refused = self.objects.keys().any(is_record);
        assert!(!has("out/part-") || has("out/_SUCCESS") || is_refused, "readers take {:?}", self.objects);
    }
}

struct Prefix(Arc<Mutex<Store>>, String);

pub(super) fn open_folder(url: &str) -> Option<Box<dyn Folder>> {
    let (bucket, prefix) = url.strip_prefix("model://")?.split_once('/')?;
    Some(Box::new(Prefix(STORES.lock()[bucket].clone(), prefix.to_owned())))
}

impl Prefix {
    fn request<T>(&self, name: &str, serve: impl FnOnce(&mut Store, String) -> T) -> Result<T, TaskFailure> {
        let interruption = self.0.lock().interruption.take_if(|(requests, _)| {
            *requests = requests.saturating_sub(1);
            *requests == 0
        });
        interruption.into_iter().for_each(|(_, other_process)| other_process());
        let mut store = self.0.lock();
        if let Some(left) = &mut store.requests_left {
            *left = left.checked_sub(1).ok_or_else(|| TaskFailure::machine("crashed"))?;
        }
        let response = serve(&mut store, format!("{}/{name}", self.1));
        store.check();
        Ok(response)
    }
}

impl Folder for Prefix {
    fn list(&self, directory: &str, _: &Control) -> Result<Vec<(String, u64)>, TaskFailure> {
        self.request(directory, |store, key| {
            let prefix = format!("{}/", key.trim_end_matches('/'));
            let entry = |(key, content): (&String, &Vec<u8>)| {
                let name = key.strip_prefix(&prefix)?.split_inclusive('/').next()?;
                Some((name.to_owned(), if name.ends_with('/') { 0 } else { content.len() as u64 }))
            };
            store.objects.iter().filter_map(entry).collect::<BTreeSet<_>>().into_iter().collect()
        })
    }

    fn size(&self, name: &str, control: &Control) -> Result<Option<u64>, TaskFailure> {
        Ok(self.get(name, control)?.map(|content| content.len() as u64))
    }

    fn get(&self, name: &str, _: &Control) -> Result<Option<Vec<u8>>, TaskFailure> {
        self.request(name, |store, key| store.objects.get(&key).cloned())
    }

    fn download(&self, _: &str, _: &mut dyn Write, _: &Control) -> Result<(), TaskFailure> {
        unreachable!("only CSV parts are downloaded")
    }

    fn put(&self, name: &str, content: Vec<u8>, _: &Control) -> Result<(), TaskFailure> {
        self.request(name, |store, key| drop(store.objects.insert(key, content)))
    }

    fn put_label(&self, name: &str, label: &str, control: &Control) -> Result<(), TaskFailure> {
        self.put(name, label.into(), control)
    }

    fn label(&self, name: &str, control: &Control) -> Result<Option<String>, TaskFailure> {
        Ok(self.get(name, control)?.map(|label| String::from_utf8(label).expect("it is text")))
    }

    fn copy(&self, from: &str, to: &str, _: u64, _: &Control) -> Result<bool, TaskFailure> {
        self.request(to, |store, key| {
            let content = store.objects.get(&format!("{}/{from}", self.1)).cloned();
            content.map(|content| store.objects.insert(key, content)).is_some()
        })
    }

    fn delete(&self, name: &str, _: &Control) -> Result<(), TaskFailure> {
        self.request(name, |store, key| drop(store.objects.remove(&key)))
    }

    fn begin(&self, name: &str, _: &Control) -> Result<String, TaskFailure> {
        self.request(name, |store, _| {
            store.next_upload += 1;
            store.uploads.insert(store.next_upload.to_string(), Vec::new());
            store.next_upload.to_string()
        })
    }

    fn add(
        &self,
        name: &str,
        upload: &str,
        _: usize,
        chunk: Vec<u8>,
        _: &Control,
    ) -> Result<String, TaskFailure> {
        let added =
            self.request(name, |store, _| store.uploads.get_mut(upload).map(|it| it.extend(chunk)))?;
        added.map(|()| String::new()).ok_or_else(|| TaskFailure::machine("no such upload"))
    }

    fn complete(&self, name: &str, upload: &str, _: &[String], _: &Control) -> Result<bool, TaskFailure> {
        self.request(name, |store, key| {
            store.uploads.remove(upload).map(|it| store.objects.insert(key, it)).is_some()
        })
    }

    fn abort(&self, name: &str, upload: &str, _: &Control) -> Result<(), TaskFailure> {
        self.request(name, |store, _| drop(store.uploads.remove(upload)))
    }
}

/// A test's own bucket, and helpers for the jobs that write to its `out` prefix.
struct Test {
    url: String,
    store: Arc<Mutex<Store>>,
}

impl Test {
    fn new() -> Self {
        let bucket = fastrand::u64(..).to_string();
        let store = Arc::<Mutex<Store>>::default();
        STORES.lock().insert(bucket.clone(), store.clone());
        Self { url: format!("model://{bucket}/out"), store }
    }

    /// Returns a test whose prefix has the output of job 1, with three parts.
    fn with_output() -> Self {
        let test = Self::new();
        run(&test.plain(1), 3).expect("the prefix is empty");
        test.store.lock().checks_loss = true;
        test
    }

    fn plain(&self, job: u64) -> BucketOutput {
        BucketOutput::new(&self.url, job)
    }

    fn overwriting(&self, job: u64) -> BucketOutput {
        BucketOutput::new(&format!("{}/_attempts/{job:016x}", self.url), job)
    }

    /// Runs a job that crashes after some requests, and lets its uploads expire. Returns false if it ends before that.
    fn crash(&self, job: u64, parts: u8, requests: usize) -> bool {
        self.store.lock().requests_left = Some(requests);
        let is_done = run(&self.overwriting(job), parts).is_ok();
        let mut store = self.store.lock();
        assert!(!is_done || store.whole_output("out/") == Some(job as u8), "success needs the new output");
        store.uploads.clear();
        store.requests_left.take() == Some(0)
    }

    fn output(&self) -> Option<u8> {
        self.store.lock().whole_output("out/")
    }

    fn assert_is_clean(&self) {
        let store = self.store.lock();
        assert!(store.uploads.is_empty() && !store.objects.keys().any(|key| key.contains("_attempts")));
    }
}

fn attempt(task: u8, number: u32) -> Attempt {
    Attempt { task: TaskId { phase: Phase::Reduce, index: task.into() }, number }
}

fn upload(output: &BucketOutput, attempt: Attempt, parts: u8) -> Result<Attempt, TaskFailure> {
    let mut file = tempfile::NamedTempFile::new().expect("a file");
    file.write_all(&[output.job as u8, parts]).expect("written");
    let mut upload =
        Upload { name: format!("part-r-{:05}", attempt.task.index), lines: 1, ..Upload::default() };
    output.open(&Control::default())?.upload_file(&attempt.to_string(), file.path(), &mut upload)?;
    Ok(attempt)
}

/// Claims the output, and uploads the parts.
fn run_tasks(output: &BucketOutput, parts: u8) -> Result<Vec<Attempt>, TaskFailure> {
    output.create(true)?;
    (0..parts).map(|task| upload(output, attempt(task, 1), parts)).collect()
}

fn run(output: &BucketOutput, parts: u8) -> Result<(), TaskFailure> {
    let control = Control::default();
    output.commit(&run_tasks(output, parts)?, &control)?;
    output.clean_up()?;
    output.replacement().map_or(Ok(()), |replacement| replacement.complete(true, &control).map(drop))
}

#[test]
fn after_any_crash_the_advice_leads_to_the_new_output() {
    for parts in [2, 4] {
        for requests in 0.. {
            let test = Test::with_output();
            if !test.crash(2, parts, requests) {
                break;
            }
            match Replacement::find(&test.url) {
                Ok(replacement) => {
                    drop(replacement.complete(false, &Control::default()).expect("it is staged"))
                }
                Err(failure) if test.output() == Some(2) => {
                    assert!(!failure.message.contains("again"), "{failure}")
                }
                // Running the job again is safe, even if it reads its output.
                Err(_) => {
                    assert_eq!(test.output(), Some(1), "after {requests} requests");
                    run(&test.overwriting(2 + 256), parts).expect("nothing is in the way");
                }
            }
            assert_eq!(test.output(), Some(2));
            // This record is left for the crashed process to delete.
            test.store.lock().objects.remove("out/_attempts/copied");
            test.assert_is_clean();
        }
    }
}

#[test]
fn a_second_job_that_crashes_too_leaves_a_whole_output() {
    let mut random = fastrand::Rng::with_seed(1);
    let mut outputs = BTreeSet::new();
    for _ in 0..400 {
        let test = Test::with_output();
        for job in [2, 3] {
            test.crash(job, random.u8(1..5), random.usize(30..140));
        }
        if let Ok(replacement) = Replacement::find(&test.url) {
            // It fails for a job that was overtaken.
            let _ = replacement.complete(false, &Control::default());
        }
        outputs.insert(test.output().expect("one command gives a whole output"));
        run(&test.overwriting(4), 2).expect("nothing is in the way");
        test.assert_is_clean();
    }
    assert_eq!(outputs, [1, 2, 3].into());
}

#[test]
fn only_the_tasks_whose_uploads_have_expired_run_again() {
    let test = Test::new();
    let output = test.plain(1);
    output.create(true).expect("the prefix is empty");
    let first = upload(&output, attempt(0, 1), 2).expect("uploaded");
    test.store.lock().uploads.clear();
    let second = upload(&output, attempt(1, 1), 2).expect("uploaded");
    let failure = output.commit(&[first, second], &Control::default()).expect_err("an upload is gone");
    assert_eq!((failure.cause, test.output()), (Cause::Lost { maps: vec![0] }, None));
    let again = upload(&output, attempt(0, 2), 2).expect("uploaded");
    // The second commit simulates a retry after a worker crashed before reporting.
    (0..2).for_each(|_| output.commit(&[again, second], &Control::default()).expect("all parts are there"));
    output.clean_up().expect("the store answers");
    assert_eq!(test.output(), Some(1));
    test.assert_is_clean();
}

#[test]
fn a_job_that_was_taken_over_does_not_report_the_output_of_the_other() {
    let test = Test::new();
    let first = test.plain(1);
    let accepted = run_tasks(&first, 2).expect("the prefix is empty");
    run(&test.overwriting(2), 2).expect("it takes over");
    assert_eq!(first.commit(&accepted, &Control::default()).expect_err("revoked").cause, Cause::Unsuitable);
    first.clean_up().expect("the store answers");
    assert_eq!(test.output(), Some(2));
    test.assert_is_clean();
}

#[test]
fn the_job_of_an_interrupted_older_client_is_published_unless_its_uploads_have_expired() {
    for has_expired in [false, true] {
        let test = Test::with_output();
        let control = Control::default();
        let old = BucketOutput { is_published_by_client: true, ..test.plain(2) };
        old.open(&control).and_then(|session| session.write_claim()).expect("claimed");
        let accepted = [0, 1].map(|task| upload(&old, attempt(task, 1), 2).expect("uploaded"));
        old.commit(&accepted, &control).and_then(|()| old.clean_up()).expect("accepted");
        let replacement = old.pending_replacement().expect("the store answers").expect("it is pending");
        // Open uploads are the only copy of such an output, which the model does not count as whole.
        test.store.lock().checks_loss = false;
        if has_expired {
            test.store.lock().uploads.clear();
        }
        assert_eq!(replacement.complete(true, &control).is_err(), has_expired);
        assert_eq!(test.output(), Some(if has_expired { 1 } else { 2 }));
    }
}

#[test]
fn an_older_client_that_has_lost_both_outputs_is_not_told_to_collect_again() {
    let test = Test::new();
    let control = Control::default();
    let old = test.plain(2);
    let accepted = run_tasks(&old, 1).expect("the prefix is empty");
    let record = serde_json::json!({"attempts": [accepted[0].to_string()], "has_begun": true});
    old.open(&control).and_then(|session| session.write("accepted", &record)).expect("written");
    test.store.lock().uploads.clear();
    let failure =
        Replacement::find(&test.url).and_then(|it| it.complete(true, &control)).expect_err("it is lost");
    assert!(failure.cause == Cause::Permanent && failure.message.contains("run the job again"), "{failure}");
}

/// Returns a replacement by job 2 that is ready.
fn staged(test: &Test) -> Replacement {
    let output = test.overwriting(2);
    let accepted = run_tasks(&output, 1).expect("nothing is in the way");
    output.commit(&accepted, &Control::default()).and_then(|()| output.clean_up()).expect("it is staged");
    output.replacement().expect("it replaces an output")
}

/// These are the objects that 0.8.0 leaves if its client ends before it has copied the output.
#[test]
fn an_output_that_a_release_has_staged_is_published() {
    let test = Test::with_output();
    let objects: [(&str, &[u8]); 3] = [
        ("out/_attempts/0000000000000002-replacement", br#"{"has_input":true,"supersedes":[]}"#),
        ("out/_attempts/0000000000000002/_SUCCESS", b""),
        ("out/_attempts/0000000000000002/part-r-00000", &[2, 1]),
    ];
    test.store.lock().objects.extend(objects.map(|(key, content)| (key.to_owned(), content.to_vec())));
    let replacement = test.overwriting(2).pending_replacement().expect("it is read").expect("it is pending");
    replacement.complete(true, &Control::default()).expect("it is copied");
    assert_eq!(test.output(), Some(2));
    test.assert_is_clean();
}

#[test]
fn two_processes_can_complete_one_replacement_at_once() {
    for requests in 1.. {
        let test = Test::with_output();
        let replacement = staged(&test);
        let other = replacement.clone();
        let overtake = move || drop(other.complete(true, &Control::default()).expect("the second succeeds"));
        test.store.lock().interruption = Some((requests, Box::new(overtake)));
        replacement.complete(true, &Control::default()).expect("the first succeeds");
        assert_eq!(test.output(), Some(2), "at request {requests}");
        test.assert_is_clean();
        if test.store.lock().interruption.is_some() {
            break;
        }
    }
}

#[test]
fn a_crash_after_a_late_deletion_can_be_repaired() {
    for requests in 1.. {
        let test = Test::with_output();
        let replacement = staged(&test);
        let (other, store) = (replacement.clone(), test.store.clone());
        let overtake = move || {
            other.complete(true, &Control::default()).expect("the second succeeds");
            store.lock().requests_left = Some(1);
        };
        test.store.lock().interruption = Some((requests, Box::new(overtake)));
        let _ = replacement.complete(true, &Control::default());
        if test.store.lock().requests_left.take().is_none() {
            break;
        }
        // It fails if nothing is left to do.
        let _ = Replacement::find(&test.url).and_then(|it| it.complete(false, &Control::default()));
        assert_eq!(test.output(), Some(2), "at request {requests}");
    }
}

#[test]
fn an_output_that_was_cancelled_or_overtaken_is_neither_published_nor_reported() {
    let control = Control::default();
    for event in ["cancelled", "later job has crashed", "later job has succeeded"] {
        let test = Test::with_output();
        let replacement = staged(&test);
        match event {
            "cancelled" => replacement.cancel().expect("the store answers"),
            "later job has crashed" => drop(run_tasks(&test.overwriting(3), 2).expect("it takes over")),
            _ => run(&test.overwriting(3), 2).expect("it takes over"),
        }
        let expected = test.output();
        Replacement::find(&test.url).and_then(|it| it.complete(false, &control)).expect_err(event);
        assert_eq!((test.output(), test.overwriting(2).written_parts(&control)), (expected, Ok(None)));
    }
}
