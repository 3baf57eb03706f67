//! Combiners, properties, the environment of tasks, and messages.

use std::fs;

use proptest::prelude::*;
use proptest::sample::select;

use super::{COMPARATOR, HadoopShell, PARTITIONER, everywhere};

const SEPARATORS: &[&str] = &["\t", "\t", "\t", ".", ":", "::", ".:"];

/// Returns options for the lines, the order and the partitions of a job.
fn job_options() -> impl Strategy<Value = String> {
    let separators = proptest::array::uniform4(select(SEPARATORS));
    let partitions = select(&["", "", "-k1,1", "-k2,2", "-k1,2"][..]);
    let order = select(&["", "", "-k2,2r", "-k1,1 -k2n"][..]);
    let mapper = select(&["-mapper cat", "-mapper cat", "-inputformat KeyValueTextInputFormat"][..]);
    let reducer = select(&["", "-reducer cat"][..]);
    (separators, 1..4, 1..3, partitions, order, mapper, reducer, 1..4).prop_map(
        |([map, input, output, key], map_fields, reduce_fields, partitions, order, mapper, reducer, reducers)| {
            let mut options = format!(
                "-D 'stream.map.output.field.separator={map}' -D stream.num.map.output.key.fields={map_fields} \
                 -D 'stream.reduce.input.field.separator={input}' -D 'stream.reduce.output.field.separator={output}' \
                 -D stream.num.reduce.output.key.fields={reduce_fields} -D 'map.output.key.field.separator={key}' \
                 -D mapred.map.tasks=2 -numReduceTasks {reducers} {mapper} {reducer}"
            );
            if !partitions.is_empty() {
                options += &format!(" -partitioner {PARTITIONER} -D mapred.text.key.partitioner.options={partitions}");
            }
            if !order.is_empty() {
                options += &format!(" -D mapred.output.key.comparator.class={COMPARATOR}");
                options += &format!(" -D 'mapred.text.key.comparator.options={order}'");
            }
            options
        },
    )
}

proptest! {
    // Each case runs two jobs, so it has many lines instead.
    #![proptest_config(ProptestConfig { cases: 32, max_shrink_iters: 100, ..ProptestConfig::default() })]

    #[test]
    fn the_combiner_cat_changes_no_output(options in job_options(), input in "([a1.:\t\u{feff}]{0,6}\n){300}") {
        let shell = HadoopShell::new(&input);
        prop_assert_eq!(shell.job(&format!("{options} -combiner cat")), shell.job(&options));
    }
}

#[test]
fn the_lines_of_a_combiner_stay_in_their_partition() {
    everywhere("a\nb\na\nc\nb\na\n", |shell| {
        let parts = shell.job("-mapper cat -combiner 'uniq -c' -numReduceTasks 3");
        assert_eq!(Vec::from_iter(parts.values()), ["      2 b\t\n", "      1 c\t\n", "      3 a\t\n"]);
        let two_fields = "-D stream.num.map.output.key.fields=2 -mapper cat -numReduceTasks 3";
        let parts = shell.job(&format!("{two_fields} -combiner cat"));
        assert_eq!(Vec::from_iter(parts.values()), ["b\t\nb\t\n", "c\t\n", "a\t\na\t\na\t\n"]);
        let parts = shell.job(&format!("{two_fields} -combiner uniq"));
        assert_eq!(Vec::from_iter(parts.values()), ["b\t\n", "c\t\n", "a\t\n"]);
        // Unlike Hadoop, Quorate sorts them.
        assert_eq!(shell.text("-mapper cat -combiner 'sort -ru'"), "a\t\nb\t\nc\t\n");
    });
}

#[test]
fn a_combiner_may_write_like_the_reducer() {
    let shell = HadoopShell::new("a,1\nb,2\na,3\n");
    shell.write("sum", "#!/bin/sh\nawk '{sum[$1] += $2} END {for (key in sum) print key \",\" sum[key]}'\n");
    let commas = "-D stream.map.output.field.separator=, -D stream.reduce.output.field.separator=,";
    assert_eq!(shell.text(&format!("{commas} -mapper cat -combiner sum")), "a\t4\nb\t2\n");
}

#[test]
fn what_hadoop_ignores_is_no_error() {
    everywhere("b\na\n", |shell| {
        for options in [
            "-D name",
            "-D mapred.compress.map.output=1 -D mapred.output.compress=yes",
            "-reducer '' -combiner ''",
            "-conf missing.xml",
            "-D mapreduce.output.textoutputformat.separator= -D stream.map.output.field.separator=",
            "-D stream.reduce.input.field.separator= -D stream.num.map.output.key.fields= -reducer cat",
        ] {
            assert_eq!(shell.text(&format!("{options} -mapper cat")), "a\t\nb\t\n");
        }
    });
}

