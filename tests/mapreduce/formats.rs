//! Input as other programs and systems write it. Each case runs on this machine and on a cluster.

use std::fs;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use quorate::internal::mapreduce::task::Control;
use quorate::internal::mapreduce::{builtin, local, plan};
use quorate::logic::mapreduce::job::{Function, Job};
use quorate::mapreduce::function::Functions;

use crate::processes::{self, FileSystems, JobTest};

/// A directory in which jobs are started, with the directory `in`.
struct Place<'a> {
    dir: PathBuf,
    cluster: Option<&'a JobTest>,
}

impl<'a> Place<'a> {
    fn new(dir: &Path, cluster: Option<&'a JobTest>) -> Self {
        fs::create_dir_all(dir.join("in")).expect("created");
        Self { dir: dir.canonicalize().expect("it exists"), cluster }
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        let path = self.dir.join(name);
        fs::create_dir_all(path.parent().expect("a parent")).expect("created");
        fs::write(path, content).expect("written");
    }

    /// Runs `quorate mr run`. The input is `in`, unless the arguments name one.
    fn start(&self, args: &[&str]) -> Output {
        let mut command = Command::new(processes::binary());
        command.args(["mr", "run", "--output", "out"]).args(args).current_dir(&self.dir);
        if !args.contains(&"-i") {
            command.args(["-i", "in"]);
        }
        if let Some(test) = self.cluster {
            command.args(["--cluster", "--timeout", "60s", "--endpoints", &test.cluster.addresses.join(",")]);
        }
        command.output().expect("the binary runs")
    }

    /// Runs a job that must succeed without a warning. Returns its output, which is removed.
    fn run(&self, args: &[&str]) -> String {
        let run = self.start(args);
        let warnings = String::from_utf8_lossy(&run.stderr).into_owned();
        assert!(run.status.success() && warnings.is_empty(), "{args:?}: {warnings}");
        let entries = fs::read_dir(self.dir.join("out")).expect("the output");
        let mut parts: Vec<PathBuf> = entries.map(|entry| entry.expect("an entry").path()).collect();
        parts
            .retain(|part| part.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"part")));
        parts.sort();
        let output: Vec<u8> = parts.iter().flat_map(|part| fs::read(part).expect("readable")).collect();
        fs::remove_dir_all(self.dir.join("out")).expect("removed");
        String::from_utf8_lossy(&output).into_owned()
    }

    /// Runs a job that must fail. Returns the error.
    fn fail(&self, args: &[&str]) -> String {
        let run = self.start(args);
        assert!(!run.status.success() && !self.dir.join("out").exists(), "{args:?}");
        String::from_utf8_lossy(&run.stderr).into_owned()
    }
}

fn assert_contains(text: &str, parts: &[&str]) {
    assert!(parts.iter().all(|part| text.contains(part)), "{parts:?} in {text}");
}

fn all(mut encoder: impl Read) -> Vec<u8> {
    let mut bytes = Vec::new();
    encoder.read_to_end(&mut bytes).expect("no I/O error in memory");
    bytes
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    all(flate2::read::GzEncoder::new(bytes, flate2::Compression::fast()))
}

fn zlib(bytes: &[u8]) -> Vec<u8> {
    all(flate2::read::ZlibEncoder::new(bytes, flate2::Compression::default()))
}

fn bzip2(bytes: &[u8]) -> Vec<u8> {
    all(bzip2::read::BzEncoder::new(bytes, bzip2::Compression::fast()))
}

fn xz(bytes: &[u8]) -> Vec<u8> {
    all(liblzma::read::XzEncoder::new(bytes, 0))
}

fn zstd(bytes: &[u8]) -> Vec<u8> {
    zstd::bulk::compress(bytes, 1).expect("no I/O error in memory")
}

/// Compresses like `zstd --ultra -22` in a pipe: with a window of 128 MiB.
fn zstd_ultra(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = zstd::Encoder::new(Vec::new(), 1).expect("an encoder");
    encoder.window_log(27).and_then(|()| encoder.write_all(bytes)).expect("no I/O error in memory");
    let frame = encoder.finish().expect("no I/O error in memory");
    assert!(bytes.is_empty() || frame[5] == 17 << 3, "the window descriptor");
    frame
}

fn zstd_after_skippable_frame(bytes: &[u8]) -> Vec<u8> {
    [&b"\x50\x2a\x4d\x18\x03\0\0\0xyz"[..], &zstd(bytes)].concat()
}

