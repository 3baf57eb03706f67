//! Keeps a lease alive. It must live for its TTL from the moment at which a successful renewal was sent.

use std::rc::Rc;
use std::time::Duration;

use tokio::task::spawn_local;
use tokio::time::{Instant, sleep_until};

use super::Shared;
use super::caller::{Caller, Stream};
use crate::logic::etcd::method::Method;
use crate::logic::etcd::proto::{Done, Lease, LeaseGrantRequest, LeaseResponse};
use crate::sim::faults::Fault;
use crate::sim::invariants::FASTEST_CLOCK;

pub(super) const RULE: &str = "etcd's leases";

/// Log time is counted in whole milliseconds.
const ROUNDING: Duration = Duration::from_millis(5);

/// A lease that a client has been granted.
pub(super) struct Granted {
    shared: Rc<Shared>,
    pub(super) id: i64,
    ttl: Duration,
    /// When the grant or the last successful renewal was sent.
    renewed: Instant,
}

impl Granted {
    pub(super) async fn new(caller: &mut Caller) -> Option<Granted> {
        let ttl = [2, 4, 8][caller.random.usize(0..3)];
        let renewed = Instant::now();
        let request = LeaseGrantRequest { ttl, id: 0 };
        let LeaseResponse { id, .. } = caller.call(Method::LeaseGrant, &request).await.ok()?;
        caller.shared.leases.borrow_mut().push(id);
        Some(Granted { shared: caller.shared.clone(), id, ttl: Duration::from_secs(ttl as u64), renewed })
    }

    fn valid_until(&self) -> Instant {
        self.renewed + self.ttl.div_f64(FASTEST_CLOCK) - ROUNDING
    }

    fn check_alive(&self) {
        let Granted { shared, id, ttl, renewed } = self;
        if Instant::now() <= self.valid_until()
            && !shared.has_lease(*id)
            && !shared.has_any(&[Fault::ClockLeap])
        {
            let what = format!("lease {id:x} of {ttl:?} has ended {:?} after a renewal", renewed.elapsed());
            shared.violation(RULE, what);
        }
    }

    /// Renews the lease until a node says that it has ended.
    pub(super) async fn keep_alive(&mut self, caller: &mut Caller) {
        let id = self.id;
        let mut stream = None;
        loop {
            // Sometimes the renewal is late.
            let share = if caller.is_stopped() || caller.random.u8(0..8) > 0 { 3 } else { 1 };
            caller.pause(self.ttl.as_millis() as u64 / share).await;
            loop {
                self.check_alive();
                let sent = Instant::now();
                let was_alive = self.shared.has_lease(id);
                match renew(caller, &mut stream, id).await {
                    None => caller.pause(100).await,
                    Some(0) if self.shared.has_lease(id) => {
                        return self
                            .shared
                            .violation(RULE, format!("lease {id:x} lives, but is not renewed"));
                    }
                    Some(0) => return self.check_alive(),
                    Some(_) if !was_alive => {
                        return self.shared.violation(RULE, format!("lease {id:x} is renewed after its end"));
                    }
                    Some(_) => {
                        self.renewed = sent;
                        break;
                    }
                }
            }
        }
    }

    /// Revokes the lease, or lets it expire.
    pub(super) async fn end(self, caller: &mut Caller) {
        self.check_alive();
        if caller.random.u8(0..4) == 0 && !caller.is_stopped() {
            spawn_local(async move {
                sleep_until(self.valid_until() - ROUNDING).await;
                self.check_alive();
            });
        } else if caller.call::<Done>(Method::LeaseRevoke, &Lease { id: self.id }).await.is_ok()
            && self.shared.has_lease(self.id)
        {
            self.shared.violation(RULE, format!("lease {:x} lives after its revocation", self.id));
        }
    }
}

/// Returns the TTL in the response. The stream is kept only if there is one.
async fn renew(caller: &mut Caller, kept: &mut Option<Stream>, id: i64) -> Option<i64> {
    let mut stream = match kept.take() {
        Some(mut stream) => stream.answers.send(&Lease { id }).ok().map(|()| stream)?,
        None => caller.stream(Method::LeaseKeepAlive, &Lease { id }).await?,
    };
    let LeaseResponse { ttl, .. } = stream.next().await?;
    *kept = Some(stream);
    Some(ttl)
}
