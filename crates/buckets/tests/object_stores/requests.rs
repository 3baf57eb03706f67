//! Listings, deletions, errors, silence and certificates.

use std::io::{self, BufReader, ErrorKind, Read as _, Write as _};
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use quorate_buckets::{Kind, Patience};
use rustls::pki_types::PrivatePkcs8KeyDer;

use crate::server::{BRIEF, Reply, Server, Store, read_head};

const SHORT: Duration = Duration::from_millis(300);
/// Short idle timeouts. If a busy machine exceeds them, that only causes further attempts.
const HASTY: Patience =
    Patience { silence: SHORT, silence_after_part: SHORT, outage: Duration::from_secs(60), ..BRIEF };

#[test]
fn a_stem_finds_the_object_with_its_name_in_every_store() {
    for root in ["s3://b", "gs://b", "az://b", "s3://b--z1--x-s3"] {
        let is_express = root.ends_with("--x-s3");
        let mut server = Server::start(move |store, request| {
            let is_refused = is_express && !request.query["prefix"].ends_with('/');
            if is_refused { Reply::error(400, "InvalidRequest") } else { store.answer(request) }
        });
        // The model has no sessions.
        server.set("AWS_S3_EXPRESS", "false");
        let wanted = ["d/_SUCCESS", "d/log", "d/log.1", "d/log.2/x"];
        wanted.iter().chain(&["d/lo", "d/other", "e"]).for_each(|key| server.insert(key, "text"));
        let listing = server.open(root).objects(&format!("{root}/d"), &["_SUCCESS", "log"]).expect("a URL");
        let mut keys: Vec<String> = listing.map(|entry| entry.expect(root).key).collect();
        keys.retain(|key| !is_express || !["d/lo", "d/other"].contains(&key.as_str()));
        assert_eq!(keys, wanted, "{root}");
    }
}

#[test]
fn a_bucket_of_s3_express_gets_its_session_from_its_zone() {
    let server = Server::start(|_, _| Reply::error(403, "AccessDenied"));
    server.open("s3://b--z1--x-s3").read("s3://b--z1--x-s3/k", 0).err().expect("the proxy refuses");
    let first = server.store.lock().requests[0].clone();
    assert_eq!(
        (&*first.method, first.header("host")),
        ("CONNECT", "b--z1--x-s3.s3express-z1.far-north-1.amazonaws.com:443")
    );
}

#[test]
fn a_listing_requests_only_the_pages_that_are_read() {
    let server = Server::start(Store::answer);
    ["d/", "d/a", "d/b", "d/c", "d/d"].iter().for_each(|key| server.insert(key, "text"));
    let bucket = server.open("s3://b");
    let first = bucket.entries("s3://b/d/").expect("a URL").next().expect("an entry").expect("listed");
    assert_eq!((first.name(), first.size, server.count("list")), ("a", 4, 1));
    assert_eq!(bucket.list("s3://b/d/").expect("listed").len(), 4);
}

#[test]
fn a_directory_with_an_empty_name_does_not_fail_a_listing() {
    let server =
        Server::start(|_, _| Reply::ok("<R><CommonPrefixes><Prefix>d//</Prefix></CommonPrefixes></R>"));
    assert_eq!(server.open("s3://b").list("s3://b/d/").expect("listed"), []);
}

/// S3 answers like this if the right to list is limited to a prefix.
#[test]
fn a_denied_object_is_missing_only_if_a_listing_says_so() {
    let server = Server::start(|store, request| match request.action() {
        "list" if request.query["prefix"].starts_with("d/") => store.answer(request),
        _ => Reply::error(403, "AccessDenied"),
    });
    server.insert("d/secret", "text");
    let bucket = server.open("s3://b");
    let size = |url| bucket.size(url).map_err(|error| error.kind());
    assert_eq!(
        ["s3://b/d/s", "s3://b/d/secret", "s3://b/d"].map(size),
        [Ok(None), Err(Kind::Denied), Err(Kind::Denied)]
    );
    assert_eq!(bucket.get("s3://b/d/s").expect("an answer"), None);
}

#[test]
fn a_deletion_is_a_single_request_and_tells_of_a_remaining_version() {
    for (marker, version, keeps_version) in
        [("false", "", false), ("true", "7", true), ("true", "null", false)]
    {
        let server = Server::start(move |store, request| {
            store.answer(request).with("x-amz-delete-marker", marker).with("x-amz-version-id", version)
        });
        server.insert("k", "text");
        assert_eq!(server.open("s3://b").delete("s3://b/k").expect("deleted").keeps_version, keeps_version);
        assert_eq!((server.object("k"), server.count("delete")), (None, 1));
    }
}