fn utf16le(text: &str) -> Vec<u8> {
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

fn utf16be(text: &str) -> Vec<u8> {
    text.encode_utf16().flat_map(u16::to_be_bytes).collect()
}

/// Makes each function a test on this machine, and all of them one test on a cluster.
macro_rules! cases {
    ($($case:ident),* $(,)?) => {
        mod on_this_machine {
            $(#[test]
            fn $case() {
                let dir = tempfile::tempdir().expect("a directory");
                super::$case(&super::Place::new(dir.path(), None));
            })*
        }

        #[test]
        fn all_cases_hold_on_a_cluster() {
            let test = JobTest::new(1, FileSystems::Shared);
            let _workers = [test.worker("w1"), test.worker("w2")];
            test.wait_for_workers(2);
            $($case(&Place::new(&test.path().join(stringify!($case)), Some(&test)));)*
        }
    };
}

cases![
    the_current_directory_is_no_pattern,
    wildcards_leave_out_the_hidden_files_of_a_job,
    a_match_whose_name_is_not_utf8_is_reported,
    a_file_url_is_a_path,
    each_part_of_a_file_gets_the_header,
    files_can_be_kept_whole,
    the_input_file_of_a_mapper_is_absolute,
    crlf_and_a_mark_from_a_command_are_no_part_of_a_key,
    a_byte_order_mark_is_no_part_of_the_first_line,
    utf16_is_decoded_in_parts_and_when_compressed,
    utf16_without_a_mark_or_with_errors_is_reported,
    latin1_is_reported_or_decoded,
    cr_as_line_end_is_read,
    marks_belong_to_their_letter,
    all_compressions_are_read_with_and_without_a_suffix,
    truncated_files_and_archives_fail_the_job,
];

fn the_current_directory_is_no_pattern(place: &Place<'_>) {
    place.write("run1/a.txt", "wrong\n");
    place.write("run1/only-there.txt", "wrong\n");
    let place = Place::new(&place.dir.join("run[1]"), place.cluster);
    place.write("a.txt", "right\n");
    place.write("in/b.txt", "excluded\n");
    place.write("data", "");
    assert_eq!(place.run(&["sort", "-i", "*.txt"]), "right\n");
    let shipped = ["--mapper", "cat", "--file", "data", "-i"];
    assert_eq!(place.run(&[&shipped[..], &["**/*.txt", "--exclude", "in/b.txt"]].concat()), "right\n");
    assert_contains(&place.fail(&[&shipped[..], &["only-there.txt"]].concat()), &["does not exist"]);
}

fn wildcards_leave_out_the_hidden_files_of_a_job(place: &Place<'_>) {
    place.write("_job/part-0", "data\n");
    place.write("_job/_SUCCESS", "success\n");
    place.write("_job/_logs/history", "log\n");
    assert_eq!(place.run(&["sort", "-i", "_job/*", "-i", "_j*/**/*"]), "data\n");
    assert_eq!(place.run(&["sort", "-i", "_job/_*"]), "log\nsuccess\n");
}

fn a_match_whose_name_is_not_utf8_is_reported(place: &Place<'_>) {
    use std::os::unix::ffi::OsStrExt;
    place.write("a.txt", "a\n");
    for name in [&b"caf\xe9.txt"[..], b"caf\xe9.log", b"_caf\xe9.txt"] {
        fs::write(place.dir.join(std::ffi::OsStr::from_bytes(name)), "b\n").expect("written");
    }
    let error = place.fail(&["sort", "-i", "*.txt"]);
    assert_contains(&error, &["cannot be read: 1;", "/caf\u{fffd}.txt has a name that is not UTF-8"]);
    assert_eq!(place.run(&["sort", "-i", "*.txt", "--exclude", "caf*"]), "a\n");
}

fn a_file_url_is_a_path(place: &Place<'_>) {
    place.write("in/a b.txt", "one\ntwo\n");
    let dir = place.dir.display();
    let (pattern, directory) = (format!("file://{dir}/in/*.txt"), format!("file://localhost{dir}/in"));
    for input in [&pattern, &directory] {
        assert_eq!(place.run(&["sort", "--split", "4", "-i", input]), "one\ntwo\n");
    }
    assert_contains(&place.fail(&["sort", "-i", "file://in/a"]), &["write local files as file:///path"]);
}

fn each_part_of_a_file_gets_the_header(place: &Place<'_>) {
    let rows: String = (1..=4000).map(|n| format!("{n}\r\n")).collect();
    place.write("in/a.csv", format!("\u{feff}n\r\n{rows}"));
    place.write("in/b.csv", utf16le(&format!("\u{feff}n\r\n{rows}")));
    let mapper = "read -r header; [ $header = n ] && cat";
    let counted = place.run(&["--header", "--mapper", mapper, "--reducer", "wc -l", "--split", "10001"]);
    assert_eq!(counted.trim(), "8000");

    place.write("few", "n\n1\n2\n3\n");
    let by_lines = ["--header", "--lines-per-task", "2", "-r", "0", "-i", "few", "--mapper"];
    assert_eq!(place.run(&[&by_lines[..], &["cat"]].concat()), "n\n1\n2\nn\n3\n");
    let error = place.fail(&[&by_lines[..], &["! grep 3", "--attempts", "1"]].concat());
    assert_contains(&error, &["few --bytes 6-8 --header | "]);
    let cat = ["mr", "cat", "few", "--bytes", "6-8", "--header"];
    let cat = Command::new(processes::binary()).args(cat).current_dir(&place.dir).output();
    assert_eq!(cat.expect("the binary runs").stdout, b"n\n3\n");
    assert_contains(&place.fail(&["wc", "--header"]), &["cannot be used with"]);
}

fn files_can_be_kept_whole(place: &Place<'_>) {
    place.write("in/a.csv", "1,\"two\nlines\"\n".repeat(100));
    place.write("in/b.csv", "1,\"two\nlines\"\n".repeat(50));
    let counts = place.run(&["--whole-files", "--split", "100", "--mapper", "wc -l", "-r", "0"]);
    assert_eq!(counts.replace(' ', ""), "200\n100\n");
}

fn the_input_file_of_a_mapper_is_absolute(place: &Place<'_>) {
    place.write("in/a", "text\n");
    let names = place.run(&["--mapper", "echo $map_input_file $mapreduce_map_input_file", "-i", "./in"]);
    assert_eq!(names, format!("{0}/in/a {0}/in/a\n", place.dir.display()));
}

fn crlf_and_a_mark_from_a_command_are_no_part_of_a_key(place: &Place<'_>) {
    place.write("in/a", "text\n");
    let mapper = r"printf '\357\273\277k\nk\r\nk\n'";
    let with_crlf = r#"awk '{ printf "%s\r\n", $0 }'"#;
    assert_eq!(place.run(&["--mapper", mapper, "--reducer", "uniq -c"]).trim(), "3 k");
    assert_eq!(place.run(&["--mapper", mapper, "--combiner", with_crlf]), "k\nk\nk\n");
    let output = place.run(&["--mapper", "cat", "--reducer", with_crlf]);
    assert_eq!(output, "text\r\n", "the output of the job is written as it is");
}

fn a_byte_order_mark_is_no_part_of_the_first_line(place: &Place<'_>) {
    place.write("in/plain", "\u{feff}a\na\n");
    place.write("in/compressed.gz", gzip("\u{feff}a".as_bytes()));
    place.write("in/only", "\u{feff}");
    assert_eq!(place.run(&["sort", "--split", "2"]), "a\na\na\n");
}

fn utf16_is_decoded_in_parts_and_when_compressed(place: &Place<'_>) {
    // These characters contain the bytes of LF and CR, also next to a zero byte.
    let lines: String = (0..40).map(|n| format!("{n} é \u{a0d}\u{100}\u{a0a} 😀\n")).collect();
    let text = format!("\u{feff}{}", lines.replace('\n', "\r\n"));
    place.write("in/be", utf16be(&text));
    place.write("in/le", utf16le(&text));
    place.write("in/le.gz", gzip(&utf16le(&text)));
    place.write("in/wide", text.chars().flat_map(|c| u32::from(c).to_le_bytes()).collect::<Vec<u8>>());
    assert_eq!(place.run(&["grep", "é", "--split", "501"]), lines.repeat(4));
}

fn utf16_without_a_mark_or_with_errors_is_reported(place: &Place<'_>) {
    place.write("in/a", utf16le("one\r\ntwo\r\n"));
    assert_contains(
        &place.fail(&["grep", "two"]),
        &["in/a, line 1: the file has zero bytes", "--encoding utf-16le"],
    );
    assert_eq!(place.run(&["grep", "two", "--encoding", "UTF-16LE", "--split", "7"]), "two\n");

    place.write("in/a", b"\xff\xfea\0\x3d\xd8\n\0");
    assert_contains(&place.fail(&["sort"]), &["in/a, line 1: this is not text in utf-16le"]);
    assert_eq!(place.run(&["sort", "--allow-invalid-text"]), "a\u{fffd}\n");
}

fn latin1_is_reported_or_decoded(place: &Place<'_>) {
    place.write("in/a", b"plain\nna\xefve\n\x9cuvre\n");
    for job in [&["wc"][..], &["indexer", "--split", "4"], &["grep", "naïve"]] {
        let error = place.fail(job);
        let is_second_line = error.contains("in/a, line 2: this is not text in utf-8");
        assert!(is_second_line || (job[0] == "indexer" && error.contains("in/a, line 3: ")), "{error}");
        assert_contains(&error, &["--encoding latin1"]);
    }
    assert_eq!(place.run(&["wc", "--allow-invalid-text"]), "na\t1\nplain\t1\nuvre\t1\nve\t1\n");
    assert_eq!(place.run(&["grep", "ai"]), "plain\n");
    assert_eq!(place.run(&["--mapper", "wc -c", "-r", "0"]).trim(), "18", "commands get the bytes");
    place.write("other", b"\xd6\xd0\xce\xc4 \xd6\xd0\xce\xc4\n");
    assert_eq!(place.run(&["wc", "-i", "other", "--encoding", "gbk"]), "中文\t2\n");
    place.write("in/b", "\u{feff}naïve\n");
    assert_eq!(place.run(&["wc", "--encoding", "latin1"]), "naïve\t2\nplain\t1\nœuvre\t1\n");
}

fn cr_as_line_end_is_read(place: &Place<'_>) {
    place.write("in/a", "c\rb\r\n\ra\nd\r");
    assert_eq!(place.run(&["grep", "", "--cr-ends-lines", "--split", "1"]), "c\nb\n\na\nd\n");
    let mapper = r"printf 'b\ra\r\nb\n'";
    let output = place.run(&["--cr-ends-lines", "--mapper", mapper, "--reducer", r"tr '\n' '\r'"]);
    assert_eq!(output, "a\nb\nb\n");

    place.write("in/a", "line\r".repeat(1000));
    assert_eq!(place.run(&["sort", "--max-record", "1K", "--split", "1K"]), "line\n".repeat(1000));
    place.write("in/a", "line\r".repeat(1000) + "\n");
    assert_contains(&place.fail(&["sort", "--max-record", "1K"]), &["longer than", "--cr-ends-lines"]);
}

fn marks_belong_to_their_letter(place: &Place<'_>) {
    place.write("in/a", "cafe\u{301} हिन्दी — \u{301}x 1\u{301} l’e\u{301}\u{323}te\n");
    assert_eq!(place.run(&["wc"]), "cafe\u{301}\t1\ne\u{301}\u{323}te\t1\nl\t1\nx\t1\nहिन्दी\t1\n");
}

type Compress = fn(&[u8]) -> Vec<u8>;

const COMPRESSIONS: [(&str, Compress); 7] = [
    ("a.gz", gzip),
    ("a.deflate", zlib),
    ("a.bz2", bzip2),
    ("a.xz", xz),
    ("a.zst", zstd),
    ("ultra.zst", zstd_ultra),
    ("skippable.zst", zstd_after_skippable_frame),
];

fn all_compressions_are_read_with_and_without_a_suffix(place: &Place<'_>) {
    let mut expected = vec!["raw\n".to_owned()];
    place.write("in/raw.deflate", all(flate2::read::DeflateEncoder::new(&b"raw\n"[..], Default::default())));
    for (name, compress) in COMPRESSIONS {
        for name in [name.to_owned(), name.replace('.', "-")] {
            // A line continues in the last stream.
            let streams = [compress(b""), compress(name.as_bytes()), compress(b" end\n"), vec![0; 509]];
            place.write(&format!("in/{name}"), streams.concat());
            expected.push(format!("{name} end\n"));
        }
    }
    expected.sort();
    assert_eq!(place.run(&["sort", "--split", "300", "-r", "1"]), expected.concat());
}

fn truncated_files_and_archives_fail_the_job(place: &Place<'_>) {
    for (name, compress) in &COMPRESSIONS[..5] {
        let whole = compress(b"one\ntwo\n");
        place.write(name, &whole[..whole.len() - 2]);
        assert_contains(&place.fail(&["sort", "-i", name]), &[name, "is damaged: it ends within"]);
    }
    place.write("garbage.gz", [&gzip(b"one\n")[..], b"\0\0\0and some other bytes"].concat());
    assert_contains(&place.fail(&["sort", "-i", "garbage.gz"]), &["garbage.gz is damaged"]);
    place.write("archive.gz", gzip(&[&[0; 257][..], b"ustar\0"].concat()));
    assert_contains(&place.fail(&["sort", "-i", "archive.gz"]), &["archive.gz contains an archive"]);
}

#[test]
fn a_plan_notes_input_that_is_not_plain_gzip_or_zstd() {
    let dir = tempfile::tempdir().expect("a directory");
    let has_option = |name: &str, content: &[u8]| {
        let path = dir.path().join(name);
        fs::write(&path, content).expect("written");
        let job = builtin::job("wc", &[], vec![path.display().to_string()], "out").expect("a job");
        let plan = plan::plan("1".into(), job, 1, &Functions::builtin(), &Control::default());
        plan.expect("planned").setup.job.options.has_new_formats
    };
    let (text, marked) = ("café\r\n".as_bytes(), "\u{feff}text".as_bytes());
    let streamed = zstd::encode_all(text, 19).expect("no I/O error in memory");
    for content in [text, b"", &gzip(text), &gzip(b""), &zstd(text), &streamed] {
        assert!(!has_option("ordinary", content), "{content:?}");
    }
    let padded = [gzip(text), vec![0; 512]].concat();
    for content in [marked, &utf16be("\u{feff}text"), &gzip(marked), &zstd(marked), &padded] {
        assert!(has_option("new", content), "{content:?}");
    }
    for (name, compress) in COMPRESSIONS {
        assert_eq!(has_option(name, &compress(text)), !["a.gz", "a.zst"].contains(&name), "{name}");
    }
}

#[test]
fn a_program_can_set_the_options() {
    let dir = tempfile::tempdir().expect("a directory");
    let (input, output) = (dir.path().join("in"), dir.path().join("out"));
    fs::write(&input, b"\xe9\ra\rb\r").expect("written");
    let (mapper, reducer) = (Function::command("cat"), Function::builtin("pairs", Vec::new()));
    let mut job =
        Job::new("t", vec![input.display().to_string()], mapper, reducer, output.display().to_string());
    job.limits.lines_per_task = Some(1);
    job.repeat_header();
    job.end_lines_at_cr();
    job.set_input_encoding("windows-1252".parse().expect("an encoding"));
    let run = |job| local::run(job, &local::LocalOptions::default(), &false.into(), |_| ());
    run(job.clone()).expect("it runs");
    assert_eq!(fs::read_to_string(output.join("part-r-00000")).expect("UTF-8"), "a\nb\né\né\n");
    job.keep_files_whole();
    assert_contains(&run(job).expect_err("a contradiction").to_string(), &["cannot both"]);
}

#[cfg(feature = "object-store")]
#[test]
fn the_format_of_an_object_is_recognized_without_a_suffix() {
    use futures_util::FutureExt as _;
    use object_store::ObjectStoreExt as _;
    let store = object_store::memory::InMemory::new();
    let lines: String = (0..50).map(|n| format!("{n} é\n")).collect();
    let wide = utf16le(&format!("\u{feff}{lines}"));
    for (key, content) in [("a", xz(&wide)), ("b", wide), ("c.bz2", bzip2(lines.as_bytes()))] {
        store.put(&key.into(), content.into()).now_or_never().expect("in memory").expect("written");
    }
    quorate::internal::mapreduce::input::objects::register("memory://formats", std::sync::Arc::new(store))
        .expect("a URL");
    for split in [101, 1 << 20] {
        let dir = tempfile::tempdir().expect("a directory");
        let output = dir.path().join("out");
        let inputs = vec!["memory://formats".to_owned()];
        let mut job =
            builtin::job("grep", &["é".into()], inputs, &output.display().to_string()).expect("a job");
        job.limits.split_bytes = Some(split);
        local::run(job, &local::LocalOptions::default(), &false.into(), |_| ()).expect("it runs");
        assert_eq!(fs::read_to_string(output.join("part-r-00000")).expect("UTF-8"), lines.repeat(3));
    }
}
