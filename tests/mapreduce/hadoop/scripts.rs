//! Hadoop's four programs, and the commands for files. The expected texts are those of `FsShell` of Hadoop 3.4.1.

use std::fs;
use std::process::Command;

use common::run;

use super::{HadoopShell, everywhere};

const DRIVER: &str = r#"
set -e
eval "$(bin/hadoop setup 'home dir')"
JAR=$(find "$HADOOP_HOME" -name 'hadoop-streaming*.jar')
hdfs dfsadmin -safemode leave >&2
hdfs dfs -mkdir -p books
hdfs dfs -put -f in books
if hdfs dfs -test -d result; then hdfs dfs -rm -r result >&2; fi
hadoop fs -rm -r -f counts ranks >&2
mapred streaming -D mapreduce.output.fileoutputformat.compress=true -input books -output counts \
    -mapper "tr ' ' '\n'" -reducer 'uniq -c' -numReduceTasks 2
yarn --config "$HADOOP_HOME/etc/hadoop" jar "$JAR" -D mapred.output.compress=true \
    -D mapred.output.compression.codec=org.apache.hadoop.io.compress.GzipCodec \
    -input counts -output ranks -mapper "awk '{print \$1, \$2}'"
hdfs dfs -mv ranks result
hdfs dfs -text 'result/part-*'
"#;

#[test]
fn a_script_with_two_jobs_runs_twice() {
    everywhere("to be or\nnot to be\n", |shell| {
        for _ in 0..2 {
            let (code, output, log) = shell.script(DRIVER);
            assert_eq!((code, output.as_str()), (Some(0), "1 not\t\n1 or\t\n2 be\t\n2 to\t\n"), "{log}");
        }
    });
}

#[test]
fn setup_replaces_no_other_program() {
    let shell = HadoopShell::new("");
    shell.write("real/bin/yarn", "#!/bin/sh\n");
    let (code, _, error) = shell.hadoop("setup real");
    assert!(code == Some(1) && error.contains("real/bin/yarn is another program"), "{error}");
    assert_eq!(fs::read_dir(shell.path("real/bin")).expect("readable").count(), 1);
}

#[test]
fn options_come_before_the_command() {
    let shell = HadoopShell::new("a\n");
    let property = |name: &str, value: &str| {
        format!(
            "<configuration><property><name>{name}</name><value>{value}</value></property></configuration>"
        )
    };
    shell.write("conf/core-site.xml", property("fs.defaultFS", "file:///"));
    shell.write("conf/mapred-site.xml", property("mapreduce.job.reduces", "2"));
    shell.ok("--loglevel WARN --config conf streaming -input in -output out -mapper cat");
    assert_eq!(shell.ok("--config conf fs -ls -C out"), "out/_SUCCESS\nout/part-00000\nout/part-00001\n");
    assert_eq!(shell.ok("fs -D x=y -Dz=1 -fs local -cat in"), "a\n");
    assert_eq!(shell.hadoop("--config nowhere version").0, Some(1));
    let (code, output, _) = run(Command::new(common::binary()).args(["hdfs", "version"]));
    assert!(code == Some(0) && output.starts_with("Hadoop 3."), "{output}");
}

/// Returns a shell whose HDFS has the files `d/a`, `d/s/big` and `d/z`, and the empty directory `e`.
fn with_files() -> HadoopShell {
    let shell = HadoopShell::new("abc\n").with_hdfs();
    shell.write("big", "x".repeat(512) + &"y".repeat(1024));
    for line in ["-put in d/a", "-put big d/s/big", "-touchz d/z", "-mkdir e"] {
        shell.ok(&format!("fs {line}"));
    }
    shell
}

#[test]
fn files_are_described_as_by_hadoop() {
    let shell = with_files();
    shell.ok("fs -touch -t 20200229:010203 d/a");
    shell.ok("fs -chmod -R 640 d/a d/z");
    shell.ok("fs -chmod +X,u=rw,go-r,o+w d/z");
    for (line, expected) in [
        ("-du d", "4     4     d/a\n1536  1536  d/s\n0     0     d/z\n"),
        ("-du -s -h d/s e", "1.5 K  1.5 K  d/s\n0      0      e\n"),
        ("-dus d", "1540  1540  d\n"),
        ("-count d d/a", {
            "           2            3               1540 d\n           0            1                  4 d/a\n"
        }),
        ("-count -u -v d", {
            "       QUOTA       REM_QUOTA     SPACE_QUOTA REM_SPACE_QUOTA PATHNAME\n        \
             none             inf            none             inf d\n"
        }),
        ("-ls -C", "d\ne\n"),
        ("-ls -C -S -r d", "d/z\nd/s\nd/a\n"),
        ("-find d", "d\nd/a\nd/s\nd/s/big\nd/z\n"),
        ("-find . -iname 'A*' -a -print0", "d/a\0"),
        ("-find d -name '{big,z}'", "d/s/big\nd/z\n"),
        ("-stat d/a", "2020-02-29 01:02:03\n"),
        ("-stat %n,%b,%F,%a,%A,%r,%%,%Y d/a", "a,4,regular file,640,rw-r-----,1,%,1582938123000\n"),
        ("-stat %a d/z", "602\n"),
        ("-head d/s/big", &("x".repeat(512) + &"y".repeat(512))),
        ("-tail d/s/big", &"y".repeat(1024)),
        ("-text d/a d/z", "abc\n"),
        ("-setrep -w 2 d/s", "Replication 2 set: d/s/big\nWaiting for d/s/big ... done\n"),
        ("-chown -R hdfs:hadoop d", ""),
        ("-chgrp hadoop d", ""),
        ("-expunge", ""),
    ] {
        assert_eq!(shell.ok(&format!("fs {line}")), expected, "{line}");
    }
    assert!(shell.ok("fs -df -h").starts_with("Filesystem  "));
}

