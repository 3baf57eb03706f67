//! Copies within a bucket.

use quorate_buckets::Kind;

use crate::server::{Reply, Server, Store};

#[test]
fn the_store_makes_the_copy() {
    for root in ["s3://b", "gs://b", "az://b"] {
        let server = Server::start(Store::answer);
        let copy = |size| {
            let copied = server.open(root).copy(&format!("{root}/d/from"), &format!("{root}/to"), size);
            copied.map_err(|error| error.kind())
        };
        server.insert("to", "old");
        assert_eq!(copy(4), Ok(false));
        server.insert("d/from", "text");
        assert_eq!((copy(5), server.object("to")), (Err(Kind::Replaced), Some("old".into())));
        assert_eq!((copy(4), server.object("to")), (Ok(true), Some("text".into())));
        assert_eq!(server.count("get"), 0);
        server.insert("d/from", "");
        assert_eq!((copy(0), server.object("to")), (Ok(true), Some(Vec::new())));
    }
}

#[test]
fn a_copy_that_the_store_refuses_or_ignores_passes_through_the_client() {
    for (status, size) in [(501, 4), (400, 4), (200, 4), (200, 9 << 20)] {
        let server = Server::start(move |store, request| match (request.action(), status) {
            ("copy", 200) => {
                store.objects.insert(request.key.clone(), Vec::new());
                Reply::ok("")
            }
            ("copy", _) => Reply::error(status, "NotImplemented"),
            _ => store.answer(request),
        });
        let content: Vec<u8> = (0..size).map(|at| (at % 251) as u8).collect();
        server.insert("from", content.clone());
        assert!(server.open("s3://b").copy("s3://b/from", "s3://b/to", size).expect("copied"));
        assert!(server.object("to") == Some(content), "{status} {size}");
    }
}

/// The old and the new object have the same size, so only the reply reveals the failure.
#[test]
fn an_error_after_the_status_200_is_no_copy() {
    let server = Server::start(|store, request| match request.action() {
        "copy" => Reply::error(200, "ServiceUnavailable"),
        _ => store.answer(request),
    });
    server.insert("from", "new");
    server.insert("to", "old");
    let error = server.open("s3://b").copy("s3://b/from", "s3://b/to", 3).expect_err("it fails");
    assert_eq!(error.kind(), Kind::Unavailable);
}

#[test]
fn a_copy_in_the_background_of_azure_is_awaited() {
    for (end, downloads) in [("success", 0), ("failed", 1)] {
        let server = Server::start(move |store, request| {
            let status = if store.count("head") < 3 { "pending" } else { end };
            store.answer(request).with("x-ms-copy-status", status)
        });
        server.insert("from", "text");
        assert!(server.open("az://b").copy("az://b/from", "az://b/to", 4).expect("copied"));
        assert_eq!((server.count("head"), server.count("get")), (3, downloads));
    }
}
