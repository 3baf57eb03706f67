//! etcd: runs a node with the flags, variables or file of etcd.
//!
//! Start with `flags.rs`, which lists all flags of etcd and how each is treated. `given.rs` reads their values, and
//! `translate.rs` turns the values into the configuration of a node. `tasks.rs` has the subcommands that an operator
//! runs before and after replacing etcd with Quorate.
//!
//! Scripts and service managers read the output and the exit code, so the rules for other commands do not apply.

mod access;
mod dry_run;
mod flags;
mod given;
mod log;
mod tasks;
mod tls;
mod translate;
mod unit;
mod urls;
mod yaml;

use std::ffi::{OsStr, OsString};
use std::path::Path;

use self::given::Given;
use self::tasks::Task;
use self::translate::Member;
use super::hangup::{self, Settings};
use super::output::print_text;
use crate::logic::etcd::reported_version;
use crate::maintenance::force;
use crate::maintenance::takeover::{self, Fence};
use crate::net::transport::TcpTransport;
use crate::node::exit::{self, Failure};
use crate::node::platform::identity::{DATA_SETTING, DataDir};
use crate::node::process::member::run_member;
use crate::node::{etcd, security};

/// The name of the command, and of a link to the program that stands for it.
const NAME: &str = "etcd";

/// The remedies of a node name Quorate's own commands, which start no member of etcd.
const REPLACE: &str = "With etcd's tools, replace this member like this: `etcdctl member remove`, move its data \
                       directory aside, `etcdctl member add`, and start it with --initial-cluster-state=existing";

const HELP: &str = "\
Instead of running a member, with the same flags:
  dry-run [SNAPSHOT]   says what a takeover would refuse, ignore and need; etcd may be running
  clean-up             deletes the files of etcd that Quorate has taken over
  export FILE          writes the data of a stopped member as a snapshot for etcdutl
If the flags lead to no data directory, these use the settings of quorate-etcd.service or etcd.service.

Member:
  --name default   --data-dir NAME.etcd   --wal-dir DIR   --config-file YAML   --version
  --listen-client-urls http://localhost:2379   --advertise-client-urls URL,...   --listen-client-http-urls URL,...
  --listen-peer-urls http://localhost:2380   --initial-advertise-peer-urls URL,...   --listen-metrics-urls URL,...
  --initial-cluster NAME=URL,...   --initial-cluster-state new|existing   --initial-cluster-token etcd-cluster
  --force-new-cluster

TLS for clients, and with the prefix peer- between members:
  --cert-file PEM   --key-file PEM   --trusted-ca-file PEM   --client-cert-auth   --auto-tls
  --client-cert-allowed-hostname HOST,...   --peer-cert-allowed-hostname HOST,...   --peer-cert-allowed-cn NAME,...
  --client-crl-file FILE   --peer-crl-file FILE   --peer-client-cert-file PEM   --peer-client-key-file PEM
  --cipher-suites NAME,...   --tls-min-version TLS1.2   --tls-max-version TLS1.3   --self-signed-cert-validity 1

Other restrictions:
  --enable-grpc-gateway=false   --host-whitelist HOST,...   --peer-skip-client-san-verification

Limits and log:
  --quota-backend-bytes N   --max-request-bytes 1572864   --max-txn-ops 128   --election-timeout 1000
  --auto-compaction-mode periodic|revision   --auto-compaction-retention 0   --watch-progress-notify-interval 5s
  --log-level info   --log-outputs stderr|stdout|FILE,...   --log-format console|json
  --corrupt-check-time 10s   --compact-hash-check-time 10s

The other flags of etcd 3.4 to 3.7 are ignored with a note, or refused if that would be unsafe.

Environment:
  ETCD_NAME, ETCD_DATA_DIR, ...   instead of each flag
  QUORATE_ETCD_SETTINGS           a TOML file with further settings of Quorate
  QUORATE_ZONE                    the zone of this member
  QUORATE_HOLD_LEVEL              keep the cluster at this feature level, for a way back after an upgrade

The exit code is 0 after SIGTERM and after the member was removed, and 2 for invalid flags.
SIGHUP reads the log level from the files again.

Examples:
  quorate etcd
  quorate etcd --data-dir /var/lib/etcd --listen-client-urls http://127.0.0.1:12379
  quorate etcd --config-file /etc/etcd/config.yml";

