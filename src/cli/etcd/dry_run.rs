//! `etcd dry-run`: says what a start with these settings would do, and changes nothing.

use std::path::Path;

use super::given::Given;
use super::translate::{Member, translate};
use super::unit::purge_warning;
use crate::cli::text::counted;
use crate::logic::capacity::size_text;
use crate::maintenance::takeover::{FORCED_TOO_EARLY, Forecast, Places};
use crate::net::transport::TcpTransport;
use crate::node::exit::{Failure, REFUSED};
use crate::node::platform::sizing::{Sizing, needs};
use crate::node::{etcd, security};

/// What a dry run has found.
#[derive(Default)]
pub(super) struct Report {
    pub(super) lines: Vec<String>,
    pub(super) refusals: Vec<Failure>,
}

impl Report {
    /// Records a refusal, so that the other checks still run.
    fn unless_refused<T>(&mut self, result: Result<T, Failure>) -> Option<T> {
        result.map_err(|refusal| self.refusals.push(refusal)).ok()
    }
}

/// Checks the settings, and the data in `snapshot` or else in the data directory.
pub(super) fn run(mut given: Given, places: &Places, snapshot: Option<&Path>) -> Report {
    let mut report = Report::default();
    let member = report.unless_refused(translate(&mut given));
    report.lines.extend(given.ignored.iter().map(|origin| format!("ignored: {origin}")));
    given.warnings.extend(purge_warning(&places.data_dir));
    report.lines.extend(given.warnings.iter().map(|warning| format!("warning: {warning}")));
    // Self-signed certificates exist only after the first start.
    if let Some(member) = member.as_ref().filter(|member| member.self_signed.is_empty()) {
        report.unless_refused(etcd::check_certificates(&member.config));
        report.unless_refused(security::peer_transport(TcpTransport::shared(), &member.config));
    }
    let forecast = match snapshot {
        Some(file) => Forecast::of_snapshot(file).map(Some),
        None => Forecast::of_member(places),
    };
    let Some(forecast) = report.unless_refused(forecast) else { return report };
    let Some(Forecast { version, keys, bytes, revision, warnings }) = forecast else {
        let text =
            format!("{} has no files of etcd that are still to be taken over", places.data_dir.display());
        report.refusals.push(Failure::new(REFUSED, text));
        return report;
    };
    report.lines.extend(warnings.iter().map(|warning| format!("warning: {warning}")));
    report.lines.push(format!("version of etcd: {version}"));
    report.lines.push(format!("data: {} at revision {revision}, {}", counted(keys, "key"), size_text(bytes)));
    if let Some(member) = member {
        if member.bootstrap.forces_new_cluster {
            report.refusals.push(Failure::usage(FORCED_TOO_EARLY));
        }
        let fits = check_space(member, bytes, &mut report.lines);
        report.unless_refused(fits);
    }
    report
}

fn check_space(member: Member, bytes: u64, lines: &mut Vec<String>) -> Result<(), Failure> {
    let Member { config, bootstrap, .. } = member;
    let (memory, disk) = needs(&config, bootstrap.members.len().saturating_sub(1), bytes);
    lines.push(format!("needs: {} of memory, and {} of free disk", size_text(memory), size_text(disk)));
    let quota = config.limits.max_store_bytes;
    let sizing = Sizing::before_first_start(config)?;
    lines.push(format!("limit of the store here: {}", size_text(sizing.store_limit(bytes).bytes.min(quota))));
    if bytes >= quota {
        lines.push(
            "warning: the store will exceed its quota, and refuse puts until keys are deleted".to_owned(),
        );
    }
    sizing.check_store(bytes)
}
