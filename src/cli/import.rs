//! import: move the keys and leases of etcd into an empty cluster.

use std::cell::{Cell, OnceCell};
use std::fs::File;
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use hyper::Uri;
use serde_json::json;

use super::backup::{print_check, warn};
use super::cluster::ClusterArgs;
use super::progress::Progress;
use super::text::{counted, parse_ttl};
use super::{input, output};
use crate::client::Client;
use crate::logic::etcd::keyspace::Keyspace;
use crate::logic::etcd::proto::AuthenticateRequest;
use crate::maintenance::import::{self, Ending, Imported, Stage};
use crate::maintenance::load::Summary;
use crate::net::etcd::EtcdClient;
use crate::net::tls::port_client;
use crate::node::exit::Failure;

/// The password of `--etcd-user`. There is no flag for it, because other users of the machine can read command lines.
const PASSWORD_VARIABLE: &str = "ETCDCTL_PASSWORD";

/// What the operator types when the writers are stopped. An empty line could have been typed ahead by accident.
const CONFIRMATION: &str = "done";
/// The time without writes that an import also waits for after that.
const DEFAULT_IDLE: Duration = Duration::from_secs(2);

/// Move the keys, leases and users of etcd into an empty cluster.
///
/// Keys keep their versions and revisions, and leases their IDs. From a running etcd, the command copies all keys and
/// follows their changes. When you have stopped the programs that write to etcd, type "done". It then compares all
/// keys and finishes. A script stops them first, and passes --idle.
///
/// Until then the cluster serves no clients, and nothing expires. If the command is interrupted, run it again.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  quorate import --from-etcd http://127.0.0.1:2379
  quorate import --from-etcd https://10.0.0.1:2379 --etcd-cacert ca.crt --etcd-cert client.crt --etcd-key client.key
  quorate import --from-etcd snapshot.db
  quorate import --from-etcd snapshot.db --check
  quorate import --cancel")]
pub(super) struct Args {
    /// Client URL of a running etcd, or a file from `etcdctl snapshot save`
    #[arg(long, value_name = "SOURCE", required_unless_present = "cancel")]
    from_etcd: Option<PathBuf>,
    /// Name of the port that will serve the keys (etcd.name); needed with several shards
    #[arg(long, value_name = "NAME", value_parser = parse_port)]
    port: Option<String>,
    /// Finish without asking when a running etcd has had no write for this time; later writes are not imported
    #[arg(long, value_name = "TIME", value_parser = parse_ttl)]
    idle: Option<Duration>,
    /// Certificate of the authority of etcd, for an https URL
    #[arg(long, value_name = "FILE")]
    etcd_cacert: Option<PathBuf>,
    /// Client certificate for etcd
    #[arg(long, value_name = "FILE", requires_all = ["etcd_key", "etcd_cacert"])]
    etcd_cert: Option<PathBuf>,
    /// Key of that certificate
    #[arg(long, value_name = "FILE", requires = "etcd_cert")]
    etcd_key: Option<PathBuf>,
    /// User of etcd, whose password is in ETCDCTL_PASSWORD; only root can import the users
    #[arg(long, value_name = "NAME")]
    etcd_user: Option<String>,
    /// Only name what does not fit into the cluster, and change nothing
    #[arg(long, conflicts_with = "cancel")]
    check: bool,
    /// Remove what an unfinished import or restore has written, and serve clients; also opens a cluster that has
    /// started closed
    #[arg(long, conflicts_with_all = ["from_etcd", "port"])]
    cancel: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub(super) fn parse_port(name: &str) -> Result<String, Failure> {
    if name.len() <= 64 && name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c)) {
        Ok(name.to_owned())
    } else {
        Err(Failure::usage(
            "write the value of etcd.name: at most 64 letters, digits, dots, dashes or underscores",
        ))
    }
}

/// Returns when the operator has confirmed, and never otherwise.
fn await_confirmation() {
    let is_confirmation = |line: &str| line.trim().trim_matches('"').eq_ignore_ascii_case(CONFIRMATION);
    // At a terminal, the input goes on after an end of file.
    while !io::stdin().lines().map_while(Result::ok).any(|line| is_confirmation(&line)) {
        thread::sleep(Duration::from_secs(1));
    }
}

impl Args {
    pub(super) fn run(self) -> Result<u8, Failure> {
        let Some(source) = &self.from_etcd else { return self.cancel() };
        match source.to_str() {
            Some(url) if url.contains("://") => self.import_running(url),
            _ => self.import_file(source),
        }
    }

    fn print(&self, imported: Imported) -> Result<u8, Failure> {
        let Imported { summary, leases, source_revision, revision } = imported;
        warn(&summary);
        let Summary { keys, users, warnings } = summary;
        let with_users =
            if users > 0 { format!(", with {},", counted(users, "user")) } else { String::new() };
        let text = format!(
            "imported {} and {}{with_users} as of revision {source_revision}; the cluster continues at \
             revision {revision}",
            counted(keys, "key"),
            counted(leases, "lease")
        );
        let value = json!({
            "keys": keys, "leases": leases, "source_revision": source_revision, "revision": revision,
            "users": users, "warnings": warnings,
        });
        output::print(self.cluster.json, text, &value)
    }

