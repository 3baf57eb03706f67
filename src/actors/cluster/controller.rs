//! The shard controller: changes the cluster map, which assigns shards to replica groups.
//!
//! Every node has a controller, but only the controller on the leader of the system shard serves requests. It reads the
//! newest map from the store, computes the next map ([`ClusterMap::change`]), and writes it with a compare-and-swap.
//! The controller has no state of its own: if two controllers write at once, one succeeds and the other retries, and a
//! crash leaves either the old map or the new one. The leaders of the shards then carry out the change. Start reading
//! at `Task::commit`.
//!
//! The controller removes a node only when all shards report that the node has left them. It acknowledges a change of
//! rights only once the change is in force (`spreading`). It also raises the feature level (`raising`), and expires
//! rotated tokens at the end of their overlap period.

mod raising;
mod spreading;

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use actix::prelude::*;
use actix_supervision::Port;
use bytes::Bytes;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, timeout_at};

use crate::actors::common::caller::{AdminResult, Caller, Incoming, Kind};
use crate::actors::common::clock::WallClock;
use crate::actors::common::store::{LocalStore, StoreError};
use crate::actors::common::ticks::every;
use crate::logic::access::{Access, AccountChange, Need, Principal, Rights, Roster, Token, User, Users};
use crate::logic::cluster::{
    CATALOG_KEY, Catalog, CatalogChange, CatalogError, ClusterChange, ClusterMap, Configuration, Description,
    HealError, MAP_KEY, MemberChange, REPLACED_KEY, Replaced,
};
use crate::logic::ids::{GroupId, NodeId, ShardId};
use crate::logic::kv::op::{Op, Version};
use crate::logic::messagepack;
use crate::messages::admin::{AdminReply, AdminRequest};
use crate::messages::client::{Answer, Request, RequestBody, ServerError};
use crate::messages::shard::ObservePeer;
use crate::net::server::admission::{need_of_change, require};
use crate::net::server::router::Router;
use crate::net::tls::random_secret;

/// The name of the first administrator.
pub(crate) const FIRST_USER: &str = "admin";
/// The number of earlier maps to keep.
const KEPT_MAPS: u64 = 1000;
/// The maximum number of attempts at a change that conflicts with concurrent changes of the map.
const MAX_ATTEMPTS: usize = 16;
/// How often to check whether all nodes support a higher feature level, whether this node has a new address, and
/// whether replaced nodes have left.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long to wait for the Raft peer's status. After a timeout, this node is assumed not to be the leader.
const TIMEOUT: Duration = Duration::from_millis(500);
/// How long to wait for the status of other nodes.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);

/// The file with the token of the first administrator. Its methods may block: they run only while a cluster is new.
pub trait FirstToken: Send + Sync {
    /// Returns the token, creating the file if it does not exist.
    ///
    /// # Errors
    /// If the file cannot be read or written.
    fn create(&self) -> io::Result<Token>;

    /// Deletes the file, unless the token belongs to one of these users.
    fn discard_unless_used(&self, users: &Users);

    /// Returns the path of the file.
    fn place(&self) -> String;
}

/// The dependencies of a controller.
#[derive(Clone)]
pub struct ControllerSpec {
    /// The Raft peer of the system shard.
    pub peer: Port<ObservePeer>,
    /// The store of the system shard, which works while this node leads that shard.
    pub store: LocalStore,
    /// Holds the newest known map, and sends it to other nodes.
    pub router: Arc<Router>,
    /// The file for the first administrator's token; `None` if clients need no permissions.
    pub first_token: Option<Arc<dyn FirstToken>>,
}

/// The shard controller of a node; see the module documentation.
pub struct Controller {
    /// The template that is cloned for each request and each periodic job.
    task: Task,
    /// What the catalog should say about this node.
    description: Option<Description>,
    /// The replica groups of this node for which a zone warning has already been logged.
    warned: BTreeSet<GroupId>,
}

/// A change that a client or the controller itself asks for.
#[derive(Debug)]
enum Change {
    Map(ClusterChange),
    Catalog(u64, CatalogChange),
}

