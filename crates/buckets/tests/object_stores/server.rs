//! A small model of S3, Google Cloud and Azure on loopback, with one bucket. Tests inject faults by wrapping its
//! handler.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_buckets::{Bucket, Patience};
use regex::Regex;
use reqwest::Url;

/// The key of the Azure account. In Base64, it is `a2V5`.
pub const AZURE_KEY: &[u8] = b"key";
const DATE: &str = "Tue, 05 Nov 2024 15:01:15 GMT";
const PAGE_ENTRIES: usize = 2;

/// Gives up at the second failure of a request. The idle timeouts are long enough never to expire.
pub const BRIEF: Patience = Patience {
    silence: Duration::from_secs(60),
    silence_after_part: Duration::from_secs(60),
    long_silence: Duration::from_secs(60),
    outage: Duration::ZERO,
    total: None,
};

#[derive(Clone, Debug)]
pub struct Request {
    pub method: String,
    pub path: String,
    pub key: String,
    pub query: BTreeMap<String, String>,
    pub headers: BTreeMap<String, String>,
    pub body: Vec<u8>,
}

impl Request {
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", String::as_str)
    }

    fn parameter(&self, name: &str) -> &str {
        self.query.get(name).map_or("", String::as_str)
    }

    /// Returns what the request does.
    pub fn action(&self) -> &'static str {
        let has_upload = self.query.contains_key("uploadId");
        match (self.method.as_str(), self.parameter("comp")) {
            ("GET", _) if self.key.is_empty() => "list",
            ("GET", _) => "get",
            ("HEAD", _) => "head",
            ("PUT", "block") => "part",
            ("PUT", "blocklist") => "complete",
            ("PUT", _) if has_upload => "part",
            ("PUT", _) if self.source().is_some() => "copy",
            ("PUT", _) => "put",
            ("POST", _) if has_upload => "complete",
            ("POST", _) if self.query.contains_key("uploads") => "begin",
            ("DELETE", _) if has_upload => "abort",
            ("DELETE", _) => "delete",
            _ => "other",
        }
    }

    fn source(&self) -> Option<String> {
        let (_, source) = self.headers.iter().find(|(name, _)| name.ends_with("-copy-source"))?;
        Some(decode(source.rsplit_once("b/")?.1))
    }
}

fn decode(text: &str) -> String {
    let url = Url::parse(&format!("http://host/?{text}")).expect("a URL");
    url.query_pairs().map(|(name, _)| name).collect()
}

