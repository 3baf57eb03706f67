//! The metrics of health and integrity, which the etcd port and the HTTP port share. An unknown value has no sample.

use super::exposition::Page;
use crate::logic::health::Health;
use crate::logic::ids::ShardId;
use crate::logic::integrity::{Alarm, Integrity};
use crate::net::server::router::Router;

const READY_HELP: &str = "1 if this node is known to be able to serve.";
const HEALING_HELP: &str = "1 while this node is refilled by its peers, or waits for that.";

/// Returns the metrics of a node that waits to be healed.
pub(crate) fn waiting_metrics() -> String {
    let mut page = Page::default();
    page.gauge("quorate_ready", READY_HELP).one(false);
    page.gauge("quorate_healing", HEALING_HELP).one(true);
    page.text
}

/// Returns the metrics in the text format of Prometheus. `labels` returns those of a shard.
pub(crate) fn health_metrics(router: &Router, health: &Health, labels: fn(ShardId) -> String) -> String {
    let me = router.me().node;
    let mut page = Page::default();
    page.gauge("quorate_ready", READY_HELP).one(health.ready(me).is_ok());
    page.gauge("quorate_shard_can_commit", "1 if a put to the shard commits.");
    for (id, shard) in &health.shards {
        if let Some(commits) = shard.commits.puts() {
            page.sample(&labels(*id), commits.into());
        }
    }
    let help = "On the leader: how many more voters can fail before the shard loses its majority.";
    page.gauge("quorate_shard_tolerated_failures", help);
    for (id, shard) in health.shards.iter().filter(|(_, shard)| shard.leader == Some(me)) {
        if let Some(tolerated) = shard.tolerated_failures {
            page.sample(&labels(*id), tolerated.into());
        }
    }
    let integrity = router.integrity();
    if !integrity.zones.is_empty() {
        page.gauge(
            "quorate_zone_dependent_shards",
            "Shards that this node leads, and that would stop without the zone.",
        );
    }
    for zone in integrity.zones.names() {
        let led = health.shards.values().filter(|shard| shard.leader == Some(me));
        let count = led.filter(|shard| shard.needs_zone(zone, &integrity.zones)).count();
        page.sample(&format!("zone=\"{zone}\""), count as u64);
    }
    page.gauge("quorate_shared_limit_used_ratio", "The part of a limit that clients have used up.");
    for limit in router.context.clients.limits.measure() {
        page.ratio(
            &format!("limit=\"{}\",scope=\"{}\"", limit.resource.name(), limit.scope),
            limit.used,
            limit.max,
        );
    }
    add_integrity(&mut page, &integrity);
    add_certificates(&mut page, &integrity);
    page.text
}

fn add_integrity(page: &mut Page, integrity: &Integrity) {
    page.gauge("quorate_alarm", "1 while the alarm is raised on this node.");
    for alarm in Alarm::ALL {
        page.sample(&format!("alarm=\"{}\"", alarm.name()), integrity.alarms.contains_key(&alarm).into());
    }
    page.gauge("quorate_healing", HEALING_HELP).one(integrity.healing.is_some());
    page.counter("quorate_heals_total", "Times that this node has healed.").one(integrity.heals);
    page.gauge(
        "quorate_missing_replicas",
        "Replicas that were lost in a recovery, and are not replaced yet.",
    )
    .one(integrity.missing_replicas);
    page.gauge("quorate_leader_avoided", "1 while this node is kept from leading for this reason.");
    page.sample("reason=\"operator\"", integrity.is_avoided.into());
    page.sample("reason=\"slow\"", integrity.slowness.is_some().into());
    page.counter("quorate_slow_hand_overs_total", "Hand-overs that this node has begun because it was slow.")
        .one(integrity.slow_hand_overs);
    page.gauge("quorate_damaged", "1 while files have damage that is not repaired.")
        .one(integrity.damage.is_some());
    page.counter("quorate_damage_found_total", "Times that damage was found.").one(integrity.damage_found);
    page.counter("quorate_repairs_total", "Times that damage was repaired from memory.")
        .one(integrity.repairs);
    page.counter("quorate_scrubs_total", "Complete scrubs of the files.").one(integrity.scrubs);
    if let Some(unix_ms) = integrity.last_scrub_unix_ms {
        page.gauge(
            "quorate_last_scrub_timestamp_seconds",
            "Unix time of the end of the last complete scrub.",
        )
        .one(unix_ms / 1000);
    }
}

fn add_certificates(page: &mut Page, integrity: &Integrity) {
    page.gauge("quorate_tls_expiry_timestamp_seconds", "Unix time at which a certificate in use expires.");
    for (port, status) in &integrity.certificates {
        for (kind, end) in [("own", status.expires_s), ("authority", status.authority_expires_s)] {
            if let Some(end) = end {
                page.sample(&format!("certificate=\"{kind}\",listener=\"{port}\""), end);
            }
        }
    }
    page.gauge("quorate_tls_reload_refused", "1 while the certificate files cannot replace those in use.");
    for (port, status) in &integrity.certificates {
        page.sample(&format!("listener=\"{port}\""), status.refusal.is_some().into());
    }
}
