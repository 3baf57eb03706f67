//! One actix actor: behind an address, behind a port, and under actix's own supervisor.

use std::time::Duration;

use actix::prelude::*;
use actix_supervision::{ActorSlot, Address, Child, Port, Registry, RestartPolicy, Tree};

use crate::{Counter, crash};

const TIMEOUT: Duration = Duration::from_secs(60);

struct Count(u64);

impl Actor for Count {
    type Context = Context<Self>;
}

/// The one use of actix's own supervision in the project, as the baseline.
impl actix::Supervised for Count {
    fn restarting(&mut self, _: &mut Context<Self>) {
        self.0 = 0;
    }
}

#[derive(Message)]
#[rtype(result = "u64")]
enum Call {
    Increment,
    Get,
    Crash,
    Stop,
}

impl Handler<Call> for Count {
    type Result = u64;

    fn handle(&mut self, call: Call, ctx: &mut Context<Self>) -> u64 {
        match call {
            Call::Increment => self.0 += 1,
            Call::Get => {}
            Call::Crash => crash(),
            Call::Stop => ctx.stop(),
        }
        self.0
    }
}

/// Starts a child with the default timeouts, and with restarts that are neither delayed nor limited.
async fn supervise(child: Child<Count>) {
    let policy = RestartPolicy::default().stable_after(Duration::ZERO);
    let tree = Tree::new("app").policy(policy).child(child.unlimited_restarts());
    tree.start_in(&Registry::new(1)).ready().await.expect("it starts");
}

pub struct ByAddress(Address<Count>);

impl Counter for ByAddress {
    async fn start() -> Self {
        let child = Child::new("counter", |_| Count(0));
        let address = child.address();
        supervise(child).await;
        Self(address)
    }

    fn increment(&self) {
        self.0.tell(Call::Increment).expect("there is room");
    }

    async fn get(&self) -> u64 {
        self.0.ask(Call::Get).await.expect("it answers")
    }

    async fn restart(&mut self) {
        self.0.tell(Call::Crash).expect("there is room");
        assert_eq!(self.get().await, 0);
    }
}

/// As Quorate has released it: without a hang timeout.
pub struct ByPort(Port<Call>);

impl Counter for ByPort {
    async fn start() -> Self {
        let slot = ActorSlot::new("counter");
        supervise(Child::new("counter", |_| Count(0)).slot(&slot).hang_timeout(Duration::MAX)).await;
        Self(slot.port())
    }

    fn increment(&self) {
        self.0.tell(Call::Increment).expect("it is up");
    }

    async fn get(&self) -> u64 {
        self.0.ask(Call::Get, TIMEOUT).await.expect("it answers")
    }

    async fn restart(&mut self) {
        self.0.ask(Call::Crash, TIMEOUT).await.expect_err("it panics");
        while !self.0.is_up() {
            tokio::task::yield_now().await;
        }
        assert_eq!(self.get().await, 0);
    }
}

pub struct Plain(Addr<Count>);

impl Counter for Plain {
    async fn start() -> Self {
        Self(Supervisor::start(|ctx: &mut Context<Count>| {
            ctx.set_mailbox_capacity(0);
            Count(0)
        }))
    }

    fn increment(&self) {
        self.0.do_send(Call::Increment);
    }

    async fn get(&self) -> u64 {
        self.0.send(Call::Get).await.expect("it answers")
    }

    /// actix does not restart an actor that panics.
    async fn restart(&mut self) {
        self.0.do_send(Call::Stop);
        assert_eq!(self.get().await, 0);
    }
}