impl Change {
    fn need(&self, rights: &Rights) -> Need<'static> {
        match self {
            Change::Map(_) => Need::Administer,
            Change::Catalog(request, change) => need_of_change(*request, change, rights),
        }
    }

    fn concerns_rights(&self) -> bool {
        matches!(
            self,
            Change::Map(ClusterChange::AddUser { .. } | ClusterChange::RemoveUser { .. })
                | Change::Catalog(_, CatalogChange::Account(_))
        )
    }

    /// Whether the client expects all nodes to know the change when it is acknowledged.
    fn concerns_all_nodes(&self) -> bool {
        matches!(
            self,
            Change::Catalog(
                _,
                CatalogChange::Member(MemberChange::Update { .. })
                    | CatalogChange::ClearAlarms
                    | CatalogChange::AvoidLeader { .. }
                    | CatalogChange::NoteBackup { .. }
                    | CatalogChange::NoteSource(_)
            )
        )
    }

    fn takes_rights_away(&self, catalog: &Catalog) -> bool {
        match self {
            Change::Map(change) => matches!(change, ClusterChange::RemoveUser { .. }),
            Change::Catalog(_, CatalogChange::Account(change)) => change.takes_rights_away(&catalog.accounts),
            Change::Catalog(..) => false,
        }
    }
}

/// Returns the configuration after a drain in which the only spares are nodes that were drained earlier, as when an
/// operator rotates nodes through a single spare. The operator may instead be about to switch those nodes off, so this
/// returns `None` unless each changed group has a majority without them.
fn drain_to_drained(
    newest: &Configuration,
    change: &ClusterChange,
    down: &BTreeSet<NodeId>,
) -> Option<Configuration> {
    let ClusterChange::Drain { node, .. } = change else { return None };
    let mut open = newest.clone();
    let drained = std::mem::take(&mut open.catalog.drained);
    let mut next = open.change_map(change, down).ok()?;
    let doubtful = down | &drained;
    let has_majority = |group| {
        let nodes = &next.map.groups[&group].nodes;
        2 * nodes.intersection(&doubtful).count() < nodes.len()
    };
    if !newest.map.groups_of(*node).all(has_majority) {
        return None;
    }
    next.catalog.drained.extend(drained.into_iter().filter(|other| next.map.is_unassigned(*other)));
    Some(next)
}

impl Controller {
    /// Creates a controller.
    pub fn new(spec: ControllerSpec) -> Self {
        let ControllerSpec { peer, store, router, first_token } = spec;
        let none_replaced_at = Arc::default();
        let secret = random_secret();
        let wall_clock = Arc::new(|| UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64);
        let task = Task {
            peer,
            store,
            router,
            first_token,
            none_replaced_at,
            secret,
            wall_clock,
            by: Principal::Node,
        };
        Controller { task, description: None, warned: BTreeSet::new() }
    }

    /// Sets the description of this node, which the controller keeps up to date in the catalog. Also injects the random
    /// secret and the clock, so that simulations are reproducible.
    pub(crate) fn of_node(self, description: Description, secret: [u8; 32], wall_clock: WallClock) -> Self {
        Controller { task: Task { secret, wall_clock, ..self.task }, description: Some(description), ..self }
    }

    /// Warns if too many nodes of one of this node's groups are in its zone. A joining node can only warn in its log.
    fn warn_of_zone(&mut self, map: &ClusterMap) {
        let me = self.task.router.me().node;
        let zones = &self.task.router.catalog().zones;
        let Some(zone) = zones.of(me) else { return };
        let mut risks = zones.risks(map, &self.task.down(map));
        risks.retain(|risk| risk.zone == zone && map.groups[&risk.group].nodes.contains(&me));
        // The node that this one has replaced may have been the last of its zone.
        risks.retain(|risk| risk.is_avoidable || map.groups[&risk.group].since > 0);
        for risk in risks.iter().filter(|risk| !self.warned.contains(&risk.group)) {
            tracing::warn!("{}", risk.text);
        }
        self.warned = risks.iter().map(|risk| risk.group).collect();
    }
}

