//! The clerks of the gateway: one with the rights of the node for its own requests, and one for each principal that has
//! made a call. Each of them that has renewed a lease has a second one for that.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actix_supervision::{ActorSlot, Child, Port, Tree, TreeRef};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::actors::clerk::{ClerkActor, ClerkSettings, Invoke};
use crate::actors::etcd::{Clerks, Purpose};
use crate::logic::access::{Need, Principal, Rights, Token};
use crate::logic::clerk::ClerkOptions;
use crate::messages::wire::Visitor;
use crate::net::router::Router;
use crate::node::assembly::shared::Shared;
use crate::node::config::settings;

pub(super) struct UserClerks {
    settings: ClerkSettings,
    router: Arc<Router>,
    supervisor: TreeRef,
    own: ActorSlot<ClerkActor>,
    users: Mutex<Table>,
}

/// What a clerk is for.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    principal: Principal,
    purpose: Purpose,
    session: Session,
}

/// The session of a clerk. It cannot go on when the permissions of its user call for another kind.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Session {
    /// Only writers may open one, and transactions that only read need none.
    None,
    OfUser,
    OfAdministrators,
}

impl Key {
    const OWN: Key =
        Key { principal: Principal::Node, purpose: Purpose::Calls, session: Session::OfAdministrators };

    /// Returns `None` if the principal can make no request.
    fn of(principal: &Principal, purpose: Purpose, rights: &Rights) -> Option<Key> {
        rights.decide(principal, Need::Keys).ok()?;
        let session = match principal.login().and_then(|login| rights.permissions(login)) {
            Some(user) if !user.may_have_leases() => Session::None,
            Some(user) if !user.admin => Session::OfUser,
            _ => Session::OfAdministrators,
        };
        Some(Key { principal: principal.clone(), purpose, session })
    }
}

#[derive(Default)]
struct Table {
    clerks: BTreeMap<Key, UserClerk>,
    /// The number of the last clerk.
    last: u64,
}

struct UserClerk {
    name: String,
    slot: ActorSlot<ClerkActor>,
    /// When it was found that no new call would use it.
    outdated_since: Option<Instant>,
}

impl UserClerks {
    /// Also returns the supervisor of the clerks.
    pub(super) fn new(shared: &Shared, seed: u64) -> (Arc<UserClerks>, Tree) {
        let net = settings::net(&shared.config);
        let clerk = ClerkOptions {
            endpoints: vec![shared.address.clone()],
            cluster: shared.config.cluster.id.clone(),
            max_in_flight: net.max_in_flight,
            seed,
            ..ClerkOptions::default()
        };
        let supervisor = Tree::new("clerks").policy(settings::restart_policy(&shared.config));
        let clerks = Arc::new(UserClerks {
            settings: ClerkSettings {
                clerk,
                net,
                transport: shared.transport.clone(),
                token: Token::default().within_node(shared.router.me().store),
            },
            router: shared.router.clone(),
            supervisor: supervisor.handle(),
            own: ActorSlot::new("clerk"),
            users: Mutex::default(),
        });
        let own = clerks.child("clerk", &Key::OWN).slot(&clerks.own);
        (clerks, supervisor.child(own))
    }

    fn child(&self, name: &str, key: &Key) -> Child<ClerkActor> {
        let router = self.router.clone();
        let mut settings = self.settings.clone();
        settings.clerk.stateless = key.session == Session::None || key.purpose == Purpose::Renewals;
        let visitor = match &key.principal {
            Principal::Node => None,
            Principal::User(login) => {
                settings.token = login.on_behalf().within_node(router.me().store);
                None
            }
            Principal::Certified => Some(Visitor::Certified),
            _ if mutant!(LendsNodeRights) => None,
            Principal::Anonymous | Principal::Unlisted | Principal::Newcomer => Some(Visitor::Anonymous),
        };
        Child::new(name, move |_| {
            ClerkActor::new(settings.clone()).within_node(router.clone()).relaying(router.clone(), visitor)
        })
    }
}

impl Clerks for UserClerks {
    fn get(&self, principal: &Principal, purpose: Purpose) -> Port<Invoke> {
        if *principal == Principal::Node && purpose == Purpose::Calls {
            return self.own.port();
        }
        let mut table = self.users.lock();
        // A call may have begun before its user was removed. It must not start a clerk that nothing would stop.
        let Some(key) = Key::of(principal, purpose, &self.router.rights()) else {
            return ActorSlot::<ClerkActor>::vacant("clerk").port();
        };
        if !table.clerks.contains_key(&key) {
            table.last += 1;
            let name = format!("clerk-{}", table.last);
            let clerk = UserClerk { slot: ActorSlot::new(name.as_str()), name, outdated_since: None };
            table.clerks.insert(key.clone(), clerk);
        }
        let clerk = &table.clerks[&key];
        let port = clerk.slot.port();
        if !port.is_up() {
            // This has no effect if it is starting or restarting. After a restart of the supervisor it is not.
            self.supervisor.start_child(self.child(&clerk.name, &key).slot(&clerk.slot));
        }
        port
    }

    fn retire(&self, after: Duration) -> bool {
        let mut table = self.users.lock();
        let rights = self.router.rights();
        let now = Instant::now();
        table.clerks.retain(|key, clerk| {
            if Key::of(&key.principal, key.purpose, &rights).as_ref() == Some(key) {
                clerk.outdated_since = None;
                return true;
            }
            let is_due = now >= *clerk.outdated_since.get_or_insert(now) + after;
            if is_due {
                self.supervisor.stop_child(clerk.name.clone());
            }
            !is_due
        });
        table.clerks.values().any(|clerk| clerk.outdated_since.is_some())
    }
}