#[test]
fn a_deletion_has_the_result_that_is_within_its_batch() {
    for (status, code, expected) in [
        (202, "", Ok(())),
        (404, "BlobNotFound", Ok(())),
        (404, "ContainerNotFound", Err(Kind::NoBucket)),
        (403, "AuthorizationFailure", Err(Kind::Denied)),
        (429, "TooManyRequests", Err(Kind::Unavailable)),
    ] {
        let error =
            if code.is_empty() { String::new() } else { format!("<Error><Code>{code}</Code></Error>") };
        let server = Server::start(move |_, request| {
            if request.method == "DELETE" {
                return Reply::Whole(status, Vec::new(), error.clone().into());
            }
            let part = format!("HTTP/1.1 {status} -\r\nContent-Length: {}\r\n\r\n{error}", error.len());
            let body =
                format!("--p\r\nContent-Type: application/http\r\nContent-ID: 0\r\n\r\n{part}\r\n--p--\r\n");
            Reply::Whole(202, Vec::new(), body.into()).with("Content-Type", "multipart/mixed; boundary=p")
        });
        for url in ["az://b/k", "gs://b/k"] {
            server.store.lock().requests.clear();
            let deleted = server.open(url).delete(url).map(drop).map_err(|error| error.kind());
            let is_repeated = server.store.lock().requests.len() > 1;
            assert_eq!((deleted, is_repeated), (expected, status == 429), "{url} {code}");
        }
    }
}

#[test]
fn an_outage_is_repeated_and_told_from_a_refusal() {
    for (status, code, kind) in [
        (503, "SlowDown", Kind::Unavailable),
        (429, "", Kind::Unavailable),
        (400, "RequestTimeout", Kind::Unavailable),
        (400, "InvalidRequest", Kind::Refused),
        (409, "BlobArchived", Kind::Refused),
        (501, "NotImplemented", Kind::Refused),
        (403, "InvalidObjectState", Kind::Denied),
        (404, "NoSuchKey", Kind::NotFound),
        (404, "NoSuchBucket", Kind::NoBucket),
    ] {
        for url in ["s3://b/k", "gs://b/k", "az://b/k"] {
            let server = Server::start(move |_, _| Reply::error(status, code));
            let error = io::Error::from(server.open(url).read(url, 0).err().expect("it fails"));
            let is_outage = kind == Kind::Unavailable;
            let found = (Kind::of(&error), error.kind() == ErrorKind::Other, server.count("get") > 1);
            assert_eq!(found, (Some(kind), is_outage, is_outage), "{url} {status} {code}");
        }
    }
}

#[test]
fn a_request_is_repeated_after_silence_or_a_late_break() {
    for stalls in [true, false] {
        let server = Server::start(move |store, request| match store.is_first("part") {
            true if stalls => Reply::Stalled(None),
            true => {
                std::thread::sleep(SHORT / 3);
                Reply::Lost
            }
            false => store.answer(request),
        });
        // The first attempt alone takes longer than the `outage` limit.
        let bucket = server.open("s3://b").with_patience(Patience { silence_after_part: SHORT, ..BRIEF });
        let mut upload = bucket.create("s3://b/k").expect("begun");
        upload.write_all(&[7; 200_000]).expect("it is only buffered");
        upload.complete().expect("completed");
        assert!(server.object("k") == Some(vec![7; 200_000]));
    }
}

#[test]
fn a_large_object_and_a_listing_get_more_time_after_their_first_timeout() {
    let server = Server::start(|store, request| {
        std::thread::sleep(3 * SHORT);
        store.answer(request)
    });
    let bucket = server.open("s3://b").with_patience(Patience { outage: Duration::ZERO, ..HASTY });
    bucket.put("s3://b/d/k", vec![7; 200_000].into()).expect("written");
    assert_eq!(bucket.list("s3://b/d/").expect("listed"), [("k".to_owned(), 200_000)]);
}

#[test]
fn a_download_continues_after_silence() {
    let server = Server::start(|store, request| {
        let reply = store.answer(request);
        if store.count("get") < 3 { Reply::Stalled(Some(Box::new(reply))) } else { reply }
    });
    server.insert("k", "abcdefgh");
    let mut text = String::new();
    let mut download = server.open("s3://b").with_patience(HASTY).read("s3://b/k", 0).expect("it exists");
    download.read_to_string(&mut text).expect("read");
    assert_eq!(text, "abcdefgh");
}