/// The context in which the controller serves one request, or runs one periodic job.
#[derive(Clone)]
struct Task {
    peer: Port<ObservePeer>,
    store: LocalStore,
    router: Arc<Router>,
    first_token: Option<Arc<dyn FirstToken>>,
    /// The number of the last map for which no replaced node was left to remove. Avoids needless reads of an idle
    /// shard.
    none_replaced_at: Arc<AtomicU64>,
    /// Random bytes that become the secret for the cluster's tokens, if the cluster has no secret yet.
    secret: [u8; 32],
    /// The clock for the overlap periods of rotated tokens, which must also elapse while the cluster is down.
    wall_clock: WallClock,
    /// The principal that made the request.
    by: Principal,
}

impl Task {
    async fn serve(&self, request: AdminRequest) -> AdminResult {
        match request {
            AdminRequest::Cluster => self.known().map(answer),
            AdminRequest::ClusterAt { number } => {
                self.check_leads().await?;
                let map = self.at(number).await?;
                require(&self.router.rights(), &self.by, Need::Status)?;
                Ok(answer(map))
            }
            AdminRequest::ChangeCluster(ClusterChange::Raise { .. }) => Err(ServerError::Invalid(
                "the shard controller raises the feature level by itself".to_owned(),
            )),
            AdminRequest::ChangeCluster(_) | AdminRequest::ChangeCatalog { .. }
                if !self.router.has_risen() =>
            {
                self.check_leads().await?;
                Err(ServerError::not_risen())
            }
            AdminRequest::ChangeCluster(change) => {
                self.check_leads().await?;
                if matches!(change, ClusterChange::AddUser { .. }) {
                    self.ensure_first_user().await?;
                }
                self.change(change).await.map(answer)
            }
            AdminRequest::ChangeCatalog { request, mut change } => {
                self.check_leads().await?;
                if let CatalogChange::Account(change) = &mut change {
                    change.set_time((self.wall_clock)());
                    self.ensure_first_user().await?;
                }
                let committed = self.commit(Change::Catalog(request, change)).await?;
                Ok(committed.map_or_else(AdminReply::Refused, answer))
            }
            AdminRequest::Roster { hashes, stale } => {
                let (users, catalog) = if stale {
                    (self.known()?.users, Catalog::clone(&self.router.catalog()))
                } else {
                    self.check_leads().await?;
                    (self.newest().await?.0.users, self.catalog().await?)
                };
                let roster = Roster { users, accounts: catalog.accounts.for_client(hashes) };
                let reply = AdminReply::Roster(Box::new(roster));
                if catalog.is_awaited { Err(ServerError::NotLeader { leader: None }) } else { Ok(reply) }
            }
            AdminRequest::AwaitMap { number } => {
                self.wait_for_map(number).await?;
                Ok(AdminReply::Done)
            }
            _ => Err(ServerError::Invalid("not for the shard controller".to_owned())),
        }
    }

    /// Returns the newest map that this node knows.
    fn known(&self) -> Result<ClusterMap, ServerError> {
        let no_cluster = "the cluster does not exist yet: all configured nodes must be running to create it, with the \
                          same configuration, version and QUORATE_HOLD_LEVEL";
        let map = self.router.map().ok_or_else(|| ServerError::Invalid(no_cluster.to_owned()))?;
        Ok(ClusterMap::clone(&map))
    }

    async fn check_leads(&self) -> Result<(), ServerError> {
        let peer = self.peer.ask(ObservePeer, TIMEOUT).await;
        match peer {
            Ok(peer) if peer.status.is_leader() => Ok(()),
            Ok(peer) => Err(ServerError::NotLeader { leader: peer.status.leader }),
            // This node has no replica of the shard, or the replica is restarting.
            Err(_) => {
                let map = self.router.map();
                let me = self.router.me().node;
                let leader = map.and_then(|map| map.replicas(map.system_shard()).find(|node| *node != me));
                Err(ServerError::NotLeader { leader })
            }
        }
    }

    /// Expires the rotated tokens whose overlap period has ended.
    async fn expire_tokens(self) {
        let now_ms = (self.wall_clock)();
        if !self.router.catalog().accounts.has_expired_tokens(now_ms) || self.check_leads().await.is_err() {
            return;
        }
        let change = CatalogChange::Account(AccountChange::ExpireTokens { now_ms });
        match self.commit(Change::Catalog(0, change)).await {
            Ok(Ok(_)) => {}
            Ok(Err(error)) => tracing::warn!(%error, "an earlier token may still be in use"),
            Err(error) => tracing::warn!(%error, "cannot end an earlier token; will retry"),
        }
    }