pub enum Reply {
    Whole(u16, Vec<(&'static str, String)>, Vec<u8>),
    /// The connection is closed without a reply.
    Lost,
    /// The connection stays open after half of the body, or without any reply.
    Stalled(Option<Box<Reply>>),
}

impl Reply {
    pub fn ok(body: impl Into<Vec<u8>>) -> Self {
        Self::Whole(200, Vec::new(), body.into())
    }

    pub fn error(status: u16, code: &str) -> Self {
        Self::Whole(status, Vec::new(), format!("<Error><Code>{code}</Code></Error>").into())
    }

    pub fn with(mut self, name: &'static str, value: &str) -> Self {
        if let Self::Whole(_, headers, _) = &mut self {
            headers.push((name, value.to_owned()));
        }
        self
    }
}

#[derive(Default)]
pub struct Store {
    pub objects: BTreeMap<String, Vec<u8>>,
    /// The parts of each open upload.
    pub uploads: BTreeMap<String, BTreeMap<usize, Vec<u8>>>,
    blocks: BTreeMap<String, Vec<u8>>,
    /// All requests, including the present one.
    pub requests: Vec<Request>,
}

impl Store {
    pub fn count(&self, action: &str) -> usize {
        self.requests.iter().filter(|request| request.action() == action).count()
    }

    /// Returns whether the present request is the first one with this action.
    pub fn is_first(&self, action: &str) -> bool {
        self.count(action) == 1 && self.requests.last().is_some_and(|request| request.action() == action)
    }

    pub fn answer(&mut self, request: &Request) -> Reply {
        let key = request.key.clone();
        let upload = request.parameter("uploadId");
        let is_conditional =
            request.header("if-none-match") == "*" || request.header("x-goog-if-generation-match") == "0";
        if is_conditional && self.objects.contains_key(&key) {
            return Reply::error(412, "PreconditionFailed");
        }
        if !upload.is_empty() && !self.uploads.contains_key(upload) {
            return Reply::error(404, "NoSuchUpload");
        }
        match request.action() {
            "list" => return self.list(request),
            "get" | "head" => return self.get(request),
            "begin" => {
                let id = self.requests.len().to_string();
                self.uploads.insert(id.clone(), BTreeMap::new());
                return Reply::ok(format!("<Result><UploadId>{id}</UploadId></Result>"));
            }
            "part" if upload.is_empty() => {
                self.blocks.insert(request.parameter("blockid").to_owned(), request.body.clone());
            }
            "part" => {
                let number = request.parameter("partNumber").parse().expect("a number");
                self.uploads.get_mut(upload).expect("it is open").insert(number, request.body.clone());
            }
            "complete" if upload.is_empty() => {
                let list = String::from_utf8_lossy(&request.body);
                let ids = Regex::new("<Uncommitted>([^<]*)").expect("a regular expression");
                let blocks: Option<Vec<_>> =
                    ids.captures_iter(&list).map(|id| self.blocks.remove(&id[1])).collect();
                let Some(blocks) = blocks else { return Reply::error(400, "InvalidBlockList") };
                self.objects.insert(key, blocks.concat());
            }
            "complete" => {
                let parts = self.uploads.remove(upload).expect("it is open");
                self.objects.insert(key, parts.into_values().collect::<Vec<_>>().concat());
                return Reply::ok("<Result><ETag>1</ETag></Result>");
            }
            "abort" => drop(self.uploads.remove(upload)),
            "put" => drop(self.objects.insert(key, request.body.clone())),
            "delete" => drop(self.objects.remove(&key)),
            "copy" => match request.source().and_then(|source| self.objects.get(&source).cloned()) {
                Some(content) => drop(self.objects.insert(key, content)),
                None => return Reply::error(404, "NoSuchKey"),
            },
            _ => return Reply::error(403, "AccessDenied"),
        }
        Reply::ok("")
    }

    fn get(&self, request: &Request) -> Reply {
        let Some(content) = self.objects.get(&request.key) else { return Reply::error(404, "NoSuchKey") };
        let Some(range) = request.header("range").strip_prefix("bytes=") else {
            return Reply::ok(&content[..]);
        };
        let first: usize = range.trim_end_matches('-').parse().expect("an offset");
        let range = format!("bytes {first}-{}/{}", content.len() - 1, content.len());
        Reply::Whole(206, vec![("Content-Range", range)], content[first..].to_vec())
    }

    /// Lists a page of objects. The model has no directories.
    fn list(&self, request: &Request) -> Reply {
        let after = request.parameter("continuation-token").max(request.parameter("marker"));
        let is_wanted = |key: &str| key.starts_with(request.parameter("prefix")) && key > after;
        let page: Vec<_> = self.objects.iter().filter(|(key, _)| is_wanted(key)).take(PAGE_ENTRIES).collect();
        let next = page.get(PAGE_ENTRIES - 1).map_or("", |(key, _)| key);
        let is_azure = request.query.contains_key("comp");
        let entry = |(key, content): &(&String, &Vec<u8>)| {
            let size = content.len();
            if is_azure {
                format!(
                    "<Blob><Name>{key}</Name><Properties><Last-Modified>{DATE}</Last-Modified>\
                     <Content-Length>{size}</Content-Length><Content-Type>text</Content-Type></Properties></Blob>"
                )
            } else {
                let time = "<LastModified>2024-11-05T15:01:15Z</LastModified>";
                format!("<Contents><Key>{key}</Key><Size>{size}</Size>{time}</Contents>")
            }
        };
        let entries: String = page.iter().map(entry).collect();
        Reply::ok(if is_azure {
            format!("<Results><Blobs>{entries}</Blobs><NextMarker>{next}</NextMarker></Results>")
        } else {
            format!("<Result>{entries}<NextContinuationToken>{next}</NextContinuationToken></Result>")
        })
    }
}

type Handler = dyn Fn(&mut Store, &Request) -> Reply + Send + Sync;

pub struct Server {
    pub store: Arc<Mutex<Store>>,
    pub variables: Vec<(String, String)>,
}

impl Server {
    pub fn start(handler: impl Fn(&mut Store, &Request) -> Reply + Send + Sync + 'static) -> Self {
        Self::with_tls(None, handler)
    }

    pub fn with_tls(
        tls: Option<Arc<rustls::ServerConfig>>,
        handler: impl Fn(&mut Store, &Request) -> Reply + Send + Sync + 'static,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("an address");
        let server = Self::at(&format!("http{}://{address}", if tls.is_some() { "s" } else { "" }));
        let shared = (server.store.clone(), Arc::new(handler), tls);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let (store, handler, tls) = shared.clone();
                std::thread::spawn(move || match tls {
                    Some(tls) => {
                        let connection = rustls::ServerConnection::new(tls).expect("a valid configuration");
                        serve(rustls::StreamOwned::new(connection, stream), &store, &*handler)
                    }
                    None => serve(stream, &store, &*handler),
                });
            }
        });
        server
    }

    /// The server is also the proxy for all other hosts, so no request leaves this machine.
    pub fn at(url: &str) -> Self {
        let mut server = Self { store: Arc::default(), variables: Vec::new() };
        for prefix in ["AWS", "GOOGLE", "AZURE"] {
            server.set(&format!("{prefix}_PROXY_URL"), url);
            server.set(&format!("{prefix}_PROXY_EXCLUDES"), "127.0.0.1");
            server.set(&format!("{prefix}_ALLOW_HTTP"), "true");
        }
        for (name, value) in [
            ("AWS_ENDPOINT_URL_S3", url),
            ("AWS_ACCESS_KEY_ID", "name"),
            ("AWS_SECRET_ACCESS_KEY", "secret"),
            ("AWS_REGION", "far-north-1"),
            ("GOOGLE_BASE_URL", url),
            ("GOOGLE_BEARER_TOKEN", "token"),
            ("AZURE_STORAGE_ENDPOINT", url),
            ("AZURE_STORAGE_ACCOUNT_NAME", "account"),
            ("AZURE_STORAGE_ACCOUNT_KEY", "a2V5"),
        ] {
            server.set(name, value);
        }
        server
    }

    pub fn set(&mut self, name: &str, value: &str) {
        self.variables.push((name.to_owned(), value.to_owned()));
    }

    pub fn open(&self, url: &str) -> Bucket<'static> {
        Bucket::open(url, &self.variables, || true).expect("a valid configuration").with_patience(BRIEF)
    }

    pub fn insert(&self, key: &str, content: impl Into<Vec<u8>>) {
        self.store.lock().objects.insert(key.to_owned(), content.into());
    }

    pub fn object(&self, key: &str) -> Option<Vec<u8>> {
        self.store.lock().objects.get(key).cloned()
    }

    pub fn count(&self, action: &str) -> usize {
        self.store.lock().count(action)
    }
}

