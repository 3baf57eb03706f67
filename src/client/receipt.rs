//! Finds out for certain whether a change has taken effect.
//!
//! A receipt is a sequence number in a session. Settling it sends an empty transaction with that number. If the change
//! was executed, the session answers with its reply. Otherwise the empty transaction takes the number, and the change
//! can never be executed: a late copy counts as its retry, and a transaction over several shards aborts.

use thiserror::Error;

use super::lock::Fencing;
use super::{Client, kv, unexpected_response};
use crate::actors::clerk::core::is_session_full;
use crate::logic::clerk_error::ClerkError;
use crate::logic::kv::op::{Command, KvError, LeaseId, OpResult, Reply, Stamp, Txn};
use crate::messages::call::Action;
use crate::messages::clerk::Unsettled;
use crate::messages::client::Answer;

/// Names one change, so that any client of the same user can [settle](Client::settle) it. As text, it is `1:42/7`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Receipt {
    session: LeaseId,
    seq: u64,
}

/// A text is not a [`Receipt`].
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{0:?} is not a valid receipt, such as 1:42/7")]
pub struct ReceiptError(String);

impl std::fmt::Display for Receipt {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.session, self.seq)
    }
}

impl std::str::FromStr for Receipt {
    type Err = ReceiptError;

    fn from_str(text: &str) -> Result<Receipt, ReceiptError> {
        let parse = || {
            let (session, seq) = text.split_once('/')?;
            Some(Receipt { session: session.parse().ok()?, seq: seq.parse().ok()? })
        };
        parse().ok_or_else(|| ReceiptError(text.to_owned()))
    }
}

/// What has become of a change. In each case, it cannot take effect later.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Settlement {
    /// It was executed, with this reply. For a transaction, the reply says whether its conditions held. An operation
    /// with a fence has the reply of a transaction.
    Executed(Reply),
    /// It has had no effect.
    NoEffect,
    /// The cluster no longer has its reply, mostly because the receipt has expired. Reading the keys is conclusive now.
    Forgotten,
}

impl Client {
    /// Returns a new receipt for a command, which [`write_once`](Self::write_once) then sends. That costs one write.
    /// The receipt expires when it has not been used for `limits.session_ttl_ms`, by default a minute. The time in
    /// which its shard has no majority does not count.
    ///
    /// ```no_run
    /// # use quorate::client::{Client, Command, Error, Op, Settlement};
    /// # async fn pay(client: Client) -> Result<bool, Error> {
    /// let command = Command::Do(Op::Incr { key: "bank/bob".into(), by: 10 });
    /// let receipt = client.receipt_for(&command).await?;
    /// match client.write_once(receipt, command).await {
    ///     Err(error) if error.is_maybe() => match client.settle(receipt).await? {
    ///         Settlement::Executed(_) => Ok(true),
    ///         Settlement::NoEffect => Ok(false),
    ///         _ => Err(error),
    ///     },
    ///     written => written.map(|_| true),
    /// }
    /// # }
    /// ```
    ///
    /// # Errors
    /// See [`ClerkError`].
    pub async fn receipt_for(&self, command: &Command) -> Result<Receipt, ClerkError> {
        let (_, command) = Fencing::new(self.fences_of(command).await?, command.clone(), true);
        let shard = self.shard.or(self.sharding().await?.shard_of_command(&command)?);
        let opened = Client { shard, ..self.clone() }.write(Command::Grant { ttl_ms: 0, window: 1 }).await?;
        Ok(Receipt { session: kv::lease(opened)?.id, seq: 1 })
    }

    /// Like [`write`](Self::write), with the fences of this client, and under the receipt of this command. Calling it
    /// again with the same receipt repeats the reply, and not the change.
    ///
    /// # Errors
    /// See [`ClerkError`]. [`Maybe`](ClerkError::Maybe) if the receipt has expired, and
    /// [`Invalid`](ClerkError::Invalid) if it was settled before the change was executed.
    pub async fn write_once(&self, receipt: Receipt, command: Command) -> Result<Reply, ClerkError> {
        let can_be_empty = command.txn().is_some_and(|txn| txn.then.is_empty());
        let (fencing, command) = Fencing::new(self.fences_of(&command).await?, command, true);
        match self.send_under(receipt, command).await? {
            Ok(reply) if reply.result == empty_result() && !can_be_empty => {
                Err(ClerkError::Invalid(format!("the receipt {receipt} was settled; get a new one")))
            }
            outcome => fencing.reply(kv::reply_in(outcome.map_or_else(Answer::Rejected, Answer::Kv))),
        }
    }

    /// Finds out whether the change of a receipt has taken effect, and prevents it if it has not.
    ///
    /// # Errors
    /// See [`ClerkError`]. The outcome is then still open, and the call can be repeated.
    pub async fn settle(&self, receipt: Receipt) -> Result<Settlement, ClerkError> {
        match self.send_under(receipt, Command::Txn(Txn::default())).await? {
            Ok(reply) if reply.result == empty_result() => Ok(Settlement::NoEffect),
            Ok(reply) => Ok(Settlement::Executed(reply)),
            Err(KvError::SessionExpired | KvError::Duplicate) => Ok(Settlement::Forgotten),
            // The session has had no space for the empty transaction, so the number is still free.
            Err(error) if is_session_full(&error) => Err(error.into()),
            Err(_) => Ok(Settlement::NoEffect),
        }
    }

    /// Makes this client and its later clones keep a receipt for each ordinary change whose outcome stays unknown. The
    /// session of such a change keeps its reply, also after further changes and after the client is closed.
    #[doc(hidden)]
    pub fn keeping_receipts(self) -> Client {
        Client { unsettled: Some(Unsettled::default()), ..self }
    }

    /// Returns the latest receipts since [`keeping_receipts`](Self::keeping_receipts).
    #[doc(hidden)]
    pub fn take_receipts(&self) -> Vec<Receipt> {
        let stamps = self.unsettled.iter().flat_map(Unsettled::take);
        stamps.map(|(session, seq)| Receipt { session, seq }).collect()
    }

    async fn send_under(
        &self,
        receipt: Receipt,
        command: Command,
    ) -> Result<Result<Reply, KvError>, ClerkError> {
        let Receipt { session, seq } = receipt;
        let stamp = Stamp { session, seq, acked_below: 1 };
        match self.with_shard(session.shard).call_with(Action::Write(command), Some(stamp)).await? {
            Answer::Kv(reply) => Ok(Ok(reply)),
            Answer::Rejected(error) => Ok(Err(error)),
            _ => Err(unexpected_response()),
        }
    }
}

fn empty_result() -> OpResult {
    OpResult::Txn { succeeded: true, results: Vec::new() }
}