#[test]
fn a_download_of_a_replaced_object_keeps_failing() {
    let server = Server::start(|store, request| {
        let reply = store.answer(request);
        if !store.is_first("get") {
            return reply;
        }
        store.objects.insert("k".to_owned(), "a longer text".into());
        Reply::Stalled(Some(Box::new(reply)))
    });
    server.insert("k", "abcdefgh");
    let patience = Patience { silence: Duration::from_secs(3), ..HASTY };
    let mut download = server.open("s3://b").with_patience(patience).read("s3://b/k", 0).expect("it exists");
    for _ in 0..2 {
        let error = download.read_to_end(&mut Vec::new()).expect_err("no end");
        assert_eq!(Kind::of(&error), Some(Kind::Replaced));
    }
}

#[test]
fn the_time_of_a_transfer_is_no_silence() {
    const SILENCE: Duration = Duration::from_secs(3);
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let server = Server::at(&format!("http://{}", listener.local_addr().expect("an address")));
    // The server accepts only one connection, so that a second attempt fails.
    std::thread::spawn(move || -> io::Result<()> {
        let mut stream = BufReader::new(listener.accept()?.0);
        drop(listener);
        let length = read_head(&mut stream)?.header("content-length").parse().expect("a length");
        std::thread::sleep(SILENCE + SHORT);
        io::copy(&mut stream.by_ref().take(length), &mut io::sink())?;
        stream.get_mut().write_all(b"HTTP/1.1 200 -\r\nETag: \"1\"\r\nContent-Length: 0\r\n\r\n")
    });
    let bucket = server.open("s3://b").with_patience(Patience { silence_after_part: SILENCE, ..BRIEF });
    // The part is larger than the socket buffers.
    let part = bucket.add("s3://b/k", "1", 0, vec![0; 48 << 20].into()).expect("a thread");
    bucket.wait(part).expect("added");
}

#[test]
fn a_private_authority_is_trusted_if_aws_ca_bundle_names_it() {
    let mut parameters = rcgen::CertificateParams::default();
    parameters.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let new_key = || rcgen::KeyPair::generate().expect("a key");
    let new_authority =
        || rcgen::CertifiedIssuer::self_signed(parameters.clone(), new_key()).expect("signed");
    let authority = new_authority();
    let key = new_key();
    let leaf = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).expect("a name");
    let chain = vec![leaf.signed_by(&key, &authority).expect("signed").der().clone()];
    #[allow(deprecated, reason = "the client uses ring, too")]
    let tls = rustls::ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
    let tls = tls.with_safe_default_protocol_versions().expect("versions").with_no_client_auth();
    let tls =
        tls.with_single_cert(chain, PrivatePkcs8KeyDer::from(key.serialize_der()).into()).expect("valid");
    let mut server = Server::with_tls(Some(Arc::new(tls)), Store::answer);
    let directory = tempfile::tempdir().expect("a directory");
    for (name, content, advice) in [
        ("other.pem", new_authority().pem(), Some("set AWS_CA_BUNDLE to a PEM file")),
        ("empty.pem", String::new(), Some("empty.pem: the file has no certificate")),
        ("right.pem", new_authority().pem() + &authority.pem(), None),
    ] {
        let file = directory.path().join(name);
        std::fs::write(&file, content).expect("written");
        server.set("AWS_CA_BUNDLE", file.to_str().expect("UTF-8"));
        // If the request were retried, the error would be about the total timeout instead of the certificate.
        let patience = Patience { outage: Duration::MAX, total: Some(Duration::from_secs(60)), ..BRIEF };
        let bucket = quorate_buckets::Bucket::open("s3://b", &server.variables, || true);
        match (bucket.and_then(|bucket| bucket.with_patience(patience).size("s3://b/k")), advice) {
            (Err(error), Some(advice)) => assert!(error.to_string().contains(advice), "{error}"),
            (size, advice) => assert_eq!((size.expect(name), advice), (None, None)),
        }
    }
}

#[test]
fn an_endpoint_without_tls_is_refused_with_the_remedy() {
    let mut server = Server::start(Store::answer);
    server.set("AWS_ALLOW_HTTP", "false");
    let error = server.open("s3://b").size("s3://b/k").expect_err("no TLS");
    assert!(
        error.kind() == Kind::Misconfigured && error.to_string().contains("AWS_ALLOW_HTTP=true"),
        "{error}"
    );
}
