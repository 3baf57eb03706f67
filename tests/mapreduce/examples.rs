//! Runs the examples of docs/mapreduce-cluster.md, line by line, on workers that share no files.
//!
//! A `text` block of the page is the end of the output of the `sh` block before it.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};

use common::project_file;
use common::skip::skip_without;

use crate::processes::{FileSystems, JobTest, binary};

/// Printed after each block.
const END: &str = "-- end of the block --";

/// A shell that exits when a command fails.
struct Session {
    shell: Child,
    output: BufReader<ChildStdout>,
}

impl Session {
    fn start(dir: &Path, endpoints: &str) -> Session {
        let program = binary();
        let directory = program.parent().expect("a program is in a directory").display();
        let mut shell = Command::new("sh")
            .arg("-e")
            .current_dir(dir)
            .env("PATH", format!("{directory}:{}", std::env::var("PATH").expect("PATH is set")))
            .env("QUORATE_ENDPOINTS", endpoints)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("a shell runs");
        let output = BufReader::new(shell.stdout.take().expect("it is piped"));
        let mut session = Session { shell, output };
        session.run("exec 2>&1\n");
        session
    }

    /// Types lines into the shell, and returns their output.
    fn run(&mut self, lines: &str) -> String {
        let input = self.shell.stdin.as_mut().expect("it is piped");
        writeln!(input, "{lines}echo '{END}'").expect("the shell is running");
        let mut output = String::new();
        while !output.ends_with(&format!("{END}\n")) {
            let bytes = self.output.read_line(&mut output).expect("UTF-8");
            assert!(bytes > 0, "a command failed:\n{lines}\nIts output:\n{output}");
        }
        output.truncate(output.len() - END.len() - 1);
        output
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        let _ = self.shell.kill();
        let _ = self.shell.wait();
    }
}

/// Returns the language and text of each fenced block.
fn blocks(page: &str) -> impl Iterator<Item = (&str, &str)> {
    page.split("```").skip(1).step_by(2).filter_map(|block| block.split_once('\n'))
}

#[test]
fn the_examples_of_the_documentation_work() {
    let mut file_systems = FileSystems::Isolated { disk_bytes: None };
    if !file_systems.is_supported() {
        skip_without("root, for private mounts; the workers share their files instead");
        file_systems = FileSystems::Shared;
    }
    let test = JobTest::new(1, file_systems);
    let dir = test.create_dir("input/user");
    let shared = test.create_dir("shared");
    let page = std::fs::read_to_string(project_file("docs/mapreduce-cluster.md")).expect("readable");
    let mut session = Session::start(&dir, &test.cluster.addresses.join(","));
    let (mut workers, mut output, mut compared) = (Vec::new(), String::new(), 0);
    for (language, text) in blocks(&page) {
        match language {
            // The cluster of the test is already running.
            "sh" if text.starts_with("quorate up ") => {}
            "sh" => {
                if workers.is_empty() && text.contains("--cluster") {
                    // Each worker gets a copy of the directory as it is now, with the input but without scripts. Only
                    // `shared` is the same directory for all, like a mount.
                    std::fs::remove_dir(dir.join("shared")).expect("the page has created it");
                    symlink(&shared, dir.join("shared")).expect("a link");
                    workers.extend(["w1", "w2"].map(|name| test.worker(name)));
                    test.wait_for_workers(2);
                }
                output = session.run(text);
            }
            "text" => {
                assert!(output.ends_with(text), "the page shows:\n{text}\nbut the output is:\n{output}");
                compared += 1;
            }
            _ => {}
        }
    }
    assert!(compared >= 5, "only {compared} outputs were found");
}