#[test]
fn files_are_copied_moved_and_removed() {
    let shell = with_files();
    let (code, output, error) = shell.script(
        "set -e; fs() { bin/hadoop fs \"$@\"; }
        fs -cp d e; fs -mv e/d f; fs -rmdir e; fs -mv 'f/[az]' f/s; fs -rmdir --ignore-fail-on-non-empty f
        cat in | fs -put /dev/stdin f/new; fs -appendToFile in f/new; printf end | fs -appendToFile - f/new
        mkdir own; echo moved > own/m; fs -moveFromLocal own f; test ! -e own
        touch -d @1000 in; fs -put -p in kept; fs -cp -ptp kept copy; fs -stat %Y copy
        fs -touch -c f/none; fs -touch f/t; fs -find f
        fs -getmerge -nl f merged; fs -getmerge -nl -skip-empty-file f/own f/t more; cat merged more",
    );
    let files = "f\nf/new\nf/own\nf/own/m\nf/s\nf/s/a\nf/s/big\nf/s/z\nf/t\n";
    assert_eq!((code, output), (Some(0), format!("1000000\n{files}abc\nabc\nend\n\nmoved\n\n")), "{error}");
}

#[test]
fn errors_of_file_commands_are_those_of_hadoop() {
    let shell = with_files();
    for (line, expected, error) in [
        ("-mv d/a d/z", 1, "mv: `d/z': File exists"),
        ("-mv d/a x/y", 1, "mv: `x/y': No such file or directory"),
        ("-mv d/a d/z nope", 1, "mv: `nope': No such file or directory"),
        ("-mv d/a d/z d/s/big", 1, "mv: `d/s/big': Is not a directory"),
        ("-mv d/a file:///nowhere", 1, "mv: `d/a': Does not match target filesystem"),
        ("-cp d d/s", 1, "cp: `d' to `d/s/d': is a subdirectory of itself"),
        ("-cp d d/a", 1, "cp: `d/a': File exists"),
        ("-cp nope d/a e", 1, "cp: `nope': No such file or directory"),
        ("-rmdir d", 1, "rmdir: `d': Directory is not empty"),
        ("-rmdir d/a", 1, "rmdir: `d/a': Is not a directory"),
        ("-tail d", 1, "tail: `d': Is a directory"),
        ("-touchz d", 1, "touchz: `d': Is a directory"),
        ("-mkdir -p d/a", 1, "mkdir: `d/a': Is not a directory"),
        ("-find d -type f", 1, "find: Unexpected argument: -type"),
        ("-fs local -moveFromLocal -f in in", 1, "moveFromLocal: `in' to `in': are identical"),
        ("-head d/a d/z", 255, "-head: Too many arguments: expected 1 but got 2"),
        ("-chmod 75 d", 255, "-chmod: chmod : mode '75' does not match the expected pattern."),
        ("-ls -x", 255, "-ls: Illegal option -x"),
        ("-test d", 255, "-test: No test flag given"),
        ("-foo", 255, "-foo: Unknown command"),
    ] {
        let (code, _, found) = shell.hadoop(&format!("fs {line}"));
        assert_eq!((code, found.lines().next()), (Some(expected), Some(error)));
    }
    assert_eq!(shell.ok("fs -cat e/a"), "abc\n", "an error about one path does not stop the command");
}

#[test]
fn every_site_file_can_turn_the_trash_on() {
    let property = |name: &str, value: &str| format!("<property name='{name}' value='{value}'/>");
    for site in ["hdfs", "yarn", "mapred"] {
        let shell = HadoopShell::new("a\n").with_hdfs();
        let write = |site: &str, property: String| {
            shell.write(
                &format!("conf/{site}-site.xml"),
                format!("<configuration>{property}</configuration>"),
            );
        };
        write("core", property("fs.defaultFS", "hdfs://localhost:9000"));
        write(site, property("fs.trash.interval", "1440"));
        shell.ok("--config conf fs -put in /sales/totals");
        shell.ok("--config conf fs -rm -r /sales");
        assert_eq!(shell.ok("--config conf fs -cat .Trash/Current/sales/totals"), "a\n", "{site}");
    }
}
