//! The handle through which a program uses its copy of a machine.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use actix_supervision::{Address, Child, TellError};
use bytes::Bytes;
use futures_util::stream::{self, BoxStream, Stream, StreamExt};
use tokio::sync::oneshot;

use super::calls::Look;
use super::copy::{Copy, Wake};
use super::error::{Error, Reason};
use super::identity::Identity;
use super::shared::{Call, Shared};
use super::state::{CodecError, encode};
use super::store::Store;
use super::{StateMachine, Status, audit};
use crate::client::{Client, Guest};
use crate::logic::clerk_error::ClerkError;
use crate::net::wait::wait_until;

impl Client {
    /// Opens a copy of the replicated machine with this name, and returns when it has caught up. A machine that does
    /// not exist begins as `M::default()`. The user needs the right to the keys that begin with the name and `/`.
    /// If a snapshot is due, the copy writes it first.
    ///
    /// All machines of a client from [`connect`](Self::connect) share one thread of their own. Those of a
    /// [`local`](Self::local) client run on its thread.
    ///
    /// # Errors
    /// [`Error::Store`] if the store refuses or does not answer, or if the name is empty, has braces or has more than
    /// 1024 bytes. [`Error::Stopped`] if the machine has another type, or this code cannot apply what is stored.
    pub async fn replicate<M: StateMachine>(&self, name: impl AsRef<str>) -> Result<Replicated<M>, Error> {
        let name = name.as_ref();
        let store = Store::new(self, name)?;
        let shared = Arc::new(Shared::new(name));
        let address = Address::vacant(name);
        let child = |name: String| {
            let store = store.clone();
            let shared = shared.clone();
            let identity = Identity::of::<M>();
            let build = move |_: &_| Copy::<M>::new(store.clone(), shared.clone(), identity.clone());
            Child::new(name, build).at(&address).drain(false).unlimited_restarts().into()
        };
        let guest = self.host(child).await?;
        wait_until(&shared.changed, || shared.position()).await?;
        Ok(Replicated {
            address,
            shared,
            store: Arc::new(store),
            deadline: self.deadline(),
            _guest: Arc::new(guest),
        })
    }
}

/// A handle to this process's copy of a replicated machine; see [`Client::replicate`]. Clones share the copy, which
/// ends with the last of them. Any number of calls may run at once, from any thread.
pub struct Replicated<M: StateMachine> {
    address: Address<Copy<M>>,
    shared: Arc<Shared<M>>,
    store: Arc<Store>,
    deadline: Option<Duration>,
    _guest: Arc<Guest>,
}

impl<M: StateMachine> Replicated<M> {
    /// Executes a command exactly once in every copy, and returns the reply of this one. Commands that wait at the
    /// same time share a write to the store. Dropping the future cancels the call, but the command may still take
    /// effect.
    ///
    /// # Errors
    /// See [`Error`]. Unless [`Error::is_maybe`] holds, the command has no effect.
    pub async fn submit(&self, command: M::Command) -> Result<M::Reply, Error> {
        let (bytes, _) = encode(&command).map_err(CodecError::of_command)?;
        Ok(self.write(Some(bytes.into())).await?.expect("a command has a reply"))
    }

    /// Raises the version of the machine to [`StateMachine::VERSION`], unless it is as high. Later commands get it in
    /// their [`Meta`](super::Meta). Call this when every process has the new code: copies with older code stop here.
    ///
    /// # Errors
    /// See [`Error`]. It is safe to repeat.
    pub async fn upgrade(&self) -> Result<(), Error> {
        self.write(None).await.map(drop)
    }

    /// Returns the version and the position of this copy, and the state of its log. It asks nothing, and never waits.
    pub fn status(&self) -> Status {
        let status = self.shared.status.lock().clone().and_then(Result::ok);
        let status = status.expect("a copy with a handle has opened");
        if let Some(reason) = &status.stopped {
            audit::note_told(&self.shared.name, reason);
        }
        status
    }

    /// Finishes the running calls, writes a snapshot if one is due or the last one is damaged, and stops the copy, also
    /// for the clones of this handle. Call it before a process ends.
    ///
    /// # Errors
    /// [`Error::Snapshot`] if the snapshot has failed, [`Error::Stopped`] if the copy had stopped for another reason,
    /// and a timeout at the deadline of this handle. The copy takes no more calls in any case.
    pub async fn close(self) -> Result<(), Error> {
        match self.look(Call::Close, |_| ()).await {
            Ok(()) | Err(Error::Stopped { reason: Reason::Closed, .. }) => match self.status().snapshot_error
            {
                Some(message) => Err(Error::Snapshot { machine: self.shared.name.clone(), message }),
                None => Ok(()),
            },
            Err(error) => Err(error),
        }
    }

