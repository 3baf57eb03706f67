//! The actix `Recipient`s of an [`Address`](super::Address).
//!
//! A recipient can only lead to one of actix's channels. So a mailbox owns such a channel, and takes messages out of it
//! whenever it is used. No task is involved that could end with messages in its hands.

use std::any::Any;
use std::cell::RefCell;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context as TaskContext, Poll, Wake, Waker};

use actix::dev::channel::{AddressReceiver, channel};
use actix::dev::{Envelope, EnvelopeProxy, ToEnvelope};
use actix::{Actor, ActorContext, ActorState, Addr, Context, Handler, Message, MessageResult, Recipient};
use futures_util::Stream;

use super::letter::{Letter, ReplyTo};

/// The messages that `try_send` may add to a full mailbox. This is the default capacity of actix.
const MIN_ROOM: usize = 16;

thread_local! {
    /// Collects the letters that actix drops during [`MailboxRelay::disconnect`].
    static RESCUED: RefCell<Option<Vec<Box<dyn Any>>>> = const { RefCell::new(None) };
}

/// The channel of all recipients of one mailbox.
pub(crate) struct MailboxRelay<A: Actor> {
    /// Recipients are clones of this, so they are equal, and weak ones live as long as the mailbox.
    sender: Addr<Proxy<A>>,
    /// `None`: disconnected.
    receiver: Option<AddressReceiver<Proxy<A>>>,
    listeners: Arc<Listeners>,
    /// Wakes `listeners`.
    waker: Waker,
}

impl<A: Actor> MailboxRelay<A> {
    pub fn new() -> Self {
        let (sender, receiver) = channel(MIN_ROOM);
        let listeners = Arc::<Listeners>::default();
        Self {
            sender: Addr::new(sender),
            receiver: Some(receiver),
            waker: listeners.clone().into(),
            listeners,
        }
    }

    pub fn recipient<M>(&self) -> Recipient<M>
    where
        A: Actor<Context = Context<A>> + Handler<M>,
        M: Message<Result: Send> + Send + 'static,
    {
        self.sender.clone().recipient()
    }

    /// Sets how many messages `try_send` may put into the channel.
    pub fn set_room(&mut self, room: usize) {
        if let Some(receiver) = &mut self.receiver {
            // actix deducts the capacity from the number of senders that it allows.
            receiver.set_capacity(room.clamp(MIN_ROOM, usize::MAX / 8));
        }
    }

    /// Lets a message wake `actor`, once [`take`](Self::take) has found the channel empty.
    pub fn listen(&self, actor: &Waker) {
        let mut listeners = self.listeners.lock();
        if !listeners.iter().any(|known| known.will_wake(actor)) {
            listeners.push(actor.clone());
        }
    }

    pub fn wake_listeners(&self) {
        self.waker.wake_by_ref();
    }

    /// Returns the next message in the channel.
    pub fn take(&mut self) -> Option<Box<dyn Letter<A>>> {
        let polled = Pin::new(self.receiver.as_mut()?).poll_next(&mut TaskContext::from_waker(&self.waker));
        let Poll::Ready(Some(mut envelope)) = polled else { return None };
        let mut unpacked = Unpacked(None);
        envelope.handle(&mut Proxy(PhantomData), &mut unpacked);
        unpacked.0
    }

    /// Makes the recipients refuse further messages, and returns those that they have accepted.
    pub fn disconnect(&mut self) -> impl Iterator<Item = Box<dyn Letter<A>>> + use<A> {
        // actix closes a channel only by dropping it with its contents. Emptying it first would lose the messages that
        // other threads send in between. The thread-local is gone only if this thread is ending.
        let _ = RESCUED.try_with(|rescued| rescued.replace(Some(Vec::new())));
        self.receiver = None;
        let rescued = RESCUED.try_with(RefCell::take).ok().flatten().unwrap_or_default();
        rescued.into_iter().map(|letter| *letter.downcast().expect("a channel has letters for one actor"))
    }
}

/// The actors that wait for a message. They have a lock of their own, because actix may wake them within a poll, when
/// the mailbox is locked.
#[derive(Default)]
struct Listeners(Mutex<Vec<Waker>>);

impl Listeners {
    fn lock(&self) -> MutexGuard<'_, Vec<Waker>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Wake for Listeners {
    fn wake(self: Arc<Self>) {
        self.lock().drain(..).for_each(Waker::wake);
    }
}

/// The actor type of the channel. It never runs; its context type determines how actix packs messages.
struct Proxy<A>(PhantomData<fn() -> A>);

impl<A: Actor> Actor for Proxy<A> {
    type Context = Unpacked<A>;
}

impl<A: Actor, M: Message> Handler<M> for Proxy<A> {
    type Result = MessageResult<M>;

    fn handle(&mut self, _: M, _: &mut Unpacked<A>) -> MessageResult<M> {
        unreachable!("the envelopes of a relay call no handler")
    }
}

/// Receives the letter from an envelope.
struct Unpacked<A: Actor>(Option<Box<dyn Letter<A>>>);

impl<A: Actor> ActorContext for Unpacked<A> {
    fn stop(&mut self) {}

    fn terminate(&mut self) {}

    fn state(&self) -> ActorState {
        ActorState::Running
    }
}

impl<A, M> ToEnvelope<Proxy<A>, M> for Unpacked<A>
where
    A: Actor<Context = Context<A>> + Handler<M>,
    M: Message<Result: Send> + Send + 'static,
{
    fn pack(message: M, reply: ReplyTo<M>) -> Envelope<Proxy<A>> {
        Envelope::with_proxy(Box::new(Packed::<A>(Some(Box::new((message, reply))))))
    }
}

/// A letter in the channel.
struct Packed<A: Actor>(Option<Box<dyn Letter<A>>>);

impl<A: Actor> EnvelopeProxy<Proxy<A>> for Packed<A> {
    fn handle(&mut self, _: &mut Proxy<A>, unpacked: &mut Unpacked<A>) {
        unpacked.0 = self.0.take();
    }
}

impl<A: Actor> Drop for Packed<A> {
    fn drop(&mut self) {
        let _ = RESCUED.try_with(|rescued| {
            if let Some(rescued) = &mut *rescued.borrow_mut()
                && let Some(letter) = self.0.take()
            {
                rescued.push(Box::new(letter));
            }
        });
    }
}
