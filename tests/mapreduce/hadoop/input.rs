//! The input of Hadoop's jobs: its codecs, its formats, and files that cannot be read.

use std::fs;
use std::os::unix::fs::symlink;

use common::{binary, run};

use super::{HadoopShell, everywhere};

/// What Hadoop 3.4.1 writes for [`text`] with a buffer of 1 KiB: three blocks, of which the second has three chunks.
const SNAPPY: &str = "0000000400000006040c6f6e650a000008350000002db6060874776ffe0300fe0300fe0300fe0300fe0300fe0300fe\
    0300fe0300fe0300fe0300fe0300fe0300ca03000000002db6060874776ffe0300fe0300fe0300fe0300fe0300fe0300fe0300fe0300fe0300\
    fe0300fe0300fe0300ca03000000001fc9030874776ffe0300fe0300fe0300fe0300fe0300fe0300fe03000503000a00000006000000080614\
    74687265650a";
const LZ4: &str = "0000000400000005406f6e650a00000835000000103f74776f0300ffffffd45074776f7477000000103f6f74770300ffff\
    ffd4506f74776f740000000d3f776f74030042506f74776f0a00000006000000076074687265650a";

fn text() -> String {
    format!("one\n{}\nthree\n", "two".repeat(700))
}

fn bytes(hex: &str) -> Vec<u8> {
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).expect("a byte")).collect()
}

fn mr_run(shell: &HadoopShell, options: &str) -> (Option<i32>, String, String) {
    let _ = fs::remove_dir_all(shell.path("out"));
    let mut command = std::process::Command::new(binary());
    run(command.args(["mr", "run", "sort", "-o", "out"]).args(options.split(' ')).current_dir(shell.path("")))
}

#[test]
fn snappy_and_lz4_are_read() {
    everywhere("a\n", |shell| {
        shell.write("new/part-00000.snappy", bytes("00000002000000040204620a"));
        shell.write("new/part-00001.snappy", bytes("00000000"));
        shell.write("new/part-00002.lz4", bytes("00000000"));
        assert_eq!(shell.text("-input in -input new -mapper cat"), "a\t\nb\t\n");
        for (name, hex) in [("x.snappy", SNAPPY), ("x.lz4", LZ4)] {
            // An empty file between two others.
            shell.write(name, bytes(&format!("{hex}00000000{hex}")));
            let found = shell.text(&format!("-input {name} -mapper cat -reducer NONE"));
            assert_eq!(found, text().repeat(2).replace('\n', "\t\n"));
            assert_eq!(shell.ok(&format!("fs -fs local -text {name}")), text().repeat(2));
        }
    });
}

#[test]
fn input_that_cannot_be_read_fails_the_job() {
    everywhere("a\n", |shell| {
        let after_first = |hex: &str| bytes(&format!("00000002000000040204620a{hex}"));
        for (name, content) in [
            ("a.lzo", b"text".to_vec()),
            ("frames.lz4", bytes("04224d186440a702000080620a00000000")),
            ("huge.snappy", bytes("7fffffff7fffffff00")),
            ("cut-in-a-chunk.snappy", bytes(&SNAPPY[..80])),
            ("cut-in-a-length.snappy", after_first("0000")),
            ("cut-between-chunks.lz4", bytes(&LZ4[..74])),
            ("huge-chunk.snappy", after_first("7fffffffffffffff00")),
            ("huge-content.snappy", after_first("ffffffff00000006ffffffff0f00")),
            ("beyond-its-block.snappy", after_first("00000001000000040204620a")),
            ("huge-block.lz4", bytes("7fffffff0000000320620a")),
            ("invalid.lz4", bytes("000000080000000310620a")),
        ] {
            let _ = fs::remove_dir_all(shell.path("d"));
            shell.write(&format!("d/{name}"), content);
            shell.fails("-input in -input d -mapper cat", &format!("d/{name} "));
        }
        assert_eq!(shell.hadoop("fs -fs local -text d/invalid.lz4").0, Some(1));
        fs::remove_file(shell.path("d/invalid.lz4")).expect("removed");
        symlink("nowhere", shell.path("d/dangling")).expect("created");
        shell.fails("-input in -input d -mapper cat", "d/dangling does not exist");
    });
}

#[test]
fn mr_run_refuses_such_input_unless_it_is_excluded() {
    let shell = HadoopShell::new("");
    shell.write("d/a.snappy", bytes("00000002000000040204620a"));
    shell.write("d/frames.lz4", bytes("04224d186440a702000080620a00000000"));
    for options in ["-i d", "-i d --strict-input"] {
        let (code, _, log) = mr_run(&shell, options);
        assert!(code == Some(1) && log.contains("d/frames.lz4") && !shell.path("out").exists(), "{log}");
    }
    assert_eq!(mr_run(&shell, "-i d --strict-input --exclude *.lz4").0, Some(0));
    assert_eq!(crate::text::sorted_output(&shell.path("out")), "b\n");
}