    async fn write(&self, command: Option<Bytes>) -> Result<Option<M::Reply>, Error> {
        let (reply, replied) = oneshot::channel();
        self.send(Call::Submit(command, reply))?;
        replied.await.unwrap_or(Err(ClerkError::Maybe.into()))
    }

    /// Runs a function on the state, once this copy has every command that was acknowledged before the call. It runs on
    /// the thread of the copy, so it should be quick.
    ///
    /// # Errors
    /// See [`Error`].
    ///
    /// # Panics
    /// If the function panics. The copy is not affected.
    pub async fn query<R: Send + 'static>(
        &self,
        look: impl FnOnce(&M) -> R + Send + 'static,
    ) -> Result<R, Error> {
        self.look(Call::Query, look).await
    }

    /// Like [`query`](Self::query), but without asking the store. The state has the commands that this copy has replied
    /// to, and may lack others.
    ///
    /// # Errors
    /// See [`Error`].
    ///
    /// # Panics
    /// If the function panics. The copy is not affected.
    pub async fn query_stale<R: Send + 'static>(
        &self,
        look: impl FnOnce(&M) -> R + Send + 'static,
    ) -> Result<R, Error> {
        self.look(Call::StaleQuery, look).await
    }

    async fn look<R: Send + 'static>(
        &self,
        call: fn(Look<M>) -> Call<M>,
        look: impl FnOnce(&M) -> R + Send + 'static,
    ) -> Result<R, Error> {
        let (reply, replied) = oneshot::channel();
        let look = move |machine: Result<&M, Error>| {
            // The caller may have given up.
            let _ = reply.send(machine.map(|machine| catch_unwind(AssertUnwindSafe(|| look(machine)))));
        };
        self.send(call(Box::new(look)))?;
        let restarted =
            |_| ClerkError::Unavailable("the copy of the machine was restarted; try again".to_owned());
        Ok(replied.await.map_err(restarted)??.unwrap_or_else(|panic| resume_unwind(panic)))
    }

    fn send(&self, call: Call<M>) -> Result<(), Error> {
        let needs = self.shared.push(call, self.deadline)?;
        if let Some(timeout) = needs.timer {
            // Without the thread of the clerk, the requests of the copy fail at once.
            let _ = self.store.client.run_timer(self.shared.clone().run_timer(timeout));
        }
        if needs.wake && matches!(self.address.tell(Wake), Err(TellError::Closed(_))) {
            self.shared.abandon_calls();
            return Err(ClerkError::Unavailable("the client's thread has ended".to_owned()).into());
        }
        Ok(())
    }

    /// Returns a stream that yields the position of this copy: at once, and then whenever it has changed. A slow reader
    /// skips positions. A position includes the commands that this copy has replied to. The stream keeps the copy
    /// running, and ends after the error that stops the copy.
    pub fn changes(&self) -> Changes {
        let next = |(copy, last): (Replicated<M>, Option<Result<u64, Error>>)| async move {
            if matches!(last, Some(Err(_))) {
                return None;
            }
            let changed = || copy.shared.position().filter(|now| Some(now) != last.as_ref());
            let status = wait_until(&copy.shared.changed, changed).await;
            Some((status.clone(), (copy, Some(status))))
        };
        Changes(stream::unfold((self.clone(), None), next).fuse().boxed())
    }

    /// Returns a clone of this handle with another timeout for calls than that of the client; `None` for no timeout.
    pub fn with_deadline(&self, deadline: impl Into<Option<Duration>>) -> Replicated<M> {
        Replicated { deadline: deadline.into(), ..self.clone() }
    }
}

impl<M: StateMachine> Clone for Replicated<M> {
    fn clone(&self) -> Self {
        Replicated {
            address: self.address.clone(),
            shared: self.shared.clone(),
            store: self.store.clone(),
            deadline: self.deadline,
            _guest: self._guest.clone(),
        }
    }
}

impl<M: StateMachine> fmt::Debug for Replicated<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Replicated").field(&self.shared.name).finish()
    }
}

/// The positions of a copy; see [`Replicated::changes`].
#[must_use = "a stream does nothing unless it is read"]
pub struct Changes(BoxStream<'static, Result<u64, Error>>);

impl Changes {
    /// Returns the next position, as the stream does. Dropping the future loses nothing.
    pub async fn next(&mut self) -> Option<Result<u64, Error>> {
        self.0.next().await
    }
}

impl Stream for Changes {
    type Item = Result<u64, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next_unpin(context)
    }
}

impl fmt::Debug for Changes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Changes")
    }
}
