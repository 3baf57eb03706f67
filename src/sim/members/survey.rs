//! What the members say about themselves and about each other.

use futures_util::future::join_all;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::site::Site;
use super::{PATIENCE, Shared};
use crate::logic::etcd::method::Method;
use crate::logic::etcd::proto::{Member, MemberListRequest, MemberListResponse};

/// A member in the list, with its machine.
pub(super) struct Listed<'a> {
    pub(super) member: Member,
    pub(super) site: &'a Site,
}

impl Listed<'_> {
    /// A member that has not started has no name yet.
    pub(super) fn is_voter(&self) -> bool {
        !self.member.is_learner && !self.member.name.is_empty()
    }
}

/// Returns the response to a request for a page, if its status is 200.
pub(super) async fn get(shared: &Shared, site: &Site, path: &str) -> Option<String> {
    let request = async {
        let mut stream = shared.network.host("client").dial(&site.client_address()).await.ok()?;
        let head = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
        stream.writer.write_all(head.as_bytes()).await.ok()?;
        let mut response = String::new();
        stream.reader.read_to_string(&mut response).await.ok()?;
        response.starts_with("HTTP/1.1 200").then_some(response)
    };
    timeout(PATIENCE, request).await.ok()?
}

pub(super) async fn is_ready(shared: &Shared, site: &Site) -> bool {
    get(shared, site, "/readyz").await.is_some()
}

/// Returns the sites that call themselves ready.
pub(super) async fn ready(shared: &Shared) -> Vec<&Site> {
    let probes = shared.running().map(async |site| is_ready(shared, site).await.then_some(site));
    join_all(probes).await.into_iter().flatten().collect()
}

/// Returns the metric of a leader that says how many more failures the cluster survives.
pub(super) async fn tolerated_failures(shared: &Shared, site: &Site) -> Option<u32> {
    let page = get(shared, site, "/metrics").await?;
    let mut samples = page.lines().filter_map(|line| line.split_once(' '));
    samples.find(|(name, _)| *name == "quorate_shard_tolerated_failures")?.1.parse().ok()
}

/// Returns the members according to one of them, in the order of their sites. Their IDs are random.
pub(super) async fn list<'a>(shared: &'a Shared, asked: &Site) -> Option<Vec<Listed<'a>>> {
    let request = MemberListRequest { linearizable: true };
    let response: MemberListResponse =
        shared.call(asked, Method::MemberList, &request, PATIENCE).await.ok()?;
    let listed = |site: &'a Site| {
        let prefix = format!("http://{}:", site.name);
        let member = response.members.iter().find(|member| member.peer_urls[0].starts_with(&prefix))?;
        Some(Listed { member: member.clone(), site })
    };
    Some(shared.sites.iter().filter_map(listed).collect())
}
