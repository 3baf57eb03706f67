//! Options of `mr run`: orders and partitions by fields of the key, and compressed output.

use std::collections::BTreeMap;
use std::fs;
use std::io::Read;
use std::path::Path;
use std::process::Command;

use common::{binary, run};

use crate::processes::{FileSystems, JobTest, command};

/// Runs `quorate mr run -i in -o out` with more words in a directory. Returns the exit code and standard error.
fn job(dir: &Path, words: &[&str]) -> (Option<i32>, String) {
    let _ = fs::remove_dir_all(dir.join("out"));
    let mut command = Command::new(binary());
    let (code, _, errors) =
        run(command.current_dir(dir).args(["mr", "run", "-i", "in", "-o", "out"]).args(words));
    (code, errors)
}

/// Runs a job that must succeed without a warning, and returns its output files.
fn parts_of(dir: &Path, words: &[&str]) -> BTreeMap<String, String> {
    assert_eq!(job(dir, words), (Some(0), String::new()), "{words:?}");
    parts(&dir.join("out"))
}

/// Returns the files of a complete output by name, decompressed according to their suffix.
pub fn parts(dir: &Path) -> BTreeMap<String, String> {
    assert!(dir.join("_SUCCESS").exists());
    let mut parts = BTreeMap::new();
    for entry in fs::read_dir(dir).expect("readable") {
        let path = entry.expect("readable").path();
        let file = fs::File::open(&path).expect("readable");
        let mut reader: Box<dyn Read> = match path.extension().and_then(|suffix| suffix.to_str()) {
            Some("gz") => Box::new(flate2::read::GzDecoder::new(file)),
            Some("deflate") => Box::new(flate2::read::ZlibDecoder::new(file)),
            Some("bz2") => Box::new(bzip2::read::BzDecoder::new(file)),
            Some("zst") => Box::new(zstd::Decoder::new(file).expect("a decoder")),
            _ => Box::new(file),
        };
        let mut text = String::new();
        reader.read_to_string(&mut text).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        parts.insert(path.file_name().expect("a name").to_string_lossy().into_owned(), text);
    }
    parts.remove("_SUCCESS");
    parts
}

/// Returns the output of `LC_ALL=C sort` for a file.
pub fn sort(file: &Path, separator: &str, options: &str) -> String {
    let mut command = Command::new("sort");
    command.env("LC_ALL", "C").args(["-t", separator]).args(options.split(' ')).arg(file);
    let (code, sorted, errors) = run(&mut command);
    assert_eq!(code, Some(0), "{errors}");
    sorted
}

/// Compares long texts, and shows only the first difference.
pub fn assert_same(found: &str, expected: &str, what: &str) {
    let different = found.lines().zip(expected.lines()).enumerate().find(|(_, (a, b))| a != b);
    assert!(found == expected, "{what}: {} instead of {} bytes, {different:?}", found.len(), expected.len());
}

fn with_input(text: &str) -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("a directory");
    fs::write(dir.path().join("in"), text).expect("written");
    dir
}

#[test]
fn each_field_of_the_key_has_its_own_order() {
    let dir = with_input("a\t9\nb\t5\na\t100\n");
    let base = ["--mapper", "cat", "--key-fields", "2"];
    let parts = parts_of(dir.path(), &[&base[..], &["-k1,1", "-k2,2nr"]].concat());
    assert_eq!(parts["part-r-00000"], "a\t100\na\t9\nb\t5\n");

    let (code, warning) = job(dir.path(), &[&base[..], &["--numeric", "--reverse"]].concat());
    assert!(code == Some(0) && warning.contains("for other fields, use -k1,1 -k2,2n"), "{warning}");
}

#[test]
fn odd_lines_are_sorted_as_by_sort() {
    let fields =
        ["", "a", "ab", "abcdefghi", "abcdefghj", "é", "1", "01", "1.0", "-1", "-0", " 2", "10", "2x", ".5"];
    let mut random = fastrand::Rng::with_seed(7);
    let mut line = || {
        let line: Vec<&str> = (0..random.usize(1..5)).map(|_| fields[random.usize(..fields.len())]).collect();
        line.join(",") + "\n"
    };
    let dir = with_input(&(0..3000).map(|_| line()).collect::<String>());
    for options in [
        "-k2",
        "-k2,2n -k1,1r",
        "-k3,3nr -k1,2",
        "-k1.2,1.4 -k2.2n,3.1",
        "-k3,2 -k9,9 -k2,2.0r",
        "--reverse -k2,2n -k1,1",
        "--numeric -k3,3 -k2,2r",
    ] {
        // Several map tasks and reducers, so that keys are also merged and divided into ranges.
        let words =
            ["sort", "--separator", ",", "--split", "8K", "-r", "3"].into_iter().chain(options.split(' '));
        let parts = parts_of(dir.path(), &words.collect::<Vec<_>>());
        let found: String = parts.into_values().collect();
        assert_same(&found, &sort(&dir.path().join("in"), ",", options), options);
    }
}

