//! The clerks of the gateway: one with the rights of the node, and one for each other user that has made a call. Each
//! of them that has renewed a lease has a second one for that.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use actix_supervision::{ActorSlot, Child, Port, Tree, TreeRef};

use crate::actors::clerk::{ClerkActor, ClerkSettings, Invoke};
use crate::actors::etcd::Clerks;
use crate::logic::access::{Token, User, Users};
use crate::logic::clerk::ClerkOptions;
use crate::logic::etcd::auth::Login;
use crate::net::router::Router;
use crate::node::assembly::shared::Shared;
use crate::node::config::settings;

pub(super) struct UserClerks {
    settings: ClerkSettings,
    router: Arc<Router>,
    supervisor: TreeRef,
    own: ActorSlot<ClerkActor>,
    own_renewals: ActorSlot<ClerkActor>,
    users: Mutex<Table>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Purpose {
    Calls,
    Renewals,
}

#[derive(Default)]
struct Table {
    by_name: BTreeMap<(String, Purpose), UserClerk>,
    /// The number of the last clerk.
    last: u64,
}

struct UserClerk {
    /// The user at the start of the clerk.
    user: User,
    name: String,
    slot: ActorSlot<ClerkActor>,
}

impl UserClerk {
    /// Whether it can go on for the user. The nodes check each of its requests against the present permissions.
    fn fits(&self, user: &User) -> bool {
        self.user.token == user.token && self.user.access.may_have_leases() == user.access.may_have_leases()
    }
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
            own_renewals: ActorSlot::new("renewals"),
            users: Mutex::default(),
        });
        let own = clerks.child("clerk", None, Purpose::Calls).slot(&clerks.own);
        (clerks, supervisor.child(own))
    }

    fn child(&self, name: &str, user: Option<&User>, purpose: Purpose) -> Child<ClerkActor> {
        let (mut settings, router) = (self.settings.clone(), self.router.clone());
        if let Some(user) = user {
            settings.token = Token::on_behalf_of(user).within_node(router.me().store);
            // Only writers may open a session, and transactions that only read need none.
            settings.clerk.stateless = !user.access.may_have_leases();
        }
        settings.clerk.stateless |= purpose == Purpose::Renewals;
        Child::new(name, move |_| ClerkActor::new(settings.clone()).within_node(router.clone()))
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.users.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the clerk with the rights of the node.
    fn own(&self, purpose: Purpose) -> Port<Invoke> {
        if purpose == Purpose::Calls {
            return self.own.port();
        }
        let port = self.own_renewals.port();
        if !port.is_up() {
            self.supervisor.start_child(self.child("renewals", None, purpose).slot(&self.own_renewals));
        }
        port
    }

    fn clerk(&self, login: Option<&Login>, purpose: Purpose) -> Port<Invoke> {
        let Some(login) = login else { return self.own(purpose) };
        // A call may have begun before its user was removed. It must not start a clerk that nothing would stop.
        let users = self.router.users().borrow().clone();
        let Some(user) = login.current(&users) else {
            return ActorSlot::<ClerkActor>::vacant("clerk").port();
        };
        if user.access.admin {
            return self.own(purpose);
        }
        let (mut table, key) = (self.table(), (login.name.clone(), purpose));
        if table.by_name.get(&key).is_none_or(|clerk| !clerk.fits(user)) {
            table.last += 1;
            let name = format!("clerk-{}", table.last);
            let clerk = UserClerk { user: user.clone(), slot: ActorSlot::new(name.as_str()), name };
            if let Some(outdated) = table.by_name.insert(key.clone(), clerk) {
                self.supervisor.stop_child(outdated.name);
            }
        }
        let clerk = &table.by_name[&key];
        let port = clerk.slot.port();
        if !port.is_up() {
            // This has no effect if it is starting or restarting. After a restart of the supervisor it is not.
            self.supervisor.start_child(self.child(&clerk.name, Some(user), purpose).slot(&clerk.slot));
        }
        port
    }
}

impl Clerks for UserClerks {
    fn get(&self, login: Option<&Login>) -> Port<Invoke> {
        self.clerk(login, Purpose::Calls)
    }

    fn for_renewals(&self, login: Option<&Login>) -> Port<Invoke> {
        self.clerk(login, Purpose::Renewals)
    }

    fn retain(&self, users: &Users) {
        let is_outdated =
            |name: &String, clerk: &UserClerk| users.get(name).is_none_or(|user| !clerk.fits(user));
        for (_, clerk) in self.table().by_name.extract_if(.., |(name, _), clerk| is_outdated(name, clerk)) {
            self.supervisor.stop_child(clerk.name);
        }
    }
}