    /// Updates the cluster map if this node's address has changed. Only the node itself does this, so that another node
    /// with outdated information cannot undo the change.
    async fn update_address(self) {
        let Some(map) = self.router.map() else { return };
        let me = self.router.me();
        let address = self.router.address(me.node);
        if map.members().all(|(node, member)| node != me.node || member.address == address) {
            return;
        }
        let change = ClusterChange::Admit { store: me.store, address, replace: None };
        self.propose(AdminRequest::ChangeCluster(change), map.system_shard()).await;
    }

    /// Updates the catalog if this node's name, zone or URLs have changed.
    async fn describe(self, description: Description) {
        let map = self.router.map();
        let node = self.router.me().node;
        let Some(map) = map.filter(|map| map.is_member(node)) else { return };
        let catalog = self.router.catalog();
        if !catalog.is_awaited && !catalog.has_description(&map, node, &description) {
            let change = CatalogChange::Member(MemberChange::Describe { node, description });
            self.propose(AdminRequest::ChangeCatalog { request: 0, change }, map.system_shard()).await;
        }
    }

    /// Sends the leader a change that concerns this node. Does not wait for the response of a remote leader.
    async fn propose(self, request: AdminRequest, shard: ShardId) {
        if self.check_leads().await.is_ok() {
            if let Err(error) = self.serve(request).await {
                tracing::warn!(%error, "cannot update this node in the cluster map; will retry");
            }
            return;
        }
        let request = Request { id: 0, shard, body: RequestBody::Admin(request) };
        for link in self.router.connected().into_iter().filter_map(|node| self.router.outbound(node)) {
            // Only the leader accepts the request. The periodic check resends it until the map has changed.
            let _ = link.try_send(request.clone());
        }
    }

    /// Removes the replaced nodes that have left all shards.
    async fn remove_replaced(self) {
        let checked = self.none_replaced_at.load(Ordering::Relaxed);
        let Some(map) = self.router.map().filter(|map| map.number != checked) else { return };
        if !map.members().any(|(node, _)| map.is_unassigned(node)) || self.check_leads().await.is_err() {
            return;
        }
        let Ok(mut replaced) = self.replaced().await else { return };
        replaced.retain(|node| map.is_unassigned(*node));
        if replaced.is_empty() {
            self.none_replaced_at.store(map.number, Ordering::Relaxed);
        }
        for node in replaced {
            if let Err(error) = self.change(ClusterChange::Remove { node }).await {
                tracing::debug!(%node, %error, "cannot remove a replaced node yet; will retry");
            }
        }
    }

    /// Creates the first administrator and logs the path of the token. Only the leader does this.
    async fn add_first_user(self, first: Arc<dyn FirstToken>) {
        if self.check_leads().await.is_err() {
            return;
        }
        let token = match first.create() {
            Ok(token) => token,
            Err(error) => {
                tracing::warn!(%error, "cannot write {}; will retry", first.place());
                return;
            }
        };
        let access = Access { admin: true, ..Access::default() };
        let user = User { token: token.digest(), access };
        match self.change(ClusterChange::AddUser { name: FIRST_USER.to_owned(), user }).await {
            Ok(_) => {
                tracing::info!("created the administrator {FIRST_USER}; its token is in {}", first.place())
            }
            // Another leader may have created the user already.
            Err(error) => tracing::debug!(%error, "cannot add the first user; will retry"),
        }
    }

    /// Creates the first administrator if the cluster has no users. This must precede adding any other user, because
    /// the administrator is created only while there are no users.
    async fn ensure_first_user(&self) -> Result<(), ServerError> {
        let Some(first) = self.first_token.clone() else { return Ok(()) };
        if self.newest().await?.0.users.is_empty() {
            Task { by: Principal::Node, ..self.clone() }.add_first_user(first).await;
            if self.newest().await?.0.users.is_empty() {
                let limit = format!("users before {FIRST_USER} is created; see the log of the leader");
                return Err(ServerError::Busy { limit });
            }
        }
        Ok(())
    }

