//! Measures the overhead of TLS: `cargo bench --bench tls [-- PAIRS]`.
//!
//! Runs two clusters of three nodes, one of them with TLS. Measures puts and gets of 64 clients over 4 connections,
//! alternating between the clusters. Set QUORATE_BINARY to measure another binary.

use std::process::Command;

use common::{Cluster, binary};

const PAIRS: usize = 10;

fn main() {
    // Cargo adds `--bench`.
    let pairs = std::env::args().skip(1).find(|word| word != "--bench");
    let pairs = pairs.map_or(PAIRS, |word| word.parse().expect("PAIRS is a number"));
    let quiet = "[storage]\nsegment_bytes = \"64MiB\"\n[log]\nlevel = \"warn\"\n";
    let (plain, secure) = (Cluster::start(3, quiet), Cluster::start_secure(3, quiet));
    println!("operations per second: without TLS, with TLS, ratio");
    for what in ["put", "get"] {
        let mut ratios = Vec::new();
        for _ in 0..pairs {
            let (without, with) = (rate(&plain, what), rate(&secure, what));
            println!("{what} {without:>10.0} {with:>10.0} {:>6.3}", with / without);
            ratios.push(with / without);
        }
        ratios.sort_by(f64::total_cmp);
        println!("{what} median ratio {:.3}", ratios[pairs / 2]);
    }
}

fn rate(cluster: &Cluster, what: &str) -> f64 {
    let mut bench = Command::new(binary());
    bench.args(["bench", what, "--clients", "64", "--conns", "4", "--seconds", "3", "--keys", "10000"]);
    bench.args(["--json", "--endpoints", &cluster.addresses.join(",")]);
    if let Some(certificates) = &cluster.certificates {
        bench.arg("--certificates").arg(certificates.node());
    }
    let output = bench.output().expect("the binary runs");
    assert!(output.status.success(), "{output:?}");
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).expect("JSON");
    report["operations_per_s"].as_f64().unwrap_or_else(|| panic!("{report}"))
}
