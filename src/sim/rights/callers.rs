//! The clients, which keep using credentials that have lost their rights, and the check of each answer.

use std::rc::Rc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::history::Epoch;
use super::model::{Change, Credential, DIRECTORIES, Request, Secret};
use super::ports::{Call, CallError, GIVEN_UP, Port, WRITE, token_of};
use super::{RULE, Shared, Signal};
use crate::client::Client;
use crate::logic::access::Token;
use crate::logic::ids::NodeId;
use crate::logic::kv::op::LeaseId;
use crate::messages::client::Consistency;
use crate::net::etcd::EtcdClient;
use crate::sim::trace::{Kind, Who};

/// The longest time for which a call waits or a watch lasts, after one of these is chosen.
const PATIENCE_MS: [u64; 3] = [500, 4000, 4000];

/// What a client has, and what it wants to do.
pub(super) type Wish = (Option<Credential>, Request);

/// A request that has begun, with the rights by which it may be judged.
#[derive(Clone, Copy, Debug)]
pub(super) struct OpenRequest {
    credential: Option<Credential>,
    request: Request,
    port: Port,
    node: NodeId,
    began: Epoch,
    /// The oldest epoch that may allow it. Only a stale read at a node that has missed changes can be judged by an
    /// earlier one than `began`, and a request that gets no keys during a restore.
    oldest: Epoch,
}

impl OpenRequest {
    /// Checks a request that was served or has taken effect. `newest` is the epoch of the newest value in its answer.
    pub(super) fn check(&self, shared: &Shared, newest: Option<Epoch>, what: &str) {
        let OpenRequest { credential, request, port, node, began, oldest } = *self;
        let written = newest.unwrap_or(0);
        // A read may see a write that began after it. A watch must end before it shows such a write.
        let since =
            oldest.max(if matches!(request, Request::Watch(..)) { written } else { written.min(began) });
        if !shared.history.borrow().allows_since(since, credential, request) {
            let data = newest.map(|epoch| format!(" with data of epoch {epoch}")).unwrap_or_default();
            let text = format!(
                "{request:?} of {credential:?} at the {port:?} port of {node} began in epoch {began} and {what}{data}, \
                 but no rights since epoch {since} allow it"
            );
            shared.cluster.watch().violation(RULE, text);
        }
    }
}

/// Returns one request for each right, with each credential.
pub(super) fn wishes(shared: &Shared) -> Vec<Wish> {
    let reads = DIRECTORIES.map(|directory| Request::Read(directory, Consistency::Linearizable));
    let requests = [&reads[..], &DIRECTORIES.map(Request::Put), &[Request::AddUser]].concat();
    let known = shared.credentials.borrow();
    let credentials = known.iter().copied().map(Some).chain([None]);
    credentials.flat_map(|credential| requests.iter().map(move |request| (credential, *request))).collect()
}

/// Returns what a change takes away.
pub(super) fn losses(shared: &Shared, change: Change) -> Vec<Wish> {
    let history = shared.history.borrow();
    let before = history.possible().first().expect("some state is possible");
    let Some(after) = before.after(change) else { return Vec::new() };
    let mut wishes = wishes(shared);
    wishes.retain(|&(credential, it)| before.allows(credential, it) && !after.allows(credential, it));
    wishes
}

/// Returns a random request that needs the same right as this one.
fn vary(shared: &Shared, request: Request) -> Request {
    let other = shared.choose(&DIRECTORIES);
    match request {
        Request::Read(directory, _) => shared.choose(&[
            Request::Read(directory, Consistency::Linearizable),
            Request::Read(directory, Consistency::Linearizable),
            Request::Read(directory, Consistency::Lease),
            Request::Read(directory, Consistency::Replica),
            Request::Read(directory, Consistency::Stale),
            Request::Read(directory, Consistency::Stale),
            Request::Watch(directory, Consistency::Linearizable),
            Request::Watch(directory, Consistency::Stale),
            Request::Txn { read: Some(directory), write: None },
        ]),
        Request::Put(directory) => shared.choose(&[
            request,
            request,
            Request::Hold(directory),
            Request::Hold(directory),
            Request::Txn { read: None, write: Some(directory) },
            Request::Txn { read: Some(other), write: Some(directory) },
        ]),
        _ => request,
    }
}

/// A client with one credential, at one port of one node. Its connection stays open between calls, so that it
/// outlives changes.
pub(super) struct Caller {
    pub(super) shared: Rc<Shared>,
    pub(super) number: u32,
    credential: Option<Credential>,
    pub(super) port: Port,
    pub(super) node: NodeId,
    pub(super) token: Token,
    pub(super) native: Option<Client>,
    pub(super) etcd: Option<EtcdClient>,
    /// The lease under which it has put a key.
    pub(super) lease: Option<LeaseId>,
}

