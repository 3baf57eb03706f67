//! Checksums, conditions and lost replies.

use std::io::Write as _;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use md5::{Digest as _, Md5};
use quorate_buckets::{Kind, Result};
use ring::hmac;

use crate::server::{AZURE_KEY, Reply, Request, Server, Store};

const URLS: [&str; 3] = ["s3://b/k", "gs://b/k", "az://b/k"];

fn write(server: &Server, url: &str, content: &str, only_new: bool) -> std::result::Result<(), Kind> {
    let written = || -> Result<()> {
        let mut upload = server.open(url).create(url)?;
        upload.write_all(content.as_bytes()).expect("it is only buffered");
        if only_new { upload.complete_new() } else { upload.complete() }
    };
    written().map_err(|error| error.kind())
}

fn publishes(request: &Request) -> bool {
    ["complete", "put"].contains(&request.action())
}

#[test]
fn a_bucket_with_object_lock_gets_a_signed_checksum_with_all_content() {
    let server = Server::start(|store, request| {
        let signature = request.header("authorization");
        let is_valid = request.header("content-md5") == BASE64_STANDARD.encode(Md5::digest(&request.body))
            && signature.contains("content-md5;")
            && signature.contains("/far-north-1/s3/");
        if request.method == "PUT" && !is_valid {
            Reply::error(400, "InvalidRequest")
        } else {
            store.answer(request)
        }
    });
    for content in ["", "text"] {
        assert_eq!(write(&server, "s3://b/k", content, false), Ok(()));
        server.open("s3://b").put("s3://b/small", content.into()).expect("written");
        assert_eq!(
            [server.object("k"), server.object("small")],
            [Some(content.into()), Some(content.into())]
        );
    }
}

/// Earlier releases must be able to complete this release's uploads, and vice versa.
#[test]
fn the_checksum_changes_neither_an_upload_nor_its_tags() {
    let server = Server::start(Store::answer);
    let bucket = server.open("s3://b");
    let id = bucket.begin("s3://b/k").expect("begun");
    let tag = bucket.wait(bucket.add("s3://b/k", &id, 0, "text".into()).expect("a thread")).expect("added");
    assert_eq!(tag, "\"1\"");
    bucket.complete("s3://b/k", &id, &[tag]).expect("completed");
    for request in &server.store.lock().requests {
        assert!(!request.headers.keys().any(|name| name.starts_with("x-amz-checksum")), "{request:?}");
        assert!(!String::from_utf8_lossy(&request.body).contains("Checksum"), "{request:?}");
    }
}

#[test]
fn a_server_that_refuses_the_checksum_gets_it_only_once() {
    for (status, code) in [(501, "NotImplemented"), (400, "InvalidDigest")] {
        let server = Server::start(move |store, request| match request.header("content-md5") {
            "" => store.answer(request),
            _ => Reply::error(status, code),
        });
        assert_eq!([0, 1].map(|_| write(&server, "s3://b/k", "text", false)), [Ok(()); 2]);
        assert_eq!(server.count("part"), 3);
    }
}

#[test]
fn a_damaged_part_is_sent_again_with_its_checksum() {
    let server = Server::start(|store, request| {
        if store.is_first("part") { Reply::error(400, "BadDigest") } else { store.answer(request) }
    });
    assert_eq!(write(&server, "s3://b/k", "text", false), Ok(()));
    let requests = &server.store.lock().requests;
    assert_eq!(requests.iter().filter(|request| request.headers.contains_key("content-md5")).count(), 2);
}

#[test]
fn other_stores_and_other_checksums_get_no_md5() {
    for (url, algorithm) in
        [("gs://b/k", None), ("az://b/k", None), ("s3://b--z1--x-s3/k", None), ("s3://b/k", Some("sha256"))]
    {
        let mut server = Server::start(Store::answer);
        // The model has no sessions.
        server.set("AWS_S3_EXPRESS", "false");
        if let Some(algorithm) = algorithm {
            server.set("AWS_CHECKSUM_ALGORITHM", algorithm);
        }
        assert_eq!(write(&server, url, "text", false), Ok(()));
        assert!(server.store.lock().requests.iter().all(|it| it.header("content-md5").is_empty()), "{url}");
    }
}

