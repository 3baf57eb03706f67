//! worker: runs a process that runs tasks.

use std::path::PathBuf;

use crate::cli::cluster::ClusterArgs;
use crate::cli::hangup;
use crate::cli::output::warn;
use crate::cli::text::parse_size;
use crate::net::transport::for_node;
use crate::node::config::{Config, SecurityConfig};
use crate::node::exit::{self, Failure};
use crate::node::mapreduce::worker::{self, WorkerOptions};
use crate::node::process::logging;
use crate::node::security::{check_exposure, is_loopback};

/// Run a worker as a separate process, until Ctrl-C.
///
/// Workers fetch data from each other, so they need no shared directory. Only the input of a job must be available to
/// all workers under the same path.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  quorate mr worker --dir /var/tmp/worker
  quorate mr worker --dir w1 --slots 4 --endpoints a:7101,b:7101 --listen 0.0.0.0:7200 --advertise worker-1")]
pub(super) struct Args {
    /// Directory of this worker. If it is kept after a restart, the output of finished tasks is reused
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// Number of tasks that run at the same time; 0 for the number of processors
    #[arg(long, value_name = "N", default_value_t = 0)]
    slots: u32,
    /// Memory for the data of all tasks together
    #[arg(long, value_name = "SIZE", default_value = "256M", value_parser = parse_memory)]
    memory: u64,
    /// Address for connections of other workers; port 0 selects a free port. Workers on other machines need a reachable
    /// address, or 0.0.0.0 with --advertise
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:0")]
    listen: String,
    /// Host name under which other workers reach this one, if it differs from --listen
    #[arg(long, value_name = "HOST")]
    advertise: Option<String>,
    /// Without certificates, let other accounts and machines connect without credentials
    #[arg(long)]
    insecure: bool,
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
}

fn parse_memory(text: &str) -> Result<u64, Failure> {
    let bytes = parse_size(text).map_err(Failure::usage)?;
    if !(16 << 20..1 << 40).contains(&bytes) {
        return Err(Failure::usage("the memory must be at least 16M and less than 1T"));
    }
    Ok(bytes)
}

impl Args {
    pub(super) fn run(self) -> Result<u8, Failure> {
        logging::init(&Config::default().log)?;
        hangup::listen_without_files()?;
        let target = self.cluster.target()?;
        let certificates = target.certificates.clone().unwrap_or_default();
        check_exposure(&self.listen, &SecurityConfig { certificates, insecure: self.insecure })?;
        let transport = for_node(target.transport()?, self.insecure);
        if target.certificates.is_some() && transport.certificate_expiry().is_none() {
            return Err(Failure::usage(
                "a worker needs the certificates of a node: set --certificates to a directory with ca.crt, tls.crt and \
                 tls.key",
            ));
        }
        // This is no error, because a tunnel may forward the connections.
        let mut names = self.advertise.iter().chain(&target.endpoints);
        if is_loopback(&self.listen) && names.any(|name| !is_loopback(name)) {
            warn(format_args!(
                "the worker listens on {}, so other machines cannot fetch its output; if the cluster has several \
                 machines, use --listen 0.0.0.0:PORT --advertise HOST",
                self.listen
            ));
        }
        let options = WorkerOptions {
            transport,
            cluster: target.cluster,
            listen: self.listen,
            advertise: self.advertise,
            slots: self.slots,
            memory_bytes: self.memory,
            ..WorkerOptions::new(target.endpoints, self.dir)
        };
        worker::run(options)?;
        Ok(exit::OK)
    }
}