    /// Reads the newest map and the version of its key from the store. Even on the leader, the router may not have that
    /// map yet.
    async fn newest(&self) -> Result<(ClusterMap, Version), ServerError> {
        let known = self.known()?;
        let stored = self.store.get(MAP_KEY.into()).await;
        let stored = stored.map_err(|_| ServerError::Unknown)?;
        let version = stored.as_ref().map_or(0, |record| record.version);
        // Only a node could have written a valid map, so ignore one that cannot be decoded.
        let stored = stored.and_then(|record| messagepack::from_slice::<ClusterMap>(&record.value).ok());
        Ok((stored.filter(|map| map.number > known.number).unwrap_or(known), version))
    }

    /// Returns the newest catalog. It changes only together with the map.
    async fn catalog(&self) -> Result<Catalog, ServerError> {
        let known = self.router.catalog();
        match self.stored::<Catalog>(CATALOG_KEY.into()).await?.filter(|stored| stored.supersedes(&known)) {
            Some(stored) => Ok(stored),
            None if known.is_awaited => Err(ServerError::Unknown),
            None => Ok(Catalog::clone(&known)),
        }
    }

    /// Returns the nodes that were replaced and are not removed yet. They change only together with the map.
    async fn replaced(&self) -> Result<Replaced, ServerError> {
        Ok(self.stored(REPLACED_KEY.into()).await?.unwrap_or_default())
    }

    /// Returns the value of a key of the system shard; `None` if it is absent or cannot be decoded.
    async fn stored<T: DeserializeOwned>(&self, key: Bytes) -> Result<Option<T>, ServerError> {
        let record = self.store.get(key).await.map_err(|_| ServerError::Unknown)?;
        Ok(record.and_then(|record| messagepack::from_slice(&record.value).ok()))
    }

    /// Asks the nodes for their status, and returns a shard that may still need `node`.
    async fn shard_that_needs(&self, map: &ClusterMap, node: NodeId) -> Option<ShardId> {
        let mut responses = self.router.ask_connected(AdminRequest::Status);
        let mut reports = Vec::new();
        let deadline = Instant::now() + STATUS_TIMEOUT;
        loop {
            let shard = map.shard_that_needs(node, &reports)?;
            let Ok(Some(response)) = timeout_at(deadline, responses.recv()).await else { return Some(shard) };
            if let Ok(Answer::Admin(reply)) = response.result
                && let AdminReply::Status(status) = *reply
            {
                reports.extend(status.committed_members());
            }
        }
    }

    /// Whether each shard that is or was placed on `node` has a leader on another node. If not, the files of `node` may
    /// be the best remaining copy.
    async fn works_without(&self, map: &ClusterMap, node: NodeId) -> bool {
        let is_affected = |shard: &ShardId| {
            map.is_unassigned(node)
                || map.replicas(*shard).chain(map.replicas_before(*shard)).any(|at| at == node)
        };
        let mut leaderless: BTreeSet<ShardId> = map.all_shards().filter(is_affected).collect();
        // The system shard has a leader: it is processing this change.
        leaderless.remove(&map.system_shard());
        let mut responses = self.router.ask_connected(AdminRequest::Status);
        let deadline = Instant::now() + STATUS_TIMEOUT;
        while !leaderless.is_empty() {
            let Ok(Some(response)) = timeout_at(deadline, responses.recv()).await else { return false };
            if let Ok(Answer::Admin(reply)) = response.result
                && let AdminReply::Status(status) = *reply
            {
                for shard in status.shards.iter().filter(|shard| shard.is_leader()) {
                    leaderless.remove(&shard.shard);
                }
            }
        }
        true
    }

    /// Returns the nodes to which this one is not connected.
    fn down(&self, map: &ClusterMap) -> BTreeSet<NodeId> {
        let me = self.router.me().node;
        let connected = self.router.connected();
        map.members().map(|(node, _)| node).filter(|node| *node != me && !connected.contains(node)).collect()
    }

    async fn at(&self, number: u64) -> Result<ClusterMap, ServerError> {
        let (newest, _) = self.newest().await?;
        if number >= newest.number {
            return Ok(newest);
        }
        self.stored(key_of(number)).await?.ok_or_else(|| {
            let text = format!("cluster map {number} was deleted; the newest is {}", newest.number);
            ServerError::Invalid(text)
        })
    }