#[test]
fn a_lost_reply_to_any_request_of_an_upload_is_no_failure() {
    for url in URLS {
        for (only_new, content) in [(false, "text"), (true, "text"), (true, "")] {
            for lost in 1..=4 {
                let server = Server::start(move |store, request| {
                    let reply = store.answer(request);
                    if store.requests.len() == lost { Reply::Lost } else { reply }
                });
                assert_eq!(
                    write(&server, url, content, only_new),
                    Ok(()),
                    "{url} {only_new} {content} {lost}"
                );
                assert_eq!(server.object("k"), Some(content.into()));
            }
        }
    }
}

#[test]
fn an_expired_upload_is_not_taken_for_a_completed_one() {
    for old in [None, Some("same")] {
        let server = Server::start(|store, request| {
            if request.action() == "complete" {
                store.uploads.clear();
            }
            store.answer(request)
        });
        old.inspect(|old| server.insert("k", *old));
        assert_eq!(write(&server, "s3://b/k", "size", false), Err(Kind::Ended));
    }
}

#[test]
fn only_the_store_can_say_that_an_upload_has_ended() {
    for (status, code, expected) in [
        (404, "NoSuchUpload", Kind::Ended),
        (200, "NoSuchUpload", Kind::Ended),
        (200, "InternalError", Kind::Unavailable),
        (404, "NoSuchBucket", Kind::NoBucket),
        (404, "", Kind::NotFound),
        (400, "InvalidPart", Kind::Refused),
    ] {
        let server = Server::start(move |_, _| Reply::error(status, code));
        let completed = server.open("s3://b").complete("s3://b/k", "1", &["tag".to_owned()]);
        assert_eq!(completed.expect_err(code).kind(), expected, "{status} {code}");
    }
}

#[test]
fn an_empty_upload_to_google_cloud_is_completed_or_reported_as_ended() {
    for (lost, expected) in [("abort", Err(Kind::Ended)), ("put", Ok(()))] {
        let server = Server::start(move |store, request| {
            let reply = store.answer(request);
            if store.is_first(lost) { Reply::Lost } else { reply }
        });
        let bucket = server.open("gs://b");
        let id = bucket.begin("gs://b/k").expect("begun");
        assert_eq!(bucket.complete("gs://b/k", &id, &[]).map_err(|error| error.kind()), expected);
        assert_eq!(server.object("k").is_some(), expected.is_ok());
    }
}

#[test]
fn a_rival_at_the_last_moment_keeps_its_object() {
    for url in URLS {
        let server = Server::start(|store, request| {
            if publishes(request) {
                store.objects.insert("k".to_owned(), "them".into());
            }
            store.answer(request)
        });
        assert_eq!(write(&server, url, "ours", true), Err(Kind::AlreadyExists), "{url}");
        assert_eq!(server.object("k"), Some("them".into()));
        assert!(server.store.lock().uploads.is_empty(), "{url}");
    }
}

#[test]
fn a_server_without_conditions_takes_only_new_objects() {
    let server = Server::start(|store, request| match request.header("if-none-match") {
        "" => store.answer(request),
        _ => Reply::error(501, "NotImplemented"),
    });
    assert_eq!(write(&server, "s3://b/k", "first", true), Ok(()));
    assert_eq!(write(&server, "s3://b/k", "second", true), Err(Kind::AlreadyExists));
    assert_eq!(server.object("k"), Some("first".into()));
}

#[test]
fn the_signature_for_azure_covers_the_condition() {
    let server = Server::start(Store::answer);
    assert_eq!(write(&server, "az://b/k", "text", true), Ok(()));
    let request = server.store.lock().requests.last().cloned().expect("the completion");
    let [length, date, version] = ["content-length", "date", "x-ms-version"].map(|name| request.header(name));
    let path = &request.path;
    let text = format!(
        "PUT\n\n\n{length}\n\n\n{date}\n\n\n*\n\n\nx-ms-version:{version}\n/account{path}\ncomp:blocklist"
    );
    let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, AZURE_KEY), text.as_bytes());
    assert_eq!(
        request.header("authorization"),
        format!("SharedKey account:{}", BASE64_STANDARD.encode(signature))
    );
}

#[test]
fn an_upload_that_has_lost_a_part_cannot_be_completed() {
    let server = Server::start(|store, request| {
        if store.is_first("part") { Reply::error(403, "AccessDenied") } else { store.answer(request) }
    });
    let mut upload = server.open("s3://b").create("s3://b/k").expect("begun");
    let error = upload.write_all(&vec![0; 33 << 20]).expect_err("the first part is refused");
    assert_eq!(Kind::of(&error), Some(Kind::Denied));
    assert!(upload.complete().is_err() && server.object("k").is_none());
}