#[test]
fn any_field_selects_the_reducer_also_with_a_combiner() {
    let dir = with_input(&(0..600).map(|n| format!("{n}\t{}\tx\n", n % 20)).collect::<String>());
    let words =
        "--mapper cat --combiner sort --key-fields 2 --partition-key 2,2 -k2,2n -k1,1nr -r 4 --split 1K";
    let parts = parts_of(dir.path(), &words.split(' ').collect::<Vec<_>>());
    let mut groups = Vec::new();
    for text in parts.values() {
        let lines: Vec<Vec<u32>> =
            text.lines().map(|line| line.split('\t').filter_map(|n| n.parse().ok()).collect()).collect();
        assert!(!lines.is_empty() && lines.is_sorted_by_key(|line| (line[1], u32::MAX - line[0])), "{text}");
        groups.extend(lines.chunk_by(|a, b| a[1] == b[1]).map(<[_]>::len));
    }
    assert_eq!(groups, [30; 20]);
}

#[test]
fn invalid_fields_are_refused() {
    let dir = with_input("a\n");
    for (words, error) in [
        (
            "--mapper cat -k2,2",
            "field 2 is not part of the key, which ends after field 1; add --key-fields 2",
        ),
        ("--mapper cat --key-fields 2 --partition-key 3", "add --key-fields 3"),
        ("sort -k0", "\"0\" is not a valid key field"),
        ("sort -k1.0", "not a valid key field"),
        ("sort -k1,2f", "not a valid key field"),
        ("sort -k1n1", "not a valid key field"),
        ("--mapper cat -k1 -r 0", "without reducers"),
        ("--mapper cat --partition-key 1 --total-order", "cannot be used with"),
        ("wc --separator ,", "only for --sort-key"),
        ("wc --compress-output rar", "gzip, deflate, bzip2, zstd"),
    ] {
        let (code, errors) = job(dir.path(), &words.split(' ').collect::<Vec<_>>());
        assert!(code == Some(2) && errors.contains(error), "{words}: {code:?} {errors}");
    }
}

#[test]
fn output_is_compressed_also_if_it_is_empty() {
    let lines = "one key\n".repeat(200_000);
    let dir = with_input(&lines);
    for (format, suffix) in [("gzip", "gz"), ("deflate", "deflate"), ("bzip2", "bz2"), ("zstd", "zst")] {
        let parts = parts_of(dir.path(), &["--mapper", "cat", "-r", "2", "--compress-output", format]);
        let names = [0, 1].map(|index| format!("part-r-0000{index}.{suffix}"));
        assert!(parts.keys().eq(&names), "{:?}", parts.keys());
        assert_same(&parts.into_values().collect::<String>(), &lines, format);
        for name in names {
            let bytes = fs::metadata(dir.path().join("out").join(name)).expect("it exists").len();
            assert!((1..20_000).contains(&bytes), "{format}: {bytes} bytes");
        }
    }
}

#[test]
fn a_cluster_sorts_by_fields_and_names_compressed_files() {
    let test = JobTest::new(1, FileSystems::Shared);
    let _worker = test.worker("w");
    test.wait_for_workers(1);
    fs::write(test.path().join("in"), "a\t9\nb\t5\na\t100\n").expect("written");
    let quorate = |words: &str| {
        let words: Vec<&str> = words.split(' ').chain(["--timeout", "30s"]).collect();
        let (code, _, errors) = run(command(&test.cluster, &words).current_dir(test.path()));
        assert_eq!(code, Some(0), "{errors}");
    };
    let job = "mr run sort -k1,1 -k2,2nr --compress-output gzip -i in --cluster";
    quorate(&format!("{job} -o later --detach"));
    quorate("mr collect 1");
    quorate(&format!("{job} -o shared --shared-output"));
    for output in ["later", "shared"] {
        let expected = [("part-r-00000.gz".to_owned(), "a\t100\na\t9\nb\t5\n".to_owned())];
        assert_eq!(parts(&test.path().join(output)), expected.into());
    }
}
