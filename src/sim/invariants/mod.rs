//! The rules that must hold at every step of a simulation, one per file.
//!
//! | file | rule |
//! |---|---|
//! | `election_safety` | there is at most one leader in a term (paper, figure 3) |
//! | `one_vote` | a node votes for at most one candidate in a term, even across crashes (paper, section 5.2) |
//! | `log_matching` | logs that share an entry are equal up to that entry (paper, figure 3) |
//! | `leader_completeness` | a leader has all entries that were committed in earlier terms (paper, figure 3) |
//! | `state_machine_safety` | no two replicas commit or apply different entries at an index (paper, figure 3) |
//! | `durability` | durable data survives crashes, and committed entries are durable on a majority |
//! | `monotonic` | the commit index never decreases, and entries are applied one by one |
//! | `state_hash` | replicas that have applied the same entries have the same state |
//! | `exactly_once` | a command of a session takes effect once, even if it is retried |
//! | `lease_exclusion` | no client gets a lock while the lease of its holder is valid |
//!
//! In addition, [`verify`](crate::logic::verify) checks at the end of a run that the history is linearizable, and
//! `sim::watchers` compares what watchers receive with a model.
//!
//! Rules about replicas check each [`Step`], rules about clients each completed [`Call`].

mod durability;
mod election_safety;
mod exactly_once;
mod leader_completeness;
mod lease_exclusion;
mod log_matching;
mod monotonic;
mod one_vote;
mod state_hash;
mod state_machine_safety;
#[cfg(test)]
mod tests;

pub(super) use self::lease_exclusion::FASTEST_CLOCK;
use super::shard_view::ShardView;
use super::workload::Call;
use crate::actors::shard::observer::Observation;
use crate::logic::ids::NodeId;

/// An observed event of a replica.
pub struct Step<'a> {
    /// The node of the replica.
    pub node: NodeId,
    /// The event.
    pub seen: &'a Observation<'a>,
    /// The state of all replicas after the event. Entries that the event commits are added to `committed` afterwards.
    pub shard_view: &'a ShardView,
}

/// A rule of the simulation.
pub trait Invariant: Send {
    /// Checks a step of a replica.
    ///
    /// # Errors
    /// A message, if the rule is violated.
    fn replica(&mut self, _step: &Step<'_>) -> Result<(), String> {
        Ok(())
    }

    /// Checks a completed call of a client.
    ///
    /// # Errors
    /// A message, if the rule is violated.
    fn call(&mut self, _call: &Call) -> Result<(), String> {
        Ok(())
    }

    /// Runs the checks that need the complete history.
    ///
    /// # Errors
    /// A message, if the rule is violated.
    fn end(&mut self) -> Result<(), String> {
        Ok(())
    }
}

/// The name of a rule, and its state.
pub type Rule = (&'static str, Box<dyn Invariant>);

/// All rules.
pub fn all() -> Vec<Rule> {
    vec![
        ("election safety", Box::new(election_safety::ElectionSafety::default())),
        ("one vote in a term", Box::new(one_vote::OneVote::default())),
        ("log matching", Box::new(log_matching::LogMatching::default())),
        ("leader completeness", Box::new(leader_completeness::LeaderCompleteness)),
        ("state machine safety", Box::new(state_machine_safety::StateMachineSafety)),
        ("durability", Box::new(durability::Durability)),
        ("monotonic commit and apply", Box::new(monotonic::Monotonic::default())),
        ("equal states", Box::new(state_hash::StateHashes::default())),
        ("exactly once", Box::new(exactly_once::ExactlyOnce::default())),
        ("lease exclusion", Box::new(lease_exclusion::LeaseExclusion::default())),
    ]
}