/// Run a node with the flags, variables or configuration file of etcd.
///
/// A link to this program with the name `etcd` does the same.
#[derive(Debug, clap::Args)]
#[command(override_usage = "quorate etcd [dry-run [SNAPSHOT] | clean-up | export FILE] [FLAG]...", after_help = HELP)]
pub(super) struct Args {
    /// What follows `etcd`
    #[arg(value_name = "FLAG", allow_hyphen_values = true, trailing_var_arg = true)]
    words: Vec<String>,
}

/// Returns the words for the parser: with the name of the command, if the program was called by this name.
pub(super) fn complete(
    program: &OsStr,
    words: impl Iterator<Item = OsString>,
) -> impl Iterator<Item = OsString> {
    let is_link = Path::new(program).file_name().is_some_and(|name| name == NAME);
    is_link.then(|| NAME.into()).into_iter().chain(words)
}

/// Reads the text of a configuration file of etcd, for a fuzz target. Not part of the API.
///
/// # Errors
/// Why the file is refused.
pub fn check_file(text: &str) -> Result<(), Failure> {
    yaml::read(text, Path::new("the file"), &mut Given::default())
}

impl Args {
    pub(super) fn run(self) -> Result<u8, Failure> {
        let (task, flags) = Task::split(&self.words)?;
        let mut given = Given::of_words(flags)?;
        if given.is_on("help")? || given.is_on("h")? {
            return print_text(&format!("Usage: etcd [FLAG]...\n\n{HELP}"));
        }
        if given.is_on("version")? {
            let own = env!("CARGO_PKG_VERSION");
            let wanted = translate::wanted_version();
            return print_text(&format!(
                "etcd Version: {}\nQuorate Version: {own}",
                reported_version(&wanted)
            ));
        }
        given.complete(std::env::vars_os())?;
        if let Some(task) = task {
            return task.run(given);
        }
        let member = translate::translate(&mut given)?;
        log::init(&given, &member.config.log)?;
        let flags = flags.to_vec();
        let files = given.file.iter().cloned().chain(translate::settings_file()).collect();
        hangup::listen(files, settings_of(&given, &member), move || {
            let mut given = Given::of_words(&flags)?;
            given.complete(std::env::vars_os())?;
            let member = translate::translate(&mut given)?;
            Ok(settings_of(&given, &member))
        })?;
        given.warnings.extend(unit::purge_warning(&member.places.data_dir));
        for warning in &given.warnings {
            tracing::warn!("{warning}");
        }
        if !given.ignored.is_empty() {
            tracing::info!(
                "Quorate does not need these settings, and ignores them: {}",
                given.ignored.join(", ")
            );
        }
        match serve(member) {
            // As with etcd, so that a service manager neither restarts the member nor reports a failure.
            Err(Failure { code: exit::INTERRUPTED, message }) => tracing::warn!("{message}"),
            // Start scripts for etcd look for the first words.
            Err(Failure { code: exit::REMOVED, message }) => {
                tracing::warn!("the member has been permanently removed from the cluster: {message}");
            }
            Err(Failure { code, message }) => {
                return Err(Failure::new(code, message.replace(DATA_SETTING, "--data-dir")));
            }
            Ok(()) => {}
        }
        Ok(exit::OK)
    }
}

fn settings_of(given: &Given, member: &Member) -> Settings {
    let flags = given.effective().filter(|(flag, _)| !["log-level", "debug"].contains(flag));
    let flags = flags.map(|(flag, text)| (flag.to_owned(), text.to_owned())).collect();
    Settings::new(&member.config, member.further_settings.clone(), flags)
}

fn serve(Member { config, bootstrap, self_signed, places, .. }: Member) -> Result<(), Failure> {
    self_signed.iter().try_for_each(tls::SelfSigned::create)?;
    // A member that cannot serve must not take part in the start of a cluster.
    etcd::check_certificates(&config)?;
    let transport = security::peer_transport(TcpTransport::shared(), &config)?;
    if !DataDir::has_lost_owner(&places.own_dir) {
        takeover::prepare(&config, &bootstrap, &places, &transport)?;
    }
    let _fence = Fence::raise(&places);
    force::apply(bootstrap.forces_new_cluster, &places.data_dir, &places.own_dir)?;
    run_member(config, &bootstrap).map_err(|Failure { code, message }| match code {
        exit::DAMAGED => Failure::new(code, format!("{message}. {REPLACE}")),
        _ => Failure::new(code, message),
    })
}