    /// Makes a change and returns the new map.
    async fn change(&self, change: ClusterChange) -> Result<ClusterMap, ServerError> {
        self.commit(Change::Map(change)).await?.map_err(|error| match error {
            // After `Unknown`, clients of earlier releases retry the change, and report that it may have taken effect.
            CatalogError::Unconfirmed(_) => ServerError::Unknown,
            error => ServerError::Invalid(error.to_string()),
        })
    }

    /// Makes a change. Returns the new map, or why the change is not possible.
    async fn commit(&self, change: Change) -> Result<Result<ClusterMap, CatalogError>, ServerError> {
        for _ in 0..MAX_ATTEMPTS {
            // If leadership is lost in between, the client repeats the change.
            let (map, version) = self.newest().await?;
            let newest =
                Configuration { map, catalog: self.catalog().await?, replaced: self.replaced().await? };
            if newest.catalog.number > newest.map.number {
                // Another change was committed between the reads of the map and of the catalog.
                continue;
            }
            // The applier has already passed this configuration to the router, and the write below succeeds only if no
            // other change intervenes. So the request is authorized against the rights in force at its position in the
            // log.
            let rights = self.router.rights();
            require(&rights, &self.by, change.need(&rights))?;
            let down = self.down(&newest.map);
            let next = match &change {
                Change::Map(change) => newest
                    .change_map(change, &down)
                    .or_else(|refusal| drain_to_drained(&newest, change, &down).ok_or(refusal)),
                Change::Catalog(request, start @ CatalogChange::Member(MemberChange::Start { .. })) => {
                    let known = newest.with_stores(|node| self.router.store_of(node));
                    known.change_catalog(*request, start, &down)
                }
                Change::Catalog(request, change) => newest.change_catalog(*request, change, &down),
            };
            let next = match next {
                Ok(next) => newest.with_id(newest.with_secret(next, self.secret)),
                Err(error) => return Ok(Err(error)),
            };
            if next.map.number > newest.map.number {
                if let Change::Map(ClusterChange::Remove { node }) = change
                    && !mutant!(RemovesVoters)
                    && let Some(shard) = self.shard_that_needs(&newest.map, node).await
                {
                    // Clients of all versions retry after this error, so they wait for replicas that are moving.
                    let limit = format!("moving replicas: {node} has not left {shard} yet");
                    return Err(ServerError::Busy { limit });
                }
                if let Change::Catalog(_, CatalogChange::Heal { node, .. }) = change {
                    // A node that is connected again has its data, and the request is from an earlier process.
                    if !self.works_without(&newest.map, node).await || !self.down(&next.map).contains(&node) {
                        return Ok(Err(HealError::NoMajority.into()));
                    }
                }
                let version =
                    if mutant!(OverwritesConfigurations) { self.newest().await?.1 } else { version };
                match self.store.change((MAP_KEY.into(), version), record(&newest, &next)).await {
                    Ok(()) => {
                        let number = next.map.number;
                        tracing::info!(number, by = %self.by, ?change, "cluster map changed");
                    }
                    Err(StoreError::Outdated) => continue,
                    Err(StoreError::Refused(error)) => return Err(ServerError::Refused(error)),
                    Err(StoreError::Unavailable(_)) => return Err(ServerError::Unknown),
                }
            }
            let changes_users = next.map.users != newest.map.users;
            self.router.adopt_catalog(next.catalog);
            self.router.adopt(next.map.clone());
            // Tell the nodes even if the users are unchanged: the first attempt of a retried request may not have got
            // this far, and a member whose peer URL has changed needs the catalog to reach the others after its
            // restart.
            if changes_users || change.concerns_rights() || change.concerns_all_nodes() {
                self.tell_nodes(&next.map).await;
            }
            if change.takes_rights_away(&newest.catalog)
                && let Some(error) = self.tell_shards(&next.map).await?
            {
                return Ok(Err(error));
            }
            return Ok(Ok(next.map));
        }
        Err(ServerError::busy("concurrent cluster changes"))
    }
}

