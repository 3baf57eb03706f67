//! `quorate hadoop`: command lines of Hadoop Streaming, run through a link with the name `hadoop`.
//!
//! The expected partitions and aggregates were computed by the classes of Hadoop 3.3.4.

mod archives;
mod attempts;
mod input;
mod paths;
mod scripts;
mod settings;

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::PathBuf;
use std::process::Command;

use common::{Cluster, Outcome, Shell, binary, run};

use crate::keys::{assert_same, parts, sort};
use crate::processes::{FileSystems, JobTest};

const COMPARATOR: &str = "org.apache.hadoop.mapred.lib.KeyFieldBasedComparator";
const PARTITIONER: &str = "org.apache.hadoop.mapred.lib.KeyFieldBasedPartitioner";

/// The directory for HDFS in that of a shell.
const HDFS: &str = "hdfs [1]";

/// A shell with `bin/hadoop` and a home directory, and without the settings of the user who runs the tests.
struct HadoopShell {
    shell: Shell,
    home: tempfile::TempDir,
}

impl HadoopShell {
    fn new(input: &str) -> Self {
        let home = tempfile::tempdir().expect("a directory");
        let shell = Shell::new(|script| {
            let mut command = Command::new("sh");
            command.args(["-c", script]);
            command
        });
        let shell = shell
            .without(&["QUORATE_HADOOP_ROOT", "QUORATE_HADOOP_CLUSTER"])
            .without(&["HADOOP_HOME", "HADOOP_CONF_DIR", "XDG_STATE_HOME"])
            .with("HOME", home.path())
            .with("HADOOP_USER_NAME", "me")
            .with("TMPDIR", shell.path("tmp"));
        let shell = Self { shell, home };
        shell.write("in", input);
        ["bin", "tmp"].into_iter().for_each(|name| fs::create_dir(shell.path(name)).expect("created"));
        symlink(binary(), shell.path("bin/hadoop")).expect("created");
        shell
    }

    fn with_hdfs(self) -> Self {
        fs::create_dir(self.path(HDFS)).expect("created");
        Self { shell: self.shell.with("QUORATE_HADOOP_ROOT", self.path(HDFS)), ..self }
    }

    fn on(self, cluster: &Cluster) -> Self {
        Self { shell: self.shell.with("QUORATE_HADOOP_CLUSTER", cluster.addresses.join(",")), ..self }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.shell.path(name)
    }

    /// Writes an executable file.
    fn write(&self, name: &str, text: impl AsRef<[u8]>) {
        let path = self.path(name);
        fs::create_dir_all(path.parent().expect("a directory")).expect("created");
        fs::write(&path, text).expect("written");
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).expect("changed");
    }

    /// Runs `hadoop` with the words of a line for the shell.
    fn hadoop(&self, line: &str) -> Outcome {
        let mut command = self.shell.prepare(Command::new(self.path("bin/hadoop")));
        run(command.args(shlex::split(line).expect("the quotes are closed")))
    }

    fn script(&self, text: &str) -> Outcome {
        self.shell.attempt(text)
    }

    fn ok(&self, line: &str) -> String {
        let (code, output, log) = self.hadoop(line);
        assert_eq!(code, Some(0), "{line}: {log}");
        output
    }

    /// Runs a job with the output `out`, and returns its exit code and log.
    fn try_job(&self, options: &str) -> (Option<i32>, String) {
        let _ = fs::remove_dir_all(self.path("out"));
        let input = if options.contains("-input ") { "" } else { "-input in" };
        let (code, output, log) =
            self.hadoop(&format!("jar hadoop-streaming.jar {options} {input} -output out"));
        assert_eq!(output, "");
        assert_eq!(fs::read_dir(self.path("tmp")).expect("readable").count(), 0, "temporary files are left");
        (code, log)
    }

    fn job(&self, options: &str) -> BTreeMap<String, String> {
        let (code, log) = self.try_job(options);
        assert_eq!(code, Some(0), "{options}: {log}");
        parts(&self.path("out"))
    }

    /// Runs a job that must fail with this error, and returns its log.
    fn fails(&self, options: &str, error: &str) -> String {
        let (code, log) = self.try_job(options);
        assert!(
            code == Some(1) && log.contains(error) && !self.path("out").exists(),
            "{options}: {code:?} {log}"
        );
        log
    }

    /// Returns the only output file of a job.
    fn text(&self, options: &str) -> String {
        let mut parts = self.job(options);
        assert!(parts.keys().eq(["part-00000"]), "{options}: {parts:?}");
        parts.remove("part-00000").expect("it exists")
    }
}

