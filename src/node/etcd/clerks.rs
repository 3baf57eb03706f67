//! The clerks of the gateway: one for its own requests, one for the calls of all its clients, and one for their
//! renewals. So a client leaves nothing behind.

use std::sync::Arc;

use actix_supervision::{ActorSlot, Child, Port, Tree, TreeRef};

use crate::actors::clerk::core::ClerkOptions;
use crate::actors::clerk::{ClerkActor, ClerkSettings};
use crate::actors::etcd::{Clerks, Purpose};
use crate::logic::access::{Principal, Token};
use crate::messages::clerk::InvokeAs;
use crate::net::server::router::Router;
use crate::node::assembly::shared::Shared;
use crate::node::config::settings;

pub(super) struct PortClerks {
    settings: ClerkSettings,
    router: Arc<Router>,
    supervisor: TreeRef,
    own: ActorSlot<ClerkActor>,
    /// They start with their first request.
    calls: ActorSlot<ClerkActor>,
    renewals: ActorSlot<ClerkActor>,
}

impl PortClerks {
    /// Also returns the supervisor of the clerks.
    pub(super) fn new(shared: &Shared, seed: u64) -> (Arc<PortClerks>, Tree) {
        let net = settings::net(&shared.config);
        let clerk = ClerkOptions {
            endpoints: vec![shared.address.clone()],
            cluster: shared.config.cluster.id.clone(),
            max_in_flight: net.max_in_flight,
            seed,
            ..ClerkOptions::default()
        };
        let supervisor = Tree::new("clerks").policy(settings::restart_policy(&shared.config));
        let clerks = Arc::new(PortClerks {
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
        });
        let own = clerks.child("clerk", Purpose::Calls).slot(&clerks.own);
        (clerks, supervisor.child(own))
    }

    fn child(&self, name: &str, purpose: Purpose) -> Child<ClerkActor> {
        let router = self.router.clone();
        let mut settings = self.settings.clone();
        settings.clerk.stateless = purpose == Purpose::Renewals;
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
}

impl Clerks for PortClerks {
    fn get(&self, principal: &Principal, purpose: Purpose) -> Port<InvokeAs> {
        match (principal, purpose) {
            (Principal::Node, Purpose::Calls) => self.own.port(),
            (_, Purpose::Calls) => self.started(&self.calls, || self.child("calls", purpose)),
            (_, Purpose::Renewals) => self.started(&self.renewals, || self.child("renewals", purpose)),
        }
    }
}
