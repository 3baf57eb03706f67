//! The counter in ractor. There a supervisor is written by its user, and each incarnation has a new reference.

use ractor::{Actor, ActorProcessingErr, ActorRef, RpcReplyPort, SupervisionEvent};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::{Counter, crash};

type Outcome<T> = Result<T, ActorProcessingErr>;

struct Count;

enum Call {
    Increment,
    Get(RpcReplyPort<u64>),
    Crash,
}

impl Actor for Count {
    type Msg = Call;
    type State = u64;
    type Arguments = ();

    async fn pre_start(&self, _: ActorRef<Call>, (): ()) -> Outcome<u64> {
        Ok(0)
    }

    async fn handle(&self, _: ActorRef<Call>, call: Call, count: &mut u64) -> Outcome<()> {
        match call {
            Call::Increment => *count += 1,
            Call::Get(reply) => reply.send(*count)?,
            Call::Crash => crash(),
        }
        Ok(())
    }
}

/// Announces each incarnation of the counter.
struct Parent(UnboundedSender<ActorRef<Call>>);

impl Parent {
    async fn start_child(&self, me: ActorRef<()>) -> Outcome<()> {
        let (child, _) = Actor::spawn_linked(None, Count, (), me.get_cell()).await?;
        Ok(self.0.send(child)?)
    }
}

impl Actor for Parent {
    type Msg = ();
    type State = ();
    type Arguments = ();

    async fn pre_start(&self, me: ActorRef<()>, (): ()) -> Outcome<()> {
        self.start_child(me).await
    }

    async fn handle_supervisor_evt(
        &self,
        me: ActorRef<()>,
        event: SupervisionEvent,
        (): &mut (),
    ) -> Outcome<()> {
        match event {
            SupervisionEvent::ActorFailed(..) => self.start_child(me).await,
            _ => Ok(()),
        }
    }
}

pub struct Ractor {
    current: ActorRef<Call>,
    successors: UnboundedReceiver<ActorRef<Call>>,
}

impl Counter for Ractor {
    async fn start() -> Self {
        let (announce, mut successors) = unbounded_channel();
        Actor::spawn(None, Parent(announce), ()).await.expect("it starts");
        Self { current: successors.recv().await.expect("it starts its child"), successors }
    }

    fn increment(&self) {
        self.current.cast(Call::Increment).expect("it is up");
    }

    async fn get(&self) -> u64 {
        self.current.call(Call::Get, None).await.expect("it is up").expect("it answers")
    }

    async fn restart(&mut self) {
        self.current.cast(Call::Crash).expect("it is up");
        self.current = self.successors.recv().await.expect("it restarts");
        assert_eq!(self.get().await, 0);
    }
}