#[test]
fn properties_come_from_files() {
    let shell = HadoopShell::new("x\n");
    shell.write(
        "1.xml",
        "\u{feff}<?xml version=\"1.0\"?>\r\n<configuration>\r\n<!-- <property><name>a</name> -->
        <property><name> a </name><value>&lt;1&#x20;<![CDATA[&>]]></value><description>d</description></property>
        <property><name>b</name><value>first</value><final>true</final></property>
        <property name='c' value=\"fir>st\"/><property name='d' value='first'/><property name='e' value='first'/>
        </configuration>",
    );
    let second =
        ["b", "d", "e"].map(|name| format!("<property><name>{name}</name><value>second</value></property>"));
    let empty = "<property><name>c</name><value/></property>";
    shell.write("2.xml", format!("<configuration>{}{empty}</configuration>", second.concat()));
    let text = shell.text("-D e=line -conf 1.xml -conf 2.xml -mapper 'printenv a b c d e' -reducer NONE");
    assert_eq!(text, "<1 &>\t\nfirst\t\nfir>st\t\nsecond\t\nline\t\n");
    for (xml, error) in [
        ("a=b", "bad.xml: it has no element <configuration>"),
        ("<configuration>\n<property></name>", "bad.xml: line 2: </name> closes another element"),
        ("<configuration><xi:include href='1.xml'/>", "<xi:include> is not supported"),
        ("<configuration>", "<configuration> is not closed"),
    ] {
        shell.write("bad.xml", xml);
        shell.fails("-conf bad.xml -mapper cat", error);
    }
}

#[test]
fn a_job_without_output_leaves_only_its_mark() {
    everywhere("a\n", |shell| {
        let options = "-outputformat org.apache.hadoop.mapred.lib.NullOutputFormat -mapper cat";
        assert!(shell.job(options).is_empty());
        // The directory may exist.
        shell.ok(&format!("streaming {options} -input in -output out"));
        assert_eq!(fs::read_dir(shell.path("out")).expect("readable").count(), 1);
    });
}

#[test]
fn tasks_can_use_hdfs_and_huge_pages() {
    everywhere("a\n", |shell| {
        let shell = shell.with_hdfs();
        shell.ok("fs -put in");
        let mapper = format!("{} fs -cat in", shell.path("bin/hadoop").display());
        shell.ok(&format!("streaming -input in -output read -mapper '{mapper}'"));
        assert_eq!(shell.ok("fs -cat read/part-00000"), "a\t\n");
        shell.ok("streaming -input in -output pages -mapper 'sed -n /^THP_enabled:.0/p /proc/self/status'");
        assert_eq!(shell.ok("fs -cat pages/part-00000"), "");
    });
}

#[test]
fn messages_name_what_the_user_wrote() {
    everywhere("a\n", |shell| {
        shell.write("lib/m.sh", "#!/bin/sh\ncat\n");
        shell.write("bad.gz", "damaged");
        std::os::unix::fs::symlink("nowhere", shell.path("lib/dangling")).expect("created");
        for (options, error) in [
            ("-mapper false -files in", "to reproduce it: hadoop fs -text "),
            ("-mapper cat -reducer false", "run the job with -reducer cat;"),
            ("-mapper cat -combiner false", "function: false\n"),
            ("-mapper cat -input bad.gz", "bad.gz is damaged"),
            ("-mapper cat -input bad.gz -inputformat NLineInputFormat", "leave out NLineInputFormat"),
            ("-mapper 'sleep 1000' -D mapreduce.task.timeout=100", "increase -D mapred.task.timeout"),
            ("-mapper cat -files lib#x", "/lib/dangling: No such file"),
            ("-mapper 'sh lib/m.sh' -file lib/m.sh", "/lib/m.sh; write ./m.sh in -mapper"),
        ] {
            let log = shell.fails(&format!("-D mapred.map.max.attempts=1 {options}"), error);
            assert!(!log.contains(" --") && !log.contains("quorate-hadoop-"), "{log}");
        }
    });
}

#[test]
fn a_share_of_failed_tasks_is_not_called_harmless() {
    let (code, log) = HadoopShell::new("a\n").try_job("-D mapreduce.map.failures.maxpercent=5 -mapper cat");
    assert!(
        code == Some(0) && log.contains("maxpercent=5 has no effect: a job reads all its input"),
        "{log}"
    );
    assert!(!log.contains("do not change the result"), "{log}");
}
