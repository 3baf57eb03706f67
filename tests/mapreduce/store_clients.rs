//! The clients of S3 and Azure, with a server that answers like these services.
//!
//! The server is also the proxy of the clients, so no request leaves this machine, whatever its URL.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use crate::processes;

const CONTENT: &str = "text\n";
const MODIFIED: &str = "Tue, 05 Nov 2024 15:01:15 GMT";

/// Starts a server on which every object whose key ends with `.txt` has the same content. `answer` gets the head of each
/// request first. Returns its URL.
fn serve(answer: impl Fn(&str) -> Option<(u16, String)> + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let request = lines.take_while(|line| !line.is_empty()).collect::<Vec<_>>().join("\n");
            let (status, body) = answer(&request).unwrap_or_else(|| match request.contains(".txt HTTP/") {
                true if request.starts_with("GET") => (206, CONTENT.to_owned()),
                true => (200, CONTENT.to_owned()),
                false => (404, String::new()),
            });
            let _ = write!(
                stream,
                "HTTP/1.1 {status} -\r\nContent-Length: {}\r\nContent-Range: bytes 0-4/5\r\nETag: \"1\"\r\n\
                 Last-Modified: {MODIFIED}\r\nConnection: close\r\n\r\n{}",
                body.len(),
                if request.starts_with("HEAD") { "" } else { &body }
            );
        }
    });
    url
}

/// Runs a command with only these variables. Returns its output and its warnings.
fn quorate(args: &[&str], variables: &[(&str, &str)]) -> (String, String) {
    let dir = tempfile::tempdir().expect("a directory");
    let mut command = Command::new(processes::binary());
    command.args(args).env_clear().envs(variables.iter().copied()).current_dir(dir.path());
    let (code, output, warnings) = common::run(&mut command);
    assert_eq!(code, Some(0), "{args:?}: {warnings}");
    (output, warnings)
}