/// Runs a test on this machine and on a cluster with one worker. `input` becomes the file `in`.
fn everywhere(input: &str, check: impl Fn(HadoopShell)) {
    check(HadoopShell::new(input));
    on_a_cluster(input, check);
}

/// Runs a test on a cluster with one worker.
fn on_a_cluster(input: &str, check: impl Fn(HadoopShell)) {
    let test = JobTest::new(1, FileSystems::Shared);
    let _worker = test.worker("w");
    test.wait_for_workers(1);
    check(HadoopShell::new(input).on(&test.cluster));
}

#[test]
fn a_secondary_sort_of_a_million_lines_equals_sort() {
    let mut random = fastrand::Rng::with_seed(30);
    let mut input = Vec::new();
    for _ in 0..1_000_000 {
        let (user, whole) = (random.u32(..50_000), random.i32(-300..300));
        let fraction = ["", "", ".0", ".5", ".25"][random.usize(..5)];
        writeln!(input, "u{user}\t{whole}{fraction}\t{}", random.u32(..1000)).expect("in memory");
    }
    let shell = HadoopShell::new("");
    shell.write("in", input);
    let options = "-k1,1 -k2,2nr -k3,3n";
    let parts = shell.job(&format!(
        "-D stream.num.map.output.key.fields=3 -D mapreduce.job.output.key.comparator.class={COMPARATOR} \
         -D 'mapreduce.partition.keycomparator.options={options}' \
         -D mapreduce.partition.keypartitioner.options=-k1,1 -D mapreduce.job.maps=4 -D mapreduce.job.reduces=2 \
         -partitioner {PARTITIONER} -mapper cat -reducer 'cut -f1-3'"
    ));
    let mut expected = [String::new(), String::new()];
    for line in sort(&shell.path("in"), "\t", options).split_inclusive('\n') {
        // With an odd multiplier, the hash is odd if the sum of the bytes is.
        let sum: usize = line.bytes().take_while(|byte| *byte != b'\t').map(usize::from).sum();
        expected[sum % 2] += line;
    }
    assert_eq!(parts.len(), 2);
    parts.iter().zip(&expected).for_each(|((name, found), expected)| assert_same(found, expected, name));
}

#[test]
fn keys_go_to_the_same_reducers_as_in_hadoop() {
    let keys = [
        "a.b.c",
        "a.b.d",
        "x.b",
        "",
        "héllo.wörld",
        "日本.語.😀",
        "single",
        "a..z",
        "11.14.2.3",
        "the quick brown fox.jumps over",
    ];
    let shell = HadoopShell::new(&(keys.join("\n") + "\n"));
    let by = |options: &str| {
        format!("-partitioner {PARTITIONER} -D 'mapred.text.key.partitioner.options={options}'")
    };
    for (options, expected) in [
        (String::new(), [3, 4, 6, 1, 5, 4, 3, 0, 0, 2]),
        (by(""), [5, 6, 0, 0, 4, 6, 2, 3, 6, 4]),
        (by("-k1,1"), [6, 6, 1, 0, 4, 3, 2, 6, 0, 4]),
        (by("-k1,1") + " -jobconf num.key.fields.for.partition=2", [3, 3, 0, 0, 3, 5, 2, 1, 4, 4]),
        (by("-k 2,2"), [0, 0, 0, 0, 4, 4, 0, 0, 3, 6]),
        (by("-k2"), [6, 0, 0, 0, 4, 0, 0, 1, 3, 6]),
        (by("-k3,3 -k1.2,1.3"), [0, 2, 5, 0, 5, 5, 5, 1, 6, 0]),
        (by("-n"), [5, 6, 0, 0, 3, 3, 2, 3, 6, 4]),
    ] {
        let parts =
            shell.job(&format!("-Dmap.output.key.field.separator=. {options} -mapper cat -numReduceTasks 7"));
        let partition =
            |key| parts.values().position(|text| text.lines().any(|line| line == format!("{key}\t")));
        assert_eq!(keys.map(partition), expected.map(Some), "{options}");
    }
}

