//! Configures the clients of `object_store` from the environment, and caches them to reuse their connections.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::http::HttpBuilder;
use object_store::list::PaginatedListStore;
use object_store::memory::InMemory;
use object_store::multipart::MultipartStore;
use object_store::{Certificate, ClientOptions, ObjectStore, RetryConfig};
use parking_lot::Mutex;

use crate::error::{Error, Result, summary};
use crate::headers::Signer;
use crate::transport::Connector;
use crate::url::ObjectUrl;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The schemes of the stores that outlast this process.
pub(crate) const REMOTE_SCHEMES: [&str; 8] = ["s3", "s3a", "gs", "az", "abfs", "abfss", "http", "https"];
/// The name suffixes of S3 Express directory buckets. Other buckets must not have such names.
const EXPRESS_SUFFIXES: [&str; 2] = ["--x-s3", "--xa-s3"];

/// The maximum number of cached clients. Each job may bring its own credentials.
const MAX_CLIENTS: usize = 64;
/// The variable with the S3 session token. The process's token is ignored if a job brings its own access key.
const SESSION_TOKEN: &str = "aws_session_token";

/// The kind of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Service {
    /// Amazon S3, or another server with its API.
    S3,
    S3Express,
    Google,
    Azure,
    /// A web server, or a store in this process.
    Plain,
}

/// The client of a store. Only the cloud stores have the optional interfaces.
pub(crate) struct Client {
    pub(crate) root: String,
    pub(crate) service: Service,
    pub(crate) objects: Arc<dyn ObjectStore>,
    pub(crate) uploads: Option<Arc<dyn MultipartStore>>,
    pub(crate) pages: Option<Arc<dyn PaginatedListStore>>,
    pub(crate) signer: Option<Signer>,
    /// Whether request bodies are sent with a checksum. Cleared if the server turns out to refuse checksums.
    pub(crate) has_checksums: AtomicBool,
    /// Whether the completion of an upload may be made conditional with `If-None-Match`.
    pub(crate) has_conditions: bool,
    pub(crate) is_metadata_disabled: bool,
    /// The advice that is added to an error about an untrusted certificate.
    pub(crate) trust_advice: String,
}

impl Client {
    pub(crate) fn plain(root: String, objects: Arc<dyn ObjectStore>) -> Self {
        Self {
            root,
            service: Service::Plain,
            objects,
            uploads: None,
            pages: None,
            signer: None,
            has_checksums: AtomicBool::new(false),
            has_conditions: false,
            is_metadata_disabled: false,
            trust_advice: trust_advice("SSL_CERT_FILE"),
        }
    }

    fn cloud<S>(root: String, service: Service, store: S) -> Self
    where
        S: ObjectStore + MultipartStore + PaginatedListStore,
    {
        let store = Arc::new(store);
        Self { service, uploads: Some(store.clone()), pages: Some(store.clone()), ..Self::plain(root, store) }
    }
}

fn trust_advice(variable: &str) -> String {
    format!(
        "the certificate of the store is not accepted: check the name of the endpoint, and if its authority is \
         private, set {variable} to a PEM file with the certificate of that authority"
    )
}

type Variables = Vec<(String, String)>;

/// The most recently created clients, each with the variables that it was given.
static CLIENTS: Mutex<Vec<(Variables, Arc<Client>)>> = Mutex::new(Vec::new());
/// Registered stores by the URL of their root.
static STORES: Mutex<BTreeMap<String, Arc<Client>>> = Mutex::new(BTreeMap::new());

/// Lets [`Bucket::for_input`](crate::Bucket::for_input) use this store for the bucket of a URL.
pub fn register(url: &ObjectUrl, store: Arc<dyn ObjectStore>) {
    STORES.lock().insert(url.root(), Arc::new(Client::plain(url.root(), store)));
}

/// Returns whether a store is registered for the bucket of a URL.
pub fn is_registered(url: &ObjectUrl) -> bool {
    registered(url).is_some()
}

pub(crate) fn registered(url: &ObjectUrl) -> Option<Arc<Client>> {
    STORES.lock().get(&url.root()).cloned()
}

/// Returns the client for the bucket of a URL. The given variables take precedence over those of the process.
pub(crate) fn cached(url: &ObjectUrl, given: &[(String, String)]) -> Result<Arc<Client>> {
    let root = url.root();
    let mut clients = CLIENTS.lock();
    if let Some((_, client)) = clients.iter().find(|(variables, it)| it.root == root && variables == given) {
        return Ok(client.clone());
    }
    let client = Arc::new(build(url, given).map_err(|error| Error::invalid(summary(&error)))?);
    if clients.len() == MAX_CLIENTS {
        clients.remove(0);
    }
    clients.push((given.to_vec(), client.clone()));
    Ok(client)
}

/// Creates a client of `object_store` with its retries disabled, because the `retry` module handles them.
macro_rules! store {
    ($builder:expr, $root:expr, $options:expr, $variables:expr) => {{
        let builder = $builder
            .with_http_connector(Connector)
            .with_url(format!("{}/", $root))
            .with_retry(no_retries())
            .with_client_options($options);
        let configured = $variables.iter().fold(builder, |builder, (name, value)| match name.parse() {
            Ok(key) => builder.with_config(key, value),
            Err(_) => builder,
        });
        configured.build()
    }};
}