#[test]
fn a_key_with_an_empty_part_fails_the_job_unless_it_is_excluded() {
    let server = serve(|request| {
        let object = |(key, size)| {
            let time = "<LastModified>2024-11-05T15:01:15Z</LastModified>";
            format!("<Contents><Key>{key}</Key><Size>{size}</Size>{time}</Contents>")
        };
        let objects = [("d/a.txt", 5), ("d/old//", 0), ("d/old//b.txt", 5), ("d/z.txt", 5)].map(object);
        let listing = format!("<ListBucketResult><Name>bucket</Name>{}</ListBucketResult>", objects.concat());
        request.contains("list-type=2").then_some((200, listing))
    });
    let variables = [
        ("AWS_ENDPOINT", server.as_str()),
        ("AWS_PROXY_URL", &server),
        ("AWS_ALLOW_HTTP", "true"),
        ("AWS_ACCESS_KEY_ID", "name"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
    ];
    let mut cat = Command::new(processes::binary());
    let (code, _, error) = common::run(cat.args(["mr", "cat", "s3://bucket/d"]).env_clear().envs(variables));
    assert!(
        code == Some(1) && error.contains("s3://bucket/d/old//b.txt has a key with an empty part"),
        "{error}"
    );

    let job = ["mr", "run", "sort", "-i", "s3://bucket/d", "-o", "out", "--exclude", "old"];
    let (report, warnings) = quorate(&job, &variables);
    assert!(report.starts_with("out: 2 lines") && warnings.is_empty(), "{report}{warnings}");
}

#[test]
fn a_task_outlasts_ten_seconds_of_throttling_in_one_attempt() {
    let began = OnceLock::new();
    let server = serve(move |request| {
        let is_throttled =
            request.starts_with("GET") && began.get_or_init(Instant::now).elapsed() < Duration::from_secs(10);
        is_throttled.then(|| (503, "<Error><Code>SlowDown</Code></Error>".to_owned()))
    });
    let variables = [
        ("AWS_ENDPOINT", server.as_str()),
        ("AWS_PROXY_URL", &server),
        ("AWS_ALLOW_HTTP", "true"),
        ("AWS_ACCESS_KEY_ID", "name"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
    ];
    let job = ["mr", "run", "wc", "-i", "s3://bucket/a.txt", "-o", "-", "--attempts", "1"];
    assert_eq!(quorate(&job, &variables).0, "text\t1\n");
}

#[test]
fn azure_gets_its_token_from_the_identity_endpoint() {
    let server = serve(|request| {
        if request.contains("/identity?") && request.contains("x-identity-header: proof") {
            return Some((200, r#"{"access_token":"granted","expires_on":"9999999999"}"#.to_owned()));
        }
        (!request.contains("Bearer granted")).then(|| (403, String::new()))
    });
    let variables = [
        ("AZURE_STORAGE_ACCOUNT_NAME", "account"),
        ("AZURE_ENDPOINT", &server),
        ("AZURE_PROXY_URL", &server),
        ("AZURE_ALLOW_HTTP", "true"),
        ("IDENTITY_ENDPOINT", &format!("{server}/identity")),
        ("IDENTITY_HEADER", "proof"),
    ];
    assert_eq!(quorate(&["mr", "cat", "az://container/a.txt"], &variables).0, CONTENT);
}

#[test]
fn an_error_of_the_store_repeats_no_credentials() {
    let body = "<Error><Code>ExpiredToken</Code><Message>expired</Message><Token-0>hidden</Token-0></Error>";
    let server = serve(|_| Some((400, body.to_owned())));
    let variables = [
        ("AWS_ENDPOINT", server.as_str()),
        ("AWS_PROXY_URL", &server),
        ("AWS_ALLOW_HTTP", "true"),
        ("AWS_ACCESS_KEY_ID", "name"),
        ("AWS_SECRET_ACCESS_KEY", "hidden"),
        ("AZURE_STORAGE_ENDPOINT", &server),
        ("AZURE_PROXY_URL", &server),
        ("AZURE_ALLOW_HTTP", "true"),
        ("AZURE_STORAGE_ACCOUNT_NAME", "account"),
        ("AZURE_STORAGE_SAS_TOKEN", "sv=1&sig=hidden"),
    ];
    for input in ["s3://bucket/d/", "az://container/d/"] {
        let run =
            Command::new(processes::binary()).args(["mr", "cat", input]).env_clear().envs(variables).output();
        let error = String::from_utf8(run.expect("the binary runs").stderr).expect("UTF-8");
        assert!(error.contains("ExpiredToken") && !error.contains("hidden"), "{error}");
    }
}

/// Runs a command with only these variables, and returns its error.
fn refusal(args: &[&str], variables: &[(&str, &str)]) -> String {
    let run =
        Command::new(processes::binary()).args(args).env_clear().envs(variables.iter().copied()).output();
    let run = run.expect("the binary runs");
    assert!(!run.status.success(), "{args:?}");
    String::from_utf8(run.stderr).expect("UTF-8")
}

#[test]
fn a_pattern_on_azure_finds_the_blob_named_like_its_stem_and_the_marker_of_success() {
    let server = serve(|request| {
        let (_, prefix) = request.split_once("prefix=")?;
        let prefix = prefix.split(['&', ' ']).next()?.replace("%2F", "/");
        let blob = |name| {
            format!(
                "<Blob><Name>{name}</Name><Properties><Last-Modified>{MODIFIED}</Last-Modified>\
                 <Content-Length>5</Content-Length><Content-Type>text</Content-Type></Properties></Blob>"
            )
        };
        let names = ["d/_SUCCESS", "d/_attempts/1-claim", "d/part-r-00000.txt", "d/part-r-00000.txt.txt"];
        let blobs: String = names.into_iter().filter(|name| name.starts_with(&prefix)).map(blob).collect();
        Some((200, format!("<EnumerationResults><Blobs>{blobs}</Blobs></EnumerationResults>")))
    });
    let variables = [
        ("AZURE_STORAGE_ACCOUNT_NAME", "account"),
        ("AZURE_STORAGE_ACCOUNT_KEY", "a2V5"),
        ("AZURE_ENDPOINT", &server),
        ("AZURE_PROXY_URL", &server),
        ("AZURE_ALLOW_HTTP", "true"),
    ];
    for pattern in ["az://container/d/part-r-00000.txt*", "az://container/d/part-*"] {
        assert_eq!(quorate(&["mr", "cat", pattern], &variables).0, CONTENT.repeat(2), "{pattern}");
    }
}

#[test]
fn rights_below_a_prefix_suffice_for_an_input() {
    let server = serve(|request| {
        if request.contains("prefix=in%2F ") {
            let object = "<Key>in/a.txt</Key><Size>5</Size><LastModified>2024-11-05T15:01:15Z</LastModified>";
            return Some((
                200,
                format!("<ListBucketResult><Contents>{object}</Contents></ListBucketResult>"),
            ));
        }
        (!request.contains("/bucket/in/")).then(|| (403, String::new()))
    });
    let variables = [
        ("AWS_ENDPOINT", server.as_str()),
        ("AWS_PROXY_URL", &server),
        ("AWS_ALLOW_HTTP", "true"),
        ("AWS_ACCESS_KEY_ID", "name"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
    ];
    assert_eq!(quorate(&["mr", "cat", "s3://bucket/in"], &variables).0, CONTENT);
    let error = refusal(&["mr", "cat", "s3://bucket/other"], &variables);
    assert!(error.contains("access denied"), "{error}");
}

#[test]
fn the_metadata_service_is_not_asked_if_it_is_disabled() {
    let asked = Arc::new(AtomicUsize::new(0));
    let count = asked.clone();
    let server = serve(move |request| {
        let credentials = r#"{"AccessKeyId":"name","SecretAccessKey":"secret","Token":"t","Expiration":"2999-01-01T00:00:00Z"}"#;
        let reply = if request.contains("/security-credentials/role") { credentials } else { "role" };
        request.contains("/latest/").then(|| {
            count.fetch_add(1, Ordering::Relaxed);
            (200, reply.to_owned())
        })
    });
    let variables = |disabled| {
        [
            ("AWS_ENDPOINT", server.as_str()),
            ("AWS_METADATA_ENDPOINT", &server),
            ("AWS_PROXY_URL", &server),
            ("AWS_ALLOW_HTTP", "true"),
            ("AWS_EC2_METADATA_DISABLED", disabled),
        ]
    };
    let cat = ["mr", "cat", "s3://bucket/a.txt"];
    let error = refusal(&cat, &variables("true"));
    assert!(error.contains("AWS_ACCESS_KEY_ID") && error.contains("AWS_EC2_METADATA_DISABLED"), "{error}");
    assert_eq!(asked.load(Ordering::Relaxed), 0);
    assert_eq!(quorate(&cat, &variables("false")).0, CONTENT);
}