pub fn read_head(stream: &mut impl BufRead) -> io::Result<Request> {
    let mut lines = stream.lines().map_while(Result::ok).take_while(|line| !line.is_empty());
    let first = lines.next().ok_or(io::ErrorKind::UnexpectedEof)?;
    let mut words = first.split(' ');
    let method = words.next().expect("a method").to_owned();
    let url = Url::parse(&format!("http://host{}", words.next().expect("a target"))).expect("a URL");
    let header = |line: String| line.split_once(": ").map(|(name, it)| (name.to_lowercase(), it.to_owned()));
    Ok(Request {
        method,
        path: url.path().to_owned(),
        key: decode(url.path().splitn(3, '/').nth(2).unwrap_or_default()),
        query: url.query_pairs().into_owned().collect(),
        headers: lines.filter_map(header).collect(),
        body: Vec::new(),
    })
}

fn serve(stream: impl Read + Write, store: &Mutex<Store>, handler: &Handler) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    let mut request = read_head(&mut stream)?;
    request.body = vec![0; request.header("content-length").parse().unwrap_or(0)];
    stream.read_exact(&mut request.body)?;
    let reply = {
        let mut store = store.lock();
        store.requests.push(request.clone());
        handler(&mut store, &request)
    };
    let (reply, stalls) = match reply {
        Reply::Stalled(reply) => (reply.map_or(Reply::Lost, |reply| *reply), true),
        reply => (reply, false),
    };
    if let Reply::Whole(status, headers, body) = reply {
        let headers: String = headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
        let head = format!(
            "HTTP/1.1 {status} -\r\nContent-Length: {}\r\nETag: \"1\"\r\nLast-Modified: {DATE}\r\n\
             Connection: close\r\n{headers}\r\n",
            body.len()
        );
        let length = if request.method == "HEAD" { 0 } else { body.len() >> usize::from(stalls) };
        stream.get_mut().write_all(&[head.as_bytes(), &body[..length]].concat())?;
        stream.get_mut().flush()?;
    }
    if stalls {
        io::copy(&mut stream, &mut io::sink())?;
    }
    Ok(())
}