fn build(url: &ObjectUrl, given: &[(String, String)]) -> object_store::Result<Client> {
    // The HTTP client can use only the process's default crypto provider. Installing one fails if the program has
    // already chosen a provider, which is then used.
    #[allow(deprecated, reason = "rustls prefers AWS-LC, but ring builds faster, and with only a C compiler")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let root = url.root();
    Ok(match url.scheme.as_str() {
        "s3" | "s3a" => s3(url, &variables("AWS_", given))?,
        "gs" => {
            // A batch would hide the status of a deletion, such as 429, within a successful reply.
            let builder = GoogleCloudStorageBuilder::new().with_disable_bulk_delete(true);
            let store = store!(builder, root, options(), variables("GOOGLE_", given))?;
            Client::cloud(root, Service::Google, store)
        }
        "az" | "abfs" | "abfss" => {
            let store = store!(azure_builder(), root, options(), variables("AZURE_", given))?;
            let signer = Some(Signer::Azure(store.credentials().clone()));
            Client { signer, has_conditions: true, ..Client::cloud(root, Service::Azure, store) }
        }
        "memory" => Client::plain(root, Arc::new(InMemory::new())),
        _ => {
            let builder = HttpBuilder::new().with_http_connector(Connector).with_url(&root);
            let options = options().with_allow_http(url.scheme == "http");
            Client::plain(
                root,
                Arc::new(builder.with_retry(no_retries()).with_client_options(options).build()?),
            )
        }
    })
}

fn s3(url: &ObjectUrl, variables: &Variables) -> object_store::Result<Client> {
    let last = |wanted| variables.iter().rfind(|(name, _)| name == wanted).map(|(_, value)| value.as_str());
    let is = |name, value: &str| last(name).is_some_and(|found| found.eq_ignore_ascii_case(value));
    variables.iter().try_for_each(|(name, value)| check_endpoint(name, value))?;
    let mut options = options();
    let mut trust_advice = trust_advice("AWS_CA_BUNDLE");
    let mut bundle_problem = None;
    if let Some(file) = last("aws_ca_bundle").filter(|file| !file.is_empty()) {
        match authorities(file) {
            Ok(found) => options = found.into_iter().fold(options, ClientOptions::with_root_certificate),
            // The variable may be meant for other programs, and the store may not need it.
            Err(error) => {
                trust_advice = format!("cannot use AWS_CA_BUNDLE={file}: {error}");
                bundle_problem = Some(&trust_advice);
            }
        }
    }
    let is_express = EXPRESS_SUFFIXES.iter().any(|suffix| url.bucket.ends_with(suffix));
    // On some servers, permissions for a prefix do not cover bulk deletion.
    let builder = AmazonS3Builder::new().with_disable_bulk_delete(true).with_s3_express(is_express);
    // Building the client fails if there is no root certificate at all, so the error mentions an unusable bundle.
    let store = store!(builder, url.root(), options, variables).map_err(|error| match bundle_problem {
        Some(problem) => object_store::Error::Generic {
            store: "S3",
            source: format!("{problem}; {}", summary(&error)).into(),
        },
        None => error,
    })?;
    let service = if is_express { Service::S3Express } else { Service::S3 };
    Ok(Client {
        signer: Some(Signer::Aws(store.credentials().clone())),
        has_checksums: AtomicBool::new(!is_express),
        has_conditions: !is("aws_conditional_put", "disabled"),
        is_metadata_disabled: is("aws_ec2_metadata_disabled", "true"),
        trust_advice,
        ..Client::cloud(url.root(), service, store)
    })
}

fn authorities(file: &str) -> std::result::Result<Vec<Certificate>, Box<dyn std::error::Error>> {
    let found = Certificate::from_pem_bundle(&std::fs::read(file)?)?;
    if found.is_empty() { Err("the file has no certificate in PEM format".into()) } else { Ok(found) }
}

/// Rejects an endpoint that is not a valid URL. `object_store` would accept any text, and panic at its first request.
fn check_endpoint(name: &str, value: &str) -> object_store::Result<()> {
    let is_used = name.starts_with("aws_endpoint") && name.parse::<AmazonS3ConfigKey>().is_ok();
    let is_valid = reqwest::Url::parse(value).is_ok_and(|url| matches!(url.scheme(), "http" | "https"));
    if is_used && (!is_valid || value.contains(char::is_whitespace)) {
        let text = format!("{} is not a valid URL; write https://HOST:PORT", name.to_ascii_uppercase());
        return Err(object_store::Error::Generic { store: "S3", source: text.into() });
    }
    Ok(())
}

/// App Service, Functions and Container Apps announce their identity service in a variable without the `AZURE_` prefix.
fn azure_builder() -> MicrosoftAzureBuilder {
    match std::env::var("IDENTITY_ENDPOINT") {
        Ok(endpoint) => MicrosoftAzureBuilder::new().with_msi_endpoint(endpoint),
        Err(_) => MicrosoftAzureBuilder::new(),
    }
}

/// Returns the variables with this prefix: first the process's, and then the given ones, which therefore take
/// precedence. The names are in lower case, as the builders expect. The builders would also accept names without a
/// prefix, but a variable such as `TOKEN` is probably not meant for the store.
fn variables(prefix: &str, given: &[(String, String)]) -> Variables {
    let has_key = given.iter().any(|(name, _)| name == "AWS_ACCESS_KEY_ID");
    let of_process = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    let of_process = of_process.filter(|(name, _)| !(has_key && name.eq_ignore_ascii_case(SESSION_TOKEN)));
    let all = of_process.chain(given.iter().cloned()).filter(|(name, _)| name.starts_with(prefix));
    // A secret that was made from a file often ends with a newline, at which the client would panic.
    all.map(|(name, value)| (name.to_ascii_lowercase(), value.trim().to_owned())).collect()
}

/// Disables the timeout of `object_store`, which limits the duration of a whole transfer. `transport` applies an idle
/// timeout instead.
fn options() -> ClientOptions {
    ClientOptions::new().with_timeout_disabled().with_connect_timeout(CONNECT_TIMEOUT)
}

fn no_retries() -> RetryConfig {
    RetryConfig { max_retries: 0, ..RetryConfig::default() }
}
