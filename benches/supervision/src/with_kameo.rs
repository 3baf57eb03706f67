//! The counter in kameo.

use std::time::Duration;

use kameo::actor::{Actor, ActorRef, Spawn};
use kameo::error::Infallible;
use kameo::message::{Context, Message};

use crate::{Counter, crash};

#[derive(Clone)]
struct Count(u64);

impl Actor for Count {
    type Args = Self;
    type Error = Infallible;

    async fn on_start(count: Self, _: ActorRef<Self>) -> Result<Self, Infallible> {
        Ok(count)
    }
}

enum Call {
    Increment,
    Get,
    Crash,
}

impl Message<Call> for Count {
    type Reply = u64;

    async fn handle(&mut self, call: Call, _: &mut Context<Self, u64>) -> u64 {
        match call {
            Call::Increment => self.0 += 1,
            Call::Get => {}
            Call::Crash => crash(),
        }
        self.0
    }
}

pub struct Kameo {
    counter: ActorRef<Count>,
    /// It would stop without a reference.
    _parent: ActorRef<Count>,
}

impl Counter for Kameo {
    async fn start() -> Self {
        let parent = Count::spawn(Count(0));
        let child = Count::supervise(&parent, Count(0)).restart_limit(u32::MAX, Duration::from_millis(1));
        Self { counter: child.spawn_with_mailbox(kameo::mailbox::bounded(1024)).await, _parent: parent }
    }

    fn increment(&self) {
        assert!(self.counter.tell(Call::Increment).try_send().is_ok(), "there is room");
    }

    async fn get(&self) -> u64 {
        self.counter.ask(Call::Get).await.unwrap_or_else(|error| panic!("{error}"))
    }

    async fn restart(&mut self) {
        assert!(self.counter.tell(Call::Crash).try_send().is_ok(), "there is room");
        assert_eq!(self.get().await, 0);
    }
}