#[cfg(feature = "object-store")]
#[test]
fn objects_are_told_from_frames_with_the_same_suffix() {
    use futures_util::FutureExt as _;
    use object_store::ObjectStoreExt as _;
    use quorate::internal::mapreduce::input::{find, objects};
    let store = object_store::memory::InMemory::new();
    for (key, hex) in
        [("a.lz4", "04224d186440a7"), ("b.lz4", LZ4), ("c.snappy", "ff060000"), ("d.snappy", SNAPPY)]
    {
        store.put(&key.into(), bytes(hex).into()).now_or_never().expect("in memory").expect("written");
    }
    objects::register("memory://codecs", std::sync::Arc::new(store)).expect("a URL");
    let mut lines = 0;
    let count = |_: &[u8]| {
        lines += 1;
        Ok(())
    };
    let found = find(&["memory://codecs".into()], &[]).expect("found");
    let readable: Vec<String> = found.files.into_iter().map(|file| file.path).collect();
    let read = quorate::internal::mapreduce::cat::cat(&readable, None, |text| text, count);
    assert_eq!((read, found.skipped.count, lines), (Ok(()), 2, 6));
    assert!(find(&["memory://codecs/a.lz4".into()], &[]).is_err_and(|error| error.contains("unsupported")));
}

#[test]
fn a_wildcard_matches_a_hidden_directory_in_the_middle_of_a_path() {
    let shell = HadoopShell::new("");
    ["d/a/1", "d/_b/2", "d/_b/_3"].into_iter().for_each(|name| shell.write(name, format!("{name}\n")));
    assert_eq!(shell.text("-input d/*/* -mapper cat"), "d/_b/2\t\nd/a/1\t\n");
}

#[test]
fn a_delimiter_ends_records() {
    everywhere("", |shell| {
        let show = "-mapper \"tr '\\n\\r' '/~'\" -reducer NONE";
        for (delimiter, input, expected) in
            [("|", "\u{feff}a\r\nb||c|", "a~/b//c/"), ("\n\n", "a\nb\n\n\nc\n", "a/b//c//")]
        {
            shell.write("in", input);
            let options = format!("-D 'textinputformat.record.delimiter={delimiter}' {show}");
            assert_eq!(shell.text(&options), format!("{expected}\t\n"));
        }
        // Wherever the splits end, each record is read once.
        for (delimiter, input, expected) in [
            ("<=>", "a<=>b<<=><=>c=>d<=>e", "\t\na\t\nb<\t\nc=>d\t\ne\t\n"),
            ("==", "a=====b", "\t\n=b\t\na\t\n"),
        ] {
            shell.write("in", input);
            let options = format!("-D textinputformat.record.delimiter={delimiter} -D mapred.map.tasks=20");
            assert_eq!(shell.text(&format!("{options} -mapper cat")), expected);
        }
    });
}

#[test]
fn one_mapper_reads_combined_files() {
    everywhere("", |shell| {
        (1..=3).for_each(|n| shell.write(&format!("d/{n}"), format!("a{n}\nb\n")));
        let format =
            "-input d -inputformat org.apache.hadoop.mapred.lib.CombineTextInputFormat -reducer NONE";
        assert_eq!(shell.text(&format!("{format} -mapper cat")), "0\ta1\n3\tb\n0\ta2\n3\tb\n0\ta3\n3\tb\n");
        let parts = shell.job(&format!("-D mapred.max.split.size=7 {format} -mapper 'wc -l'"));
        assert_eq!(Vec::from_iter(parts.values()), ["4\t\n", "2\t\n"]);
        shell.write("d/4.gz", "damaged");
        shell.fails(&format!("{format} -mapper cat"), "d/4.gz is damaged");
    });
}

/// Hadoop numbers them by descending size, as the manual says.
#[test]
fn files_of_mappers_are_numbered_in_the_order_of_the_input() {
    let shell = HadoopShell::new("a\n");
    shell.write("larger", "larger\n");
    let parts = shell.job("-input in,larger -mapper cat -reducer NONE");
    assert_eq!(Vec::from_iter(parts.values()), ["a\t\n", "larger\t\n"]);
}

#[test]
fn a_line_end_may_follow_bzip2() {
    let shell = HadoopShell::new("");
    let mut encoder = bzip2::write::BzEncoder::new(Vec::new(), bzip2::Compression::fast());
    std::io::Write::write_all(&mut encoder, b"a\n").expect("in memory");
    let stream = encoder.finish().expect("in memory");
    shell.write("a.bz2", [&stream[..], b"\n", &stream, b"\r\n"].concat());
    assert_eq!(shell.text("-input a.bz2 -mapper cat"), "a\t\na\t\n");
    shell.write("a.bz2", [&stream[..], b"\n", &stream[1..]].concat());
    shell.fails("-input a.bz2 -mapper cat", "a.bz2 is damaged");
}