#[test]
fn lines_are_divided_and_joined_as_in_hadoop() {
    let shell = HadoopShell::new("b.2.x\na.10\tv\n\n");
    let dots = "-D stream.map.output.field.separator=. -D stream.num.map.output.key.fields=2";
    let identity = "org.apache.hadoop.mapred.lib.Identity";
    let pairs = "-inputformat org.apache.hadoop.mapred.KeyValueTextInputFormat";
    let show = "\"tr '\t' @\"";
    for (options, expected) in [
        ("-mapper cat".to_owned(), "\t\na.10\tv\nb.2.x\t\n"),
        ("-mapper cat -reducer NONE".into(), "b.2.x\t\na.10\tv\n\t\n"),
        ("-mapper cat -combiner false -reducer false -numReduceTasks 0".into(), "b.2.x\t\na.10\tv\n\t\n"),
        (format!("-mapper cat -reducer {show}"), "@\t\na.10@v\t\nb.2.x@\t\n"),
        (format!("{dots} -mapper cat -reducer {identity}Reducer"), "\t\na.10\tv\t\nb.2\tx\n"),
        (format!("{dots} -D stream.reduce.input.field.separator=:: -mapper cat -reducer cat"), {
            "::\t\na.10\tv::\nb.2::x\t\n"
        }),
        ("-D stream.map.output.field.separator=.2. -mapper cat".into(), "\t\na.10\tv\t\nb\tx\n"),
        ("-D stream.reduce.output.field.separator=. -D mapred.textoutputformat.separator=, -mapper cat -reducer cat"
            .into(), "\t,\na,10\tv\nb,2.x\t\n"),
        (format!("-mapper {identity}Mapper"), "0\tb.2.x\n6\ta.10\tv\n13\t\n"),
        (format!("{pairs} -D key.value.separator.in.input.line=. -reducer cat"), "\t\na\t10\tv\nb\t2.x\n"),
        (format!("{pairs} -mapper {show} -reducer NONE"), "b.2.x@\t\na.10@v\t\n@\t\n"),
        (format!("-inputformat org.apache.hadoop.mapred.lib.NLineInputFormat -mapper {show}"), {
            "0@b.2.x\t\n13@\t\n6@a.10@v\t\n"
        }),
        (format!(
            "{dots} -D map.output.key.field.separator=. -D mapred.output.key.comparator.class={COMPARATOR} \
             -D mapred.text.key.comparator.options=-k2,2nr -mapper cat"
        ), "a.10\tv\t\nb.2\tx\n\t\n"),
    ] {
        assert_eq!(shell.text(&options), expected, "{options}");
    }
}

