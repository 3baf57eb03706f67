//! A Rust program that is configured by environment variables, such as those from the Helm chart's Secret.

use std::process::Command;

use common::{Cluster, run};
use quorate::{Client, ClientOptions};

/// Set in the child process that acts as the program. A test cannot change its own environment while other threads run.
const IS_PROGRAM: &str = "QUORATE_TEST_IS_PROGRAM";

#[tokio::test]
async fn a_client_finds_its_cluster_and_its_credentials_in_the_environment() {
    if std::env::var_os(IS_PROGRAM).is_some() {
        let put = async { Client::connect(ClientOptions::from_env()?).await?.put("app/key", "").await };
        return println!("outcome: {:?}", put.await);
    }
    let cluster = Cluster::start_secure(1, "");
    let authority = cluster.certificates.as_ref().unwrap().authority().join("ca.crt");
    let token = cluster.add_user("shop", &["--write", "app/"]);
    let token_file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&token_file, &token).unwrap();
    let outcome = |variable: &str, value: &str| {
        let mut program = Command::new(std::env::current_exe().unwrap());
        program.args(["--nocapture", "environment::a_client_finds"]).env_clear().env(IS_PROGRAM, "1");
        program.env("QUORATE_ENDPOINTS", &cluster.addresses[0]).env("QUORATE_CERTIFICATES", &authority);
        program.env("QUORATE_TOKEN_FILE", token_file.path()).env(variable, value);
        let (_, output, errors) = run(&mut program);
        let outcome = output.lines().find_map(|line| Some(line.split_once("outcome: ")?.1.to_owned()));
        outcome.unwrap_or_else(|| panic!("{output}{errors}"))
    };
    assert_eq!(outcome("QUORATE_TOKEN", ""), "Ok(1)");
    let reader = cluster.add_user("reader", &["--read", "app/"]);
    let denied = outcome("QUORATE_TOKEN", reader.trim());
    assert!(denied.starts_with("Err(PermissionDenied("), "{denied}");
    for variable in ["QUORATE_ENDPOINTS", "QUORATE_CERTIFICATES", "QUORATE_TOKEN_FILE"] {
        let invalid = outcome(variable, "/missing:file");
        assert!(invalid.starts_with(&format!("Err(Invalid(\"{variable}: ")), "{invalid}");
    }
}
