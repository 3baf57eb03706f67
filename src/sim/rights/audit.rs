//! Checks what the answers do not show: the effects of calls that have failed, and the service after the last fault.

use std::rc::Rc;
use std::time::Duration;

use futures_util::future::try_join_all;
use tokio::time::{Instant, sleep};

use super::callers::{Caller, Wish, wishes};
use super::model::{DIRECTORIES, Request};
use super::ports::{Port, WRITE};
use super::{RECOVERY, Shared, operator};
use crate::client::{Client, Consistency, Range};
use crate::logic::clerk_error::ClerkError;
use crate::logic::ids::NodeId;
use crate::sim::nemesis::LONGEST_HANG;
use crate::sim::run::{Broken, LIVENESS};

/// How long a node may take after the last fault until it knows all changes. One of its actors may still hang.
const CATCHING_UP: Duration = LONGEST_HANG.saturating_add(Duration::from_secs(3));

/// The timeout of a call, and the pause before the next attempt.
const PATIENCE: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(300);

/// Looks for the keys and users of calls that were not answered, or were refused. Each must have had the right at some
/// time until now.
pub(super) async fn check_effects(shared: &Shared, client: &Client) -> Result<(), ClerkError> {
    if shared.unconfirmed.borrow().is_empty() {
        return Ok(());
    }
    let mut names: Vec<String> = client.roster(false).await?.users.into_keys().collect();
    for directory in DIRECTORIES {
        let records = client.pages(Range::prefix(shared.key(directory, WRITE))).all().await?;
        names.extend(records.iter().map(|record| String::from_utf8_lossy(&record.key).into_owned()));
    }
    let call_of = |name: &String| name.split_once(WRITE)?.1.split('.').next()?.parse::<u64>().ok();
    for call in names.iter().filter_map(call_of) {
        let claim = shared.unconfirmed.borrow_mut().remove(&call);
        if let Some(claim) = claim {
            claim.check(shared, None, "has taken effect");
        }
    }
    Ok(())
}

/// Checks that a random port of every node serves a present credential, and no credential that lacks the right.
pub(super) async fn check_recovery(shared: &Rc<Shared>) -> Result<(), Broken> {
    let healed = Instant::now();
    let mut ports = vec![Port::Native, Port::Etcd];
    ports.extend(shared.has_http.then_some(Port::Http));
    let places: Vec<_> =
        shared.cluster.nodes().into_iter().map(|node| (shared.choose(&ports), node)).collect();
    try_join_all(places.iter().map(|place| check_served(shared, *place, healed + RECOVERY))).await?;
    try_join_all(places.iter().map(|place| check_refused(shared, *place))).await?;
    let client = operator::client(shared).await.with_deadline(RECOVERY);
    let checked = check_effects(shared, &client).await;
    checked.map_err(|error| (LIVENESS, format!("the operator is not served: {error}")))
}

/// Returns a random wish that a port can serve, and that all possible states allow, or all deny.
fn draw_wish(shared: &Shared, port: Port, is_allowed: bool) -> Option<Wish> {
    let history = shared.history.borrow();
    let mut wishes = wishes(shared);
    wishes.retain(|&(credential, request)| {
        port.serves(shared, request)
            && history.possible().iter().all(|rights| rights.allows(credential, request) == is_allowed)
    });
    (!wishes.is_empty()).then(|| shared.choose(&wishes))
}

async fn check_served(shared: &Rc<Shared>, place: (Port, NodeId), deadline: Instant) -> Result<(), Broken> {
    let Some((credential, request)) = draw_wish(shared, place.0, true) else { return Ok(()) };
    // A password that was set twice, once with an unknown outcome, has ended its first tokens.
    let reuses_login = shared.history.borrow().unknown() == 0 && !shared.has_reset_password.get();
    loop {
        let outcome = Caller::new(shared, 0, credential, place, reuses_login).call(request, PATIENCE).await;
        match outcome {
            Ok(()) => return Ok(()),
            Err(error) if Instant::now() >= deadline => {
                let what = format!("{request:?} of {credential:?} at {place:?} still fails: {error}");
                return Err((LIVENESS, what));
            }
            Err(_) => sleep(PAUSE).await,
        }
    }
}

/// The caller reports any other request that is served. A stale read may be, but only until its node has caught up.
async fn check_refused(shared: &Rc<Shared>, place: (Port, NodeId)) -> Result<(), Broken> {
    let Some((credential, mut request)) = draw_wish(shared, place.0, false) else { return Ok(()) };
    if let Request::Read(directory, _) = request
        && place.0 != Port::Http
    {
        request = Request::Read(directory, Consistency::Stale);
    }
    let call = async || Caller::new(shared, 0, credential, place, true).call(request, PATIENCE).await;
    if call().await.is_err() {
        return Ok(());
    }
    sleep(CATCHING_UP).await;
    if call().await.is_err() {
        return Ok(());
    }
    let what = format!("{request:?} of {credential:?} at {place:?} is still served after the last fault");
    Err((LIVENESS, what))
}
