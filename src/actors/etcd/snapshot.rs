//! `Snapshot`: a backup of the keys of the port, in the envelope that etcdctl checks.

use bytes::Bytes;
use ring::digest::{Context, SHA256};

use super::Client;
use crate::logic::access::Users;
use crate::logic::clerk::Action;
use crate::logic::etcd::proto::{Empty, SnapshotResponse};
use crate::logic::etcd::status::Status;
use crate::logic::ids::NodeId;
use crate::logic::kv::op::Op;
use crate::messages::backup::{FORMAT_3, Part, ShardSaver};
use crate::messages::client::Answer;
use crate::net::etcd::{Requests, Responses};

/// The size of a response. Clients accept 4 MiB by default.
const BLOB_BYTES: usize = 32 << 10;

/// The memory for the records of a page and their encoded form.
const PAGE_BYTES: usize = 4 << 20;

/// etcdctl finds the hash by the length of the file modulo this.
const BLOCK: usize = 512;

/// Sends the bytes of a snapshot.
struct Sender {
    responses: Responses,
    hasher: Context,
    length: usize,
}

impl Sender {
    async fn send(&mut self, bytes: Vec<u8>) -> Result<(), Status> {
        let mut bytes = Bytes::from(bytes);
        while !bytes.is_empty() {
            let blob = bytes.split_to(bytes.len().min(BLOB_BYTES));
            self.hasher.update(&blob);
            self.length += blob.len();
            self.responses.send(&SnapshotResponse { blob }).await?;
        }
        Ok(())
    }
}

impl Client<'_> {
    pub(super) async fn snapshot(self, mut requests: Requests, responses: Responses) -> Result<(), Status> {
        let Empty {} = requests.only().await?;
        self.login.map_or(Ok(()), |login| login.check(&Op::Range(self.keys.all())))?;
        let _memory = responses.reserve_for_pages(PAGE_BYTES + self.gateway.spec.max_request_bytes).await?;
        let router = &self.gateway.spec.router;
        let (map, revision) = (router.map().ok_or(Status::NO_LEADER)?, self.revision().await?);
        let (me, mut failure, mut started) = (router.me().node, Status::NO_LEADER, None);
        for node in [me].into_iter().chain(map.replicas(self.keys.shard).filter(|node| *node != me)) {
            let mut saver = ShardSaver::new(Some(map.shards), self.keys.all(), revision);
            match self.next_parts(node, &mut saver).await {
                Ok(parts) => started = Some((node, saver, parts)),
                Err(status) => failure = status,
            }
            if started.is_some() {
                break;
            }
        }
        let (node, mut saver, mut parts) = started.ok_or(failure)?;
        // All keys of a port give no right to the hashes of tokens.
        let users = match self.login {
            Some(login) if login.user.access.admin => map.users.clone(),
            _ => Users::new(),
        };
        let begin = Part::Begin { id: fastrand::u64(1..), cluster: map.cluster.clone() };
        let mut sender = Sender { responses, hasher: Context::new(&SHA256), length: 0 };
        sender.send([FORMAT_3, &begin.encode(), &Part::Users(users).encode()].concat()).await?;
        while let Some(page) = parts {
            for encoded in page.into_iter().map(|part| part.encode()) {
                sender.send(encoded).await?;
            }
            parts = self.next_parts(node, &mut saver).await?;
        }
        sender.send(Part::End { keys: saver.keys }.encode()).await?;
        sender.send(vec![0; sender.length.next_multiple_of(BLOCK) - sender.length]).await?;
        sender.send(sender.hasher.clone().finish().as_ref().to_vec()).await
    }

    async fn next_parts(self, node: NodeId, saver: &mut ShardSaver) -> Result<Option<Vec<Part>>, Status> {
        let Some(request) = saver.request() else { return Ok(None) };
        match self.gateway.own().call(Action::Admin { request, node: Some(node) }).await? {
            Answer::Admin(reply) => Ok(Some(saver.parts(*reply)?)),
            _ => Err(Status::UNEXPECTED),
        }
    }
}
