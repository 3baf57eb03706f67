//! Counts words: `cargo run --profile quick --example word_count -- -i books -o counts`, on a cluster with `--cluster`.

use quorate::job::MapReduce;

fn main() -> std::process::ExitCode {
    MapReduce::new(
        |_path, line, out| {
            for word in line.split_whitespace() {
                out.emit(word.to_owned(), 1);
            }
        },
        |word, counts, out| out.emit(word, counts.sum::<u64>()),
    )
    .combine(|a: u64, b| a + b)
    .run()
}