/// Returns the operations that write the next configuration and keep the current map.
fn record(before: &Configuration, next: &Configuration) -> Vec<Op> {
    let encode = |map: &ClusterMap| rmp_serde::to_vec_named(map).expect("a map is plain data");
    let number = before.map.number;
    // Leave out users without tokens: many old maps are kept, and there may be thousands of users with passwords.
    let kept = ClusterMap {
        users: before.catalog.accounts.users_with_tokens(&before.map.users),
        ..before.map.clone()
    };
    let mut ops = vec![Op::put(MAP_KEY, encode(&next.map)), Op::put(key_of(number), encode(&kept))];
    ops.extend(number.checked_sub(KEPT_MAPS).map(|old| Op::Delete { key: key_of(old) }));
    if next.replaced != before.replaced {
        ops.push(if next.replaced.is_empty() {
            Op::Delete { key: REPLACED_KEY.into() }
        } else {
            Op::put(REPLACED_KEY, rmp_serde::to_vec(&next.replaced).expect("node IDs are plain data"))
        });
    }
    if next.catalog != before.catalog {
        ops.push(Op::put(
            CATALOG_KEY,
            rmp_serde::to_vec_named(&next.catalog).expect("a catalog is plain data"),
        ));
    }
    ops
}

fn key_of(number: u64) -> Bytes {
    format!("{MAP_KEY}/{number}").into()
}

/// Removes all users except `reader` from a map, unless `reader` is a native user (added with a token). etcd shows
/// other users only to `root`.
fn hide_users(router: &Router, reader: &str, map: &mut ClusterMap) {
    if router.users().borrow().get(reader).is_none_or(|user| user.access.etcd_rules) {
        map.users.retain(|name, _| name == reader);
    }
    // An operator may have chosen a token that can be guessed from its digest.
    map.users.iter_mut().filter(|(name, _)| *name != reader).for_each(|(_, user)| user.token.clear());
}

fn answer(map: ClusterMap) -> AdminReply {
    AdminReply::Cluster(Box::new(map))
}

impl Actor for Controller {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        every(ctx, CHECK_INTERVAL, |controller, ctx| {
            let task = controller.task.clone();
            ctx.spawn(task.clone().raise_level().into_actor(controller));
            if !task.router.has_risen() {
                return;
            }
            ctx.spawn(task.clone().expire_tokens().into_actor(controller));
            ctx.spawn(task.clone().update_address().into_actor(controller));
            if let Some(description) = controller.description.clone() {
                ctx.spawn(task.clone().describe(description).into_actor(controller));
            }
            ctx.spawn(task.clone().remove_replaced().into_actor(controller));
            let Some(map) = controller.task.router.map() else { return };
            controller.warn_of_zone(&map);
            if !map.users.is_empty() {
                if let Some(first) = controller.task.first_token.take() {
                    first.discard_unless_used(&map.users);
                }
            } else if let Some(first) = controller.task.first_token.clone() {
                ctx.spawn(task.add_first_user(first).into_actor(controller));
            }
        });
    }
}

impl Handler<Incoming> for Controller {
    type Result = ();

    fn handle(&mut self, mut incoming: Incoming, ctx: &mut Self::Context) {
        while let Some(ask) = incoming.take() {
            let RequestBody::Admin(request) = ask.request.body else {
                ask.refuse(ServerError::Invalid("not for the shard controller".to_owned()));
                continue;
            };
            // If the `Caller` of a change is dropped, the client must learn that the change may have taken effect.
            let is_change =
                matches!(request, AdminRequest::ChangeCluster(_) | AdminRequest::ChangeCatalog { .. });
            let kind = if is_change { Kind::Stateless } else { Kind::Read };
            let caller = Caller::new(ask.reply, ask.request.id, kind);
            // A joining node stores the map that it receives, so that map must keep all users.
            let is_join =
                matches!(request, AdminRequest::ChangeCatalog { change: CatalogChange::Member(_), .. });
            let task = Task { by: caller.principal(), ..self.task.clone() };
            let work = async move {
                let mut result = task.serve(request).await;
                if !is_join && let (Some(reader), Ok(AdminReply::Cluster(map))) = (caller.user(), &mut result)
                {
                    hide_users(&task.router, reader, map);
                }
                caller.answer_admin(result);
            };
            ctx.spawn(work.into_actor(self));
        }
    }
}
