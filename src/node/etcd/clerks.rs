//! The clerks of the gateway: one for its own requests, one for the calls of all its clients, and one for their
//! renewals. So a client leaves nothing behind.
//!
//! Nodes that lack feature level [`VISITORS`] learn the user only from the handshake. Until the cluster has that level,
//! each user therefore has clerks of its own.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actix_supervision::{ActorSlot, Child, Port, Tree, TreeRef};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::actors::clerk::core::ClerkOptions;
use crate::actors::clerk::{ClerkActor, ClerkSettings};
use crate::actors::etcd::{Clerks, Purpose};
use crate::logic::access::{Login, Principal, Token};
use crate::logic::features::VISITORS;
use crate::messages::clerk::InvokeAs;
use crate::net::server::router::Router;
use crate::node::assembly::shared::Shared;
use crate::node::config::settings;

pub(super) struct UserClerks {
    settings: ClerkSettings,
    router: Arc<Router>,
    supervisor: TreeRef,
    own: ActorSlot<ClerkActor>,
    /// They start with their first request.
    calls: ActorSlot<ClerkActor>,
    renewals: ActorSlot<ClerkActor>,
    users: Mutex<Table>,
}

/// What the clerk of a user is for.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    login: Login,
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
    /// Returns `None` if the login has ended, or users need no clerks of their own.
    fn of(login: &Login, purpose: Purpose, router: &Router) -> Option<Key> {
        if router.level() >= VISITORS {
            return None;
        }
        let session = match router.rights().permissions(login)? {
            user if !user.may_have_leases() => Session::None,
            user if !user.admin => Session::OfUser,
            _ => Session::OfAdministrators,
        };
        Some(Key { login: login.clone(), purpose, session })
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
            calls: ActorSlot::new("calls"),
            renewals: ActorSlot::new("renewals"),
            users: Mutex::default(),
        });
        let own = clerks.child("clerk", Purpose::Calls, None).slot(&clerks.own);
        (clerks, supervisor.child(own))
    }

    fn child(&self, name: &str, purpose: Purpose, user: Option<&Key>) -> Child<ClerkActor> {
        let router = self.router.clone();
        let mut settings = self.settings.clone();
        settings.clerk.stateless = purpose == Purpose::Renewals;
        if let Some(user) = user {
            settings.clerk.stateless |= user.session == Session::None;
            settings.token = user.login.on_behalf().within_node(router.me().store);
        }
        Child::new(name, move |_| {
            ClerkActor::new(settings.clone()).within_node(router.clone()).relaying(router.clone())
        })
    }

    /// Returns the port of a clerk, and starts the clerk unless it runs.
    fn started(
        &self,
        slot: &ActorSlot<ClerkActor>,
        child: impl FnOnce() -> Child<ClerkActor>,
    ) -> Port<InvokeAs> {
        let port = slot.port();
        if !port.is_up() {
            // This has no effect if it is starting or restarting. After a restart of the supervisor it is not.
            self.supervisor.start_child(child().slot(slot));
        }
        port
    }

    fn of_user(&self, login: &Login, purpose: Purpose) -> Port<InvokeAs> {
        let mut table = self.users.lock();
        // A call may have begun before its user was removed. It must not start a clerk that nothing would stop.
        let Some(key) = Key::of(login, purpose, &self.router) else {
            return ActorSlot::<ClerkActor>::vacant("clerk").port();
        };
        if !table.clerks.contains_key(&key) {
            table.last += 1;
            let name = format!("clerk-{}", table.last);
            let clerk = UserClerk { slot: ActorSlot::new(name.as_str()), name, outdated_since: None };
            table.clerks.insert(key.clone(), clerk);
        }
        let clerk = &table.clerks[&key];
        self.started(&clerk.slot, || self.child(&clerk.name, purpose, Some(&key)))
    }
}

impl Clerks for UserClerks {
    fn get(&self, principal: &Principal, purpose: Purpose) -> Port<InvokeAs> {
        match (principal, purpose) {
            (Principal::User(login), _) if self.router.level() < VISITORS => self.of_user(login, purpose),
            (Principal::Node, Purpose::Calls) => self.own.port(),
            (_, Purpose::Calls) => self.started(&self.calls, || self.child("calls", purpose, None)),
            (_, Purpose::Renewals) => self.started(&self.renewals, || self.child("renewals", purpose, None)),
        }
    }

    fn retire(&self, after: Duration) -> bool {
        let mut table = self.users.lock();
        let now = Instant::now();
        table.clerks.retain(|key, clerk| {
            if Key::of(&key.login, key.purpose, &self.router).as_ref() == Some(key) {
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