    fn cancel(&self) -> Result<u8, Failure> {
        let opened = self.cluster.fill(async |client| import::cancel(client).await)?;
        let text = match opened.len() {
            0 => "no import or restore is unfinished".to_owned(),
            count => format!("emptied and opened {}", counted(count as u64, "shard")),
        };
        output::print(self.cluster.json, text, &json!({"shards": opened}))
    }

    fn import_file(&self, path: &Path) -> Result<u8, Failure> {
        let name = path.display().to_string();
        if !path.is_file() {
            return Err(Failure::usage(format!(
                "{name} is not a regular file; name a snapshot, or a running etcd with http:// or https://"
            )));
        }
        let waiting = Progress::waiting(format!("checking {name}"));
        let mut snapshot =
            import::open_snapshot(File::open(path).map_err(|error| input::unreadable(&name, &error))?)?;
        drop(waiting);
        if self.check {
            let check = async |client: &Client| {
                import::check_file(client, &self.keys(client).await?, &mut snapshot).await
            };
            return print_check(&self.cluster.run(check)?, &self.cluster);
        }
        self.print(self.cluster.fill(async |client| {
            import::from_file(client, &self.keys(client).await?, snapshot, &self.reporter()).await
        })?)
    }

    fn import_running(&self, text: &str) -> Result<u8, Failure> {
        let is_plain = |url: &Uri| url.path() == "/" && url.query().is_none() && !text.contains(['@', ',']);
        let url = text.parse::<Uri>().ok().filter(is_plain).unwrap_or_default();
        let tls = match (url.scheme_str(), &self.etcd_cacert) {
            (Some("http"), None) => None,
            (Some("https"), Some(authority)) => {
                let identity = self.etcd_cert.as_deref().zip(self.etcd_key.as_deref());
                Some(port_client(authority, identity).map_err(|error| Failure::usage(error.to_string()))?)
            }
            (Some("http"), Some(_)) => return Err(Failure::usage("certificates need a URL with https://")),
            (Some("https"), None) => return Err(Failure::usage("a URL with https:// needs --etcd-cacert")),
            // It is not repeated, because it may contain a password.
            _ => {
                return Err(Failure::usage(
                    "--from-etcd needs the URL of one member, such as http://127.0.0.1:2379",
                ));
            }
        };
        let login = match (self.etcd_user.clone(), std::env::var(PASSWORD_VARIABLE)) {
            (Some(name), Ok(password)) => Some(AuthenticateRequest { name, password }),
            (Some(_), Err(_)) => {
                return Err(Failure::usage(format!("--etcd-user needs a password in {PASSWORD_VARIABLE}")));
            }
            (None, _) => None,
        };
        let connect = EtcdClient::connect(&url, tls, login, self.cluster.timeout);
        if self.check {
            let check = async |client: &Client| {
                import::check_running(client, &self.keys(client).await?, &connect.await?).await
            };
            return print_check(&self.cluster.run(check)?, &self.cluster);
        }
        if self.idle.is_none() && !io::stdin().is_terminal() {
            return Err(Failure::usage(
                "without a terminal, the import cannot ask whether the programs that write to etcd have stopped; stop \
                 them first, and pass --idle 15s",
            ));
        }
        let answer = OnceCell::new();
        let is_confirmed =
            || self.idle.is_some() || answer.get_or_init(|| thread::spawn(await_confirmation)).is_finished();
        let ending = Ending { is_confirmed: &is_confirmed, idle: self.idle.unwrap_or(DEFAULT_IDLE) };
        self.print(self.cluster.fill(async |client| {
            let keys = self.keys(client).await?;
            import::from_running(client, &keys, &connect.await?, ending, &self.reporter()).await
        })?)
    }

    async fn keys(&self, client: &Client) -> Result<Keyspace, Failure> {
        import::prepare(client, self.port.as_deref().unwrap_or_default()).await
    }

    fn reporter(&self) -> impl Fn(Stage) {
        let progress = Progress::bar("importing", 0);
        let has_asked = Cell::new(false);
        let end = match self.idle.map(humantime::format_duration) {
            Some(idle) => format!(". The import finishes after {idle} without a write"),
            None => {
                format!(", and then type {CONFIRMATION:?}. Keep etcd running until the import has finished")
            }
        };
        move |stage| match stage {
            Stage::Copying(done, all) => progress.set_of(done, all, format!("copied {done} of {all}")),
            Stage::Comparing(done, all) => {
                progress.set_of(done, all, format!("compared {done} of {all} keys"))
            }
            Stage::Following(revision) => {
                if !has_asked.replace(true) {
                    progress.print(&format!("copied all keys; stop the programs that write to etcd{end}"));
                }
                progress.set_of(1, 1, format!("following etcd at revision {revision}"));
            }
        }
    }
}
