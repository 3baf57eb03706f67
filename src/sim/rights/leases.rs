//! A client puts a key under a lease, and later renews or revokes that lease. Each of these steps needs the right to
//! write the key, also from the owner of the lease.

use std::time::Duration;

use bytes::Bytes;
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};

use super::callers::Caller;
use super::model::{Directory, SPREAD};
use super::ports::CallError;
use crate::client::Client;
use crate::logic::etcd::keyspace::lease_id;
use crate::logic::etcd::method::Method;
use crate::logic::etcd::proto::{Done, Lease, LeaseGrantRequest, LeaseResponse, PutRequest};
use crate::logic::etcd::status::Status;
use crate::logic::kv::op::{Command, LeaseId, Lifetime, Op};
use crate::net::etcd::EtcdClient;

const TTL: Duration = Duration::from_secs(30);

enum Step {
    Put,
    Renew(LeaseId),
    Revoke(LeaseId),
}

impl Caller {
    fn next_step(&mut self) -> Step {
        let Some(lease) = self.lease else { return Step::Put };
        if self.shared.chance(0.6) {
            return Step::Renew(lease);
        }
        self.lease = None;
        Step::Revoke(lease)
    }

    pub(super) async fn hold_at_native_port(
        &mut self,
        client: &Client,
        directory: Directory,
        name: &str,
    ) -> Result<(), CallError> {
        match self.next_step() {
            Step::Put => {
                let key = self.shared.key(directory, name);
                let lease = client.grant_lease_for(&key, TTL).await?.id;
                let put = Op::Put { key, value: Bytes::new(), lifetime: Lifetime::Lease(lease) };
                client.write(Command::Do(put)).await?;
                self.lease = Some(lease);
            }
            Step::Renew(lease) => {
                client.renew_lease(lease).await?;
            }
            Step::Revoke(lease) => {
                client.write(Command::Revoke { lease }).await?;
            }
        }
        Ok(())
    }

    pub(super) async fn hold_at_http_port(
        &mut self,
        directory: Directory,
        name: &str,
    ) -> Result<(), CallError> {
        let key = percent_encode(&self.shared.key(directory, name), NON_ALPHANUMERIC).to_string();
        let ttl = TTL.as_secs();
        match self.next_step() {
            // With several shards, the entry of a lock in `SPREAD` would not be in that directory.
            Step::Put if directory != SPREAD && self.shared.chance(0.5) => {
                self.lease = Some(self.ask_for_lease(format!("POST /v1/locks/{key}.lock?ttl={ttl}s")).await?);
            }
            Step::Put => {
                let lease = self.ask_for_lease(format!("POST /v1/leases?key={key}&ttl={ttl}s")).await?;
                drop(self.request_http(&format!("PUT /v1/kv/{key}?lease={lease}"), "").await?);
                self.lease = Some(lease);
            }
            Step::Renew(lease) => {
                self.ask_for_lease(format!("PUT /v1/leases/{lease}")).await?;
            }
            Step::Revoke(lease) => {
                self.ask_for_lease(format!("DELETE /v1/leases/{lease}")).await?;
            }
        }
        Ok(())
    }

    async fn ask_for_lease(&self, target: String) -> Result<LeaseId, CallError> {
        let line = self.request_http(&target, "").await?.next_line().await?.ok_or("no body")?;
        let reply: serde_json::Value = serde_json::from_str(&line)?;
        Ok(reply["lease"].as_str().ok_or("no lease")?.parse()?)
    }

    pub(super) async fn hold_at_etcd_port(
        &mut self,
        etcd: &EtcdClient,
        directory: Directory,
        name: &str,
    ) -> Result<(), Status> {
        match self.next_step() {
            Step::Put => {
                let grant = LeaseGrantRequest { ttl: TTL.as_secs() as i64, id: 0 };
                let lease = etcd.call::<LeaseResponse>(Method::LeaseGrant, &grant).await?.id;
                let put =
                    PutRequest { key: format!("{directory}{name}").into(), lease, ..Default::default() };
                etcd.call::<Done>(Method::Put, &put).await?;
                self.lease = Some(self.shared.keys.lease(lease));
            }
            Step::Renew(lease) => {
                let mut answers = etcd.stream(Method::LeaseKeepAlive, &Lease { id: lease_id(lease) }).await?;
                if answers.next::<LeaseResponse>().await?.is_none_or(|renewed| renewed.ttl == 0) {
                    return Err(Status::invalid("the lease has expired".to_owned()));
                }
            }
            Step::Revoke(lease) => {
                etcd.call::<Done>(Method::LeaseRevoke, &Lease { id: lease_id(lease) }).await?;
            }
        }
        Ok(())
    }
}