#[test]
fn a_carriage_return_ends_a_line() {
    let shell = HadoopShell::new("\u{feff}c\rb\r\na\n");
    assert_eq!(shell.text("-mapper 'wc -l'"), "3\t\n");
    assert_eq!(shell.text(r#"-mapper cat -reducer "tr '\t' '\r'""#), "a\t\nb\t\nc\t\n");
}

#[test]
fn a_combiner_does_not_ruin_a_secondary_sort() {
    let shell = HadoopShell::new("k\t3\nk\t1\nk\t4\nk\t2\n");
    let options = "-D mapred.map.tasks=2 -D stream.num.map.output.key.fields=2 -mapper cat -combiner cat";
    assert_eq!(shell.text(options), "k\t1\t\nk\t2\t\nk\t3\t\nk\t4\t\n");
}

#[test]
fn a_file_below_the_size_of_a_block_has_one_mapper() {
    let shell = HadoopShell::new(&("header\n".to_owned() + &format!("{:999}\n", "x").repeat(3000)));
    assert_eq!(shell.text("-mapper 'tail -n +2' -reducer 'wc -l'"), "3000\t\n");
    assert_eq!(shell.job("-D mapreduce.job.maps=3 -mapper 'wc -l' -reducer NONE").len(), 3);
}

#[test]
fn aggregate_computes_what_hadoop_does() {
    let values: [(&str, &[&str]); 11] = [
        ("LongValueSum:s", &["3", "-5", "+4"]),
        ("longvaluemax:max", &["3", "12"]),
        ("LongValueMin:min", &["3", "-12"]),
        ("DoubleValueSum:d1", &["0.1", "0.2"]),
        ("DoubleValueSum:d2", &["1e7", "2"]),
        ("DoubleValueSum:d3", &["0.0001"]),
        ("DoubleValueSum:d4", &["1", "2"]),
        ("StringValueMax:smax", &["pear", "apple"]),
        ("StringValueMin:smin", &["pear", "apple"]),
        ("UniqValueCount:u:v", &["x", "y", "x", ""]),
        ("ValueHistogram:h", &["x", "y\t4", "x", "z"]),
    ];
    // The values of a key are far apart, so that several combiners see them.
    let line = |at: usize| {
        values.iter().filter_map(move |(key, values)| Some(format!("{key}\t{}\n", values.get(at)?)))
    };
    let shell = HadoopShell::new(&(0..4).flat_map(line).collect::<String>());
    let expected = "d1\t0.30000000000000004\nd2\t1.0000002E7\nd3\t1.0E-4\nd4\t3.0\nmin\t-12\ns\t2\nsmax\tpear\n\
                    smin\tapple\nu:v\t3\nh\t3\t1\t2\t4\t2.3333333333333335\t1.247219128924647\nmax\t12\n";
    assert_eq!(shell.text("-D mapreduce.job.maps=3 -mapper cat -reducer aggregate"), expected);
    for (input, error) in
        [("word\t1", "must begin with one of LongValueSum"), ("LongValueSum:a\t1.5", "integer")]
    {
        shell.write("in", input);
        let (code, log) = shell.try_job("-mapper cat -reducer aggregate");
        assert!(code == Some(1) && log.contains(error), "{log}");
    }
}

#[test]
fn commands_run_without_a_shell_and_with_the_environment_of_hadoop() {
    let shell = HadoopShell::new("x\n");
    let words = shell.text(r#"-mapper "printf %s| \$HOME * a\\b 'c \"d'e '' ;" -reducer NONE"#);
    assert_eq!(words, "$HOME|*|a\\b|c \"d|e|;|\t\n");

    shell.write("show", "#!/bin/sh\nenv\n");
    let text = shell.text(
        "-D my.own-setting=a=b -D mapred.job.name=old -D mapreduce.map.env=M=$mapred_job_name:1 -cmdenv 'A=1 B=2' \
         -cmdenv 'C=x y' -mapper show",
    );
    let variables: BTreeMap<&str, &str> =
        text.lines().filter_map(|line| line.trim_end().split_once('=')).collect();
    let file = format!("file:{}", shell.path("in").canonicalize().expect("it exists").display());
    let attempt = format!("attempt_{}_m_000000_0", &variables["mapreduce_job_id"]["job_".len()..]);
    for (name, value) in [
        ("my_own_setting", "a=b"),
        ("mapreduce_job_name", "old"),
        ("mapred_job_name", "old"),
        ("mapreduce_job_reduces", "1"),
        ("mapreduce_job_user_name", "me"),
        ("mapreduce_map_input_file", &file),
        ("mapred_task_id", &attempt),
        ("M", "old:1"),
        ("A", "1"),
        ("B", "2"),
        ("C", "x y"),
    ] {
        assert_eq!(variables.get(name), Some(&value), "{name}");
    }
    assert!(attempt.contains("_0001_m_"), "{attempt}");

    let lenient = "-D stream.non.zero.exit.is.failure=false";
    assert_eq!(shell.text(&format!("{lenient} -mapper 'grep nothing'")), "");
    assert_eq!(shell.try_job(&format!("{lenient} -mapper no-such-program")).0, Some(1));
}

#[test]
fn inputs_are_lists_of_patterns() {
    let shell = HadoopShell::new("");
    for name in ["d/a/1", "d/b/2", "d/b/_log", "d/c/3", "d/c/33", "d/_tmp/4"] {
        shell.write(name, format!("{name}\n"));
    }
    for (inputs, expected) in [
        ("d/a,d/c/3", "d/a/1 d/c/3"),
        ("d/a d/b -input d/a", "d/a/1 d/a/1 d/b/2"),
        ("d/{a,b,missing},d/c/??", "d/a/1 d/b/2 d/c/33"),
        ("{d/{a,c}/[13],d/a/*}", "d/a/1 d/c/3"),
        ("d/[^a_]*", "d/b/2 d/c/3 d/c/33"),
        ("d/{_*,a}", "d/a/1"),
    ] {
        let text = shell.text(&format!("-input {inputs} -mapper cat"));
        assert_eq!(text.split_whitespace().collect::<Vec<_>>().join(" "), expected, "{inputs}");
    }
    (0..40).for_each(|n| shell.write(&format!("many/{n}"), "x\n"));
    assert_eq!(shell.job("-input many -mapper cat -reducer NONE").len(), 40, "a file for each input file");
}

/// Writes scripts and archives, and returns the options of a job that uses them, with its output.
fn job_with_files(shell: &HadoopShell) -> (&'static str, &'static str) {
    shell.write("src/m.sh", "#!/bin/sh\ncat words z/sub/a t.tgz/b\n");
    shell.write("src/r.sh", "#!/bin/sh\ncut -f1\n");
    shell.write("data/list.txt", "file\n");
    let mut zip = zip::ZipWriter::new(fs::File::create(shell.path("a.jar")).expect("created"));
    zip.start_file("sub/a", zip::write::SimpleFileOptions::default()).expect("written");
    zip.write_all(b"zip\n").expect("written");
    zip.finish().expect("written");
    shell.write("data/b", "tar\n");
    let file = fs::File::create(shell.path("t.tgz")).expect("created");
    let mut tar = tar::Builder::new(flate2::write::GzEncoder::new(file, flate2::Compression::fast()));
    tar.append_path_with_name(shell.path("data/b"), "b").expect("written");
    tar.into_inner().expect("written").finish().expect("written");
    let options = "-files data/list.txt#words,src/r.sh -archives a.jar#z,t.tgz -file src/m.sh -mapper src/m.sh \
                   -reducer r.sh";
    (options, "file\t\ntar\t\nzip\t\n")
}

#[test]
fn files_and_archives_are_in_the_working_directory() {
    let shell = HadoopShell::new("x\n");
    let (options, expected) = job_with_files(&shell);
    assert_eq!(shell.text(options), expected);
    assert_eq!(fs::read_to_string(shell.path("data/list.txt")).expect("it is kept"), "file\n");
}

#[test]
fn one_variable_sends_jobs_to_a_cluster() {
    let test = JobTest::new(1, FileSystems::Shared);
    let _worker = test.worker("w");
    test.wait_for_workers(1);
    let shell = HadoopShell::new("x\n").on(&test.cluster);
    let (options, expected) = job_with_files(&shell);
    let (code, log) = shell.try_job(&format!("-D mapred.output.compress=true {options}"));
    assert!(code == Some(0) && log.contains("`quorate mr status 1`"), "{log}");
    assert_eq!(parts(&shell.path("out")), [("part-00000.deflate".to_owned(), expected.to_owned())].into());
    assert_eq!(shell.try_job("-mapper false").0, Some(1));
}

#[test]
fn output_is_compressed_and_lazy() {
    let shell = HadoopShell::new("a\n");
    for (codec, suffix) in [("Gzip", "gz"), ("Default", "deflate"), ("BZip2", "bz2"), ("ZStandard", "zst")] {
        let parts = shell.job(&format!(
            "-D mapreduce.output.fileoutputformat.compress=true -mapper cat -numReduceTasks 3 -lazyOutput \
             -D mapred.output.compression.codec=org.apache.hadoop.io.compress.{codec}Codec"
        ));
        assert_eq!(parts, [(format!("part-00002.{suffix}"), "a\t\n".to_owned())].into());
    }
}

#[test]
fn the_log_has_counters_and_one_note_on_tuning() {
    let shell = HadoopShell::new("a\nb\n");
    let (code, log) = shell.try_job(
        "-D io.sort.mb=9 -D mapreduce.map.memory.mb=1 -D mine=1 -D mapred.task.timeout=0 -libjars x.jar \
         -D mapred.text.key.comparator.options=-n -mapper \"sh -c 'cat; echo reporter:counter:g,n,-7 >&2'\"",
    );
    assert_eq!(code, Some(0), "{log}");
    let warnings: Vec<&str> = log.lines().filter_map(|line| Some(line.split_once(" WARN ")?.1)).collect();
    assert_eq!(warnings.len(), 2, "{log}");
    assert!(warnings[0].contains("mapred.text.key.comparator.options=-n has no effect unless"), "{log}");
    assert!(warnings[1].ends_with("the result: -libjars, io.sort.mb, mapreduce.map.memory.mb"), "{log}");
    for part in ["\n\tg\n\t\tn=-7\n", "\n\t\tMap input records=2\n", "Output directory: out\n"] {
        assert!(log.contains(part), "{log}");
    }
}

#[test]
fn errors_name_their_cause_and_have_the_exit_codes_of_hadoop() {
    let shell = HadoopShell::new("a\n");
    shell.write("broken.zip", "no archive");
    for (options, expected, error) in [
        ("-mapper false", 1, "exited with code 1"),
        ("-D mapreduce.task.timeout=100 -D mapred.map.max.attempts=1 -mapper 'sleep 1000'", 1, "progress"),
        ("-mapper cat -input missing", 5, "Input path does not exist: missing"),
        ("-mapper cat -input {x,y}*", 5, "Input path does not exist"),
        ("-mapper cat -input hdfs:///in", 5, "set QUORATE_HADOOP_ROOT"),
        ("-mapper cut -f1", 1, "unknown option \"-f1\""),
        ("-mapper sh m.sh", 1, "unexpected argument \"m.sh\""),
        ("-mapper cat -file missing", 1, "File: missing does not exist"),
        ("-mapper cat -files in#../x", 1, "not a valid name"),
        ("-mapper cat -files in,broken.zip#in", 1, "would both be in"),
        ("-mapper cat -archives broken.zip", 1, "broken.zip"),
        ("-mapper cat -numReduceTasks many", 1, "-numReduceTasks \"many\""),
        ("-mapper cat -D mapred.reduce.tasks=-1", 1, "-D mapred.reduce.tasks=-1 is not a valid number"),
        ("-mapper com.example.Mapper", 1, "com.example.Mapper is a Java class"),
        ("-reducer cat", 1, "use -mapper cat"),
        ("-mapper cat -partitioner com.example.P", 1, "-partitioner com.example.P is not supported"),
        ("-mapper cat -inputformat SequenceFileAsTextInputFormat", 1, "-inputformat SequenceFileAs"),
        ("-mapper cat -outputformat x.Multiple", 1, "-outputformat x.Multiple is not supported"),
        ("-mapper cat -io typedbytes", 1, "-io typedbytes is not supported"),
        ("-mapper cat -inputreader StreamXmlRecord", 1, "-inputreader is not supported"),
        ("-mapper cat -D stream.map.output=rawbytes", 1, "output=rawbytes is not supported"),
        ("-mapper ''", 1, "an empty command"),
        ("-mapper cat -D mapred.output.key.comparator.class=x.C", 1, "comparator.class=x.C is not supported"),
        (
            "-mapper cat -D mapred.output.compress=true -D mapred.output.compression.codec=Snappy",
            1,
            "=Snappy is not",
        ),
    ] {
        let (code, log) = shell.try_job(options);
        assert!(code == Some(expected) && log.contains(error), "{options}: {code:?} {log}");
        assert!(
            log.ends_with("Streaming Command Failed!\n") && !shell.path("out").exists(),
            "{options}: {log}"
        );
    }
    let (code, _, log) = shell.hadoop("jar streaming.jar -input in -output bin -mapper cat");
    assert!(code == Some(5) && log.contains("Output directory bin already exists"), "{log}");
    for (line, expected) in
        [("jar wordcount.jar WordCount", 255), ("fs -createSnapshot x", 255), ("distcp", 1), ("", 1)]
    {
        assert_eq!(shell.hadoop(line).0, Some(expected), "{line}");
    }
    assert!(shell.ok("version").starts_with("Hadoop 3."));
    for line in ["--help", "jar --help", "jar streaming.jar -help"] {
        assert!(shell.ok(line).contains("QUORATE_HADOOP_CLUSTER"), "{line}");
    }
}

#[test]
fn a_directory_stands_for_hdfs() {
    let shell = HadoopShell::new("b\na\n");
    let (code, _, error) = shell.hadoop("fs -rm in");
    assert!(
        code == Some(1) && error.contains("set QUORATE_HADOOP_ROOT") && shell.path("in").exists(),
        "{error}"
    );

    let shell = shell.with_hdfs();
    shell.write("books/deep/x", "x\n");
    for line in
        ["-put in books .", "-mkdir -p /data", "-put in hdfs://namenode:9000/data/a.txt", "-touchz /data/0"]
    {
        shell.ok(&format!("fs {line}"));
    }
    assert!(shell.path("hdfs [1]/user/me/books/deep/x").exists());
    shell.ok("jar streaming.jar -input /data/*.txt -output out -mapper 'printenv map_input_file' -files in");
    assert_eq!(shell.ok("fs -cat out/part-*"), "hdfs:///data/a.txt\t\n");
    assert_eq!(shell.ok("fs -ls -R -C hdfs:///user/*/books"), {
        "hdfs:///user/me/books/deep\nhdfs:///user/me/books/deep/x\n"
    });
    let listing = shell.ok("fs -ls /data");
    let words: Vec<&str> = listing.lines().last().expect("a line").split_whitespace().collect();
    assert!(listing.starts_with("Found 2 items\n"), "{listing}");
    assert_eq!((words.len(), words[0], words[4], words[7]), (8, "-rwxr-xr-x", "4", "/data/a.txt"));
    assert_eq!(shell.ok("fs -du -s /data"), "4  4  /data\n");
    shell.ok("fs -get books copy");
    shell.ok("fs -getmerge /data in merged");
    assert!(shell.path("copy/deep/x").exists());
    assert_eq!(fs::read_to_string(shell.path("merged")).expect("readable"), "b\na\nb\na\n");

    for (line, error) in [
        ("-ls nothing", "ls: `nothing': No such file or directory\n"),
        ("-put in", "put: `in': File exists\n"),
        ("-mkdir /data", "mkdir: `/data': File exists\n"),
        ("-touchz in", "touchz: `in': Not a zero-length file\n"),
        ("-rm /data", "rm: `/data': Is a directory\n"),
        ("-rm -r /", "rm: `/': The root directory cannot be removed\n"),
        ("-rm -r /../in", "rm: /../in is outside of HDFS\n"),
        ("-test -d in", ""),
    ] {
        assert_eq!(shell.hadoop(&format!("fs {line}")), (Some(1), String::new(), error.to_owned()));
    }
    shell.ok("fs -test -d /data");
    assert_eq!(shell.ok("fs -rm -R -f -skipTrash /data nothing"), "Deleted /data\n");
    assert_eq!(shell.hadoop("fs -test -e /data").0, Some(1));
}