impl Caller {
    /// With `reuses_login`, the client presents the token of an earlier login instead of its password, if there is one.
    pub(super) fn new(
        shared: &Rc<Shared>,
        number: u32,
        credential: Option<Credential>,
        (port, node): (Port, NodeId),
        reuses_login: bool,
    ) -> Caller {
        let token = match credential {
            Some(it) if reuses_login && let Some(login) = shared.tokens.borrow().get(&it) => login.clone(),
            _ => credential.map_or_else(Token::default, token_of),
        };
        Caller {
            shared: shared.clone(),
            number,
            credential,
            port,
            node,
            token,
            native: None,
            etcd: None,
            lease: None,
        }
    }

    /// Returns a random client and its request. Most of them have one of the `preferred` wishes, and call `victim`.
    pub(super) fn draw(
        shared: &Rc<Shared>,
        number: u32,
        preferred: &[Wish],
        victim: NodeId,
    ) -> (Caller, Request) {
        let is_preferred = !preferred.is_empty() && shared.chance(0.8);
        let (credential, request) =
            if is_preferred { shared.choose(preferred) } else { shared.choose(&wishes(shared)) };
        let request = vary(shared, request);
        let mut ports = vec![Port::Native, Port::Etcd, Port::Etcd, Port::Http, Port::Http];
        ports.retain(|port| port.serves(shared, request));
        let node = if shared.chance(0.75) { victim } else { shared.choose(&shared.cluster.nodes()) };
        (Caller::new(shared, number, credential, (shared.choose(&ports), node), shared.chance(0.8)), request)
    }

    /// Makes a request before a change, and repeats it afterwards.
    pub(super) async fn call_around(mut self, request: Request, changed: Signal) {
        let shared = self.shared.clone();
        if shared.chance(0.6) {
            let _ = self.call(request, shared.time(&PATIENCE_MS)).await;
        }
        changed.wait().await;
        for pauses_ms in [[1, 30, 300], [30, 300, 1000]] {
            sleep(shared.time(&pauses_ms)).await;
            let _ = self.call(request, shared.time(&PATIENCE_MS)).await;
        }
    }

    /// Makes a request, after a login if the port needs one. A watch lasts as long as `patience`.
    pub(super) async fn call(&mut self, request: Request, patience: Duration) -> Result<(), CallError> {
        if let Some(credential @ Credential { secret: Secret::Password(_), .. }) = self.credential
            && self.needs_login()
        {
            self.send_checked(Request::LogIn, patience).await?;
            if !self.needs_login() {
                self.shared.tokens.borrow_mut().entry(credential).or_insert(self.token.clone());
            }
        }
        self.send_checked(request, patience).await
    }

    async fn send_checked(&mut self, request: Request, patience: Duration) -> Result<(), CallError> {
        let shared = self.shared.clone();
        let watch = shared.cluster.watch();
        let id = watch.counts().calls;
        watch.counts().calls += 1;
        let claim = self.claim(request);
        if matches!(request, Request::Put(_) | Request::Txn { write: Some(_), .. } | Request::AddUser) {
            shared.unconfirmed.borrow_mut().insert(id, claim);
        }
        let began = Instant::now();
        let who = Who::Client(self.number);
        let note = |kind, outcome: &str| {
            let OpenRequest { credential, port, node, .. } = claim;
            let took = began.elapsed().as_millis();
            watch.note(
                who,
                kind,
                format!("{request:?} of {credential:?} at {port:?} {node}, {took} ms: {outcome}"),
            );
        };
        let mut is_served = false;
        let mut served = |newest: Option<Epoch>| {
            is_served = true;
            note(Kind::Call, &newest.map_or("served".to_owned(), |epoch| format!("data of epoch {epoch}")));
            claim.check(&shared, newest, "was served");
        };
        let call = Call { request, name: format!("{WRITE}{id}"), served: &mut served };
        let outcome = timeout(patience, self.send(call)).await;
        let outcome = outcome.unwrap_or_else(|_| Err(GIVEN_UP.into()));
        if let Err(error) = &outcome {
            note(Kind::Failed, &error.to_string());
        }
        if is_served {
            watch.counts().acknowledged += 1;
            shared.unconfirmed.borrow_mut().remove(&id);
        }
        outcome
    }

    fn claim(&self, request: Request) -> OpenRequest {
        let Caller { credential, port, node, .. } = *self;
        let history = self.shared.history.borrow();
        let began = history.now();
        let oldest = match request {
            // A stale read needs a login, and the token gives nothing by itself.
            Request::LogIn | Request::Read(_, Consistency::Stale) | Request::Watch(_, Consistency::Stale) => {
                history.known_at(node)
            }
            Request::Put(_) | Request::Hold(_) | Request::Txn { write: Some(_), .. } => began,
            _ if history.is_restoring => 0,
            _ => began,
        };
        OpenRequest { credential, request, port, node, began, oldest }
    }
}
