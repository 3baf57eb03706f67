//! etcd's `Lease` service. Renewals are in `keep_alive`.

mod keep_alive;

use bytes::Bytes;
use tokio::time::Instant;

use super::CallContext;
use crate::logic::etcd::keyspace::lease_id;
use crate::logic::etcd::proto::{
    Done, Lease, LeaseGrantRequest, LeaseLeasesResponse, LeaseResponse, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse, MAX_TTL, MIN_TTL,
};
use crate::logic::etcd::status::Status;
use crate::logic::kv::op::{Command, LeaseId, Op, OpResult, Range, Reply};

fn seconds(ms: u64) -> i64 {
    (ms / 1000) as i64
}

impl CallContext<'_> {
    pub(super) async fn grant(self, request: LeaseGrantRequest) -> Result<LeaseResponse, Status> {
        if request.ttl > MAX_TTL {
            return Err(Status::TTL_TOO_LARGE);
        }
        let ttl_ms = request.ttl.max(MIN_TTL) as u64 * 1000;
        let Reply { revision, result } = loop {
            let lease = match request.id {
                0 => LeaseId::from_random(self.keys.shard, self.gateway.random.lock().u64(..)),
                id => self.keys.lease(id),
            };
            match self.write(Command::GrantWithId { lease, ttl_ms }).await {
                Err(status) if request.id == 0 && status == Status::LEASE_EXISTS => {}
                outcome => break outcome?,
            }
        };
        let OpResult::Lease { lease, ttl_ms, .. } = result else { return Err(Status::UNEXPECTED) };
        Ok(LeaseResponse { header: self.header(revision), id: lease_id(lease), ttl: seconds(ttl_ms) })
    }

    pub(super) async fn revoke(self, Lease { id }: Lease) -> Result<Done, Status> {
        let reply = self.write(Command::Revoke { lease: self.keys.lease(id) }).await?;
        Ok(Done { header: self.header(reply.revision) })
    }

    pub(super) async fn time_to_live(
        self,
        request: LeaseTimeToLiveRequest,
    ) -> Result<LeaseTimeToLiveResponse, Status> {
        let lease = self.keys.lease(request.id);
        let Reply { revision, result } = self.read(Op::Lease { lease, keys: None }).await?;
        let OpResult::LeaseStatus { status, .. } = result else { return Err(Status::UNEXPECTED) };
        let (ttl, granted_ttl) =
            status.map_or((-1, 0), |found| (seconds(found.left_ms), seconds(found.ttl_ms)));
        let keys = if request.keys { self.keys_of(lease).await? } else { Vec::new() };
        Ok(LeaseTimeToLiveResponse { header: self.header(revision), id: request.id, ttl, granted_ttl, keys })
    }

    /// Lists the keys of a lease. A user needs permission to read each of these keys, but not the whole key space.
    async fn keys_of(self, lease: LeaseId) -> Result<Vec<Bytes>, Status> {
        let mut keys = Vec::new();
        let mut rest = Some(self.keys.all());
        while let Some(range) = rest {
            let reply =
                self.gateway.own().read(Op::Lease { lease, keys: Some(Box::new(range.clone())) }).await?;
            let OpResult::LeaseStatus { records, next, .. } = reply.result else {
                return Err(Status::UNEXPECTED);
            };
            for record in records {
                keys.extend(self.keys.strip(&record.key));
                self.check(&Op::Get { key: record.key })?;
            }
            rest = (!next.is_empty()).then_some(Range { start: next, ..range });
        }
        Ok(keys)
    }

    pub(super) async fn leases(self) -> Result<LeaseLeasesResponse, Status> {
        // etcd lists the leases for any user that may read all keys attached to them.
        let is_plain = self.is_plain_etcd_user();
        let reader = if is_plain { self.gateway.own() } else { self };
        let mut all = Vec::new();
        let mut after = None;
        let began = Instant::now();
        loop {
            let Reply { revision, result } = reader.read_newest(Op::Leases { after }).await?;
            let OpResult::Leases { leases, more } = result else { return Err(Status::UNEXPECTED) };
            // The remaining times in a page are relative to when it was read. Add this offset to make pages comparable.
            let read_ms = began.elapsed().as_millis() as u64;
            self.verify()?;
            if is_plain && self.check(&Op::Range(self.keys.all())).is_err() {
                for status in &leases {
                    self.keys_of(status.lease).await?;
                }
            }
            all.extend(
                leases.iter().map(|status| (status.left_ms.saturating_add(read_ms), lease_id(status.lease))),
            );
            if !more {
                // As in etcd, the lease that expires first comes first.
                all.sort_unstable();
                let leases = all.into_iter().map(|(_, id)| Lease { id }).collect();
                return Ok(LeaseLeasesResponse { header: self.header(revision), leases });
            }
            after = leases.last().map(|status| status.lease);
        }
    }
}
