//! The two-phase commit coordinator. It runs at the leader of the coordinating shard (the *home*), and chooses the next
//! steps of that shard's open attempts.
//!
//! The coordinator has no state that must survive. Every step that it chooses stays valid, however late it arrives, so
//! the coordinator of a deposed leader does no harm.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::link::{Delivery, Link, Network, SentStep, Topic};
use super::state::{Open, Request, Transactions};
use super::step::{Attempt, Decision, Step, Trial, TxnId, Vote};
use crate::ids::ShardId;
use crate::kv::limits::{Limit, at_most};
use crate::kv::op::{KvError, Revision};

/// An attempt is abandoned if, for this long, no participant has voted or reported that it is waiting.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(5);

/// An attempt that has reserved keys waits this long for a participant that is at a limit. The limit may be reached
/// because of an older transaction that waits for these keys.
const LIMIT_PATIENCE: Duration = Duration::from_millis(200);

/// The lapse time, in milliseconds, at which a read-only transaction is abandoned instead of retried if its parts still
/// lapse.
const LAST_LAPSE_MS: u64 = 4000;

/// The time between two inquiries at a home whose attempts are stuck here.
const INQUIRE_EVERY: Duration = Duration::from_millis(500);

/// The maximum total size of the votes and results of all undecided attempts.
const MAX_VOTE_BYTES: u64 = 64 << 20;

/// The maximum number of attempts in one `Forget` step.
const FORGET_AT_ONCE: usize = 8192;

/// Coordinates the attempts of a home, and asks other homes about their attempts that are stuck in this shard.
#[derive(Default)]
pub struct Coordinator {
    home: ShardId,
    max_reply_bytes: u64,
    voting: BTreeMap<u64, Voting>,
    /// The decisions that are not applied yet, each with the size of the votes that it has replaced.
    deciding: BTreeMap<u64, (Step, u64)>,
    /// For each decided attempt, its state, and the number of participants that have not finished it.
    finishing: BTreeMap<u64, (Arc<Open>, usize)>,
    /// The attempts that all participants have finished.
    finished: BTreeSet<u64>,
    /// For each participant, the open attempts that it has not finished.
    unfinished: BTreeSet<(ShardId, u64)>,
    /// For each other home, the number of its last attempt that is stuck in this shard.
    stuck: BTreeMap<ShardId, u64>,
    next_inquiry: Duration,
    /// The parts in this shard that can lapse, each with its deadline.
    lapses: BTreeMap<TxnId, Duration>,
    vote_bytes: u64,
    links: BTreeMap<ShardId, Link>,
    /// The shards whose links may have steps to send.
    ready: BTreeSet<ShardId>,
    is_idle: bool,
}

/// An attempt that collects its votes.
struct Voting {
    open: Arc<Open>,
    /// Whether all participants have voted, and are being asked to confirm that their parts have not lapsed.
    is_releasing: bool,
    /// The revision at which the home has released its part.
    read_at: Option<Revision>,
    /// The participants that have been asked and have not answered.
    asked: BTreeSet<ShardId>,
    trials: BTreeMap<ShardId, Trial>,
    bytes: u64,
    clock: u64,
    /// The lowest participant that has reported a conflict.
    conflict: Option<ShardId>,
    /// The time of the last sign of progress.
    heard: Duration,
    /// The participant that has voted last.
    slowest: ShardId,
    /// A limit that keeps a participant from voting.
    limit: Option<Limited>,
}

struct Limited {
    shard: ShardId,
    limit: String,
    since: Duration,
}

impl Voting {
    fn request(&self) -> &Request {
        self.open.request.as_ref().expect("an attempt that votes is undecided")
    }

    /// Takes the votes of all participants, and returns the decision that follows from them.
    fn tally(&mut self, home: ShardId, max_reply_bytes: u64) -> Decision {
        let trials = std::mem::take(&mut self.trials);
        assert_eq!(trials.len(), self.open.others.len() + 1, "a commit needs the votes of all participants");
        assert!(self.asked.is_empty() && self.conflict.is_none(), "a commit needs all parts reserved");
        match (self.request().split(home).merge(trials, max_reply_bytes), self.read_at) {
            (Ok(result), None) => Decision::Commit(result),
            (Ok(result), Some(revision)) => Decision::Read { result, revision },
            (Err(error), _) => Decision::Fail(error),
        }
    }

    /// Returns the decision after a part has lapsed.
    fn after_lapse(&self) -> Decision {
        if self.request().lapse_ms < LAST_LAPSE_MS {
            return Decision::Lapsed { first: self.slowest };
        }
        let shard = self.slowest.0;
        Decision::GiveUp(format!("reads of several shards while shard {shard} takes seconds to answer"))
    }

    /// Returns the participant at which the next attempt should wait, if this one must release its keys.
    fn must_yield_at(&self, now: Duration) -> Option<ShardId> {
        if let Some(Limited { shard, since, .. }) = self.limit
            && self.request().first != Some(shard)
            && now >= since + LIMIT_PATIENCE
        {
            return self.conflict.or(Some(shard));
        }
        self.conflict
    }
}

impl Coordinator {
    /// Creates a coordinator that continues all open attempts. A decision is a log entry, so the results in it are
    /// limited to what the node can replicate, `max_reply_bytes`.
    pub fn new(home: ShardId, max_reply_bytes: u64, state: &Transactions, now: Duration) -> Coordinator {
        let mut coordinator = Coordinator { home, max_reply_bytes, is_idle: true, ..Coordinator::default() };
        state.open.keys().for_each(|number| coordinator.follow(*number, state, now));
        coordinator
    }

    /// Whether no step was in flight at the last tick, and none was added since.
    pub fn is_idle(&self) -> bool {
        self.is_idle
    }

    fn push(&mut self, shard: ShardId, topic: Topic) {
        self.is_idle = false;
        self.links.entry(shard).or_default().push(topic);
        self.ready.insert(shard);
    }

    fn cancel(&mut self, shard: ShardId, topic: Topic) {
        self.links.entry(shard).or_default().remove(topic);
    }

    /// Updates the coordinator after an attempt of this home has changed. Call it for every changed attempt before the
    /// next [`flush`](Self::flush).
    pub fn follow(&mut self, number: u64, state: &Transactions, now: Duration) {
        let is_undecided = self.voting.contains_key(&number) || self.deciding.contains_key(&number);
        let is_decided = self.finishing.contains_key(&number) || self.finished.contains(&number);
        let open = state.open.get(&number);
        // The log has decided, perhaps by an entry of an earlier leader. That overrules what this coordinator chose.
        if is_undecided && open.is_none_or(|open| open.request.is_none()) {
            self.stop_voting(number);
            self.vote_bytes -= self.deciding.remove(&number).map_or(0, |(_, bytes)| bytes);
            self.cancel(self.home, Topic::Decide(number));
        }
        let Some(open) = open else { return self.drop_attempt(number) };
        if open.request.is_some() && !is_undecided {
            self.unfinished.extend(open.others.iter().map(|shard| (*shard, number)));
            self.start_voting(number, open.clone(), now);
        } else if open.request.is_none() && !is_decided {
            // The second phase starts only from the applied decision. One that is merely proposed can still be lost.
            self.finishing.insert(number, (open.clone(), open.others.len()));
            for shard in &open.others {
                self.unfinished.insert((*shard, number));
                self.push(*shard, Topic::Finish(number));
            }
            self.note_if_finished(number);
        }
    }

    /// Removes an attempt that is forgotten, perhaps by an entry of an earlier leader.
    fn drop_attempt(&mut self, number: u64) {
        self.finishing.remove(&number);
        if !self.finished.remove(&number) {
            for (shard, _) in self.unfinished.extract_if(.., |(_, of)| *of == number) {
                self.links.entry(shard).or_default().remove(Topic::Finish(number));
            }
        }
    }

    fn start_voting(&mut self, number: u64, open: Arc<Open>, now: Duration) {
        let voting = Voting {
            open,
            is_releasing: false,
            read_at: None,
            asked: BTreeSet::new(),
            trials: BTreeMap::new(),
            bytes: 0,
            clock: 0,
            conflict: None,
            heard: now,
            slowest: self.home,
            limit: None,
        };
        let earlier = self.voting.insert(number, voting);
        assert!(earlier.is_none(), "an attempt collects its votes once");
        self.ask(number);
    }

    /// Sends `Prepare` to the request's `first` participant if that has not voted yet, and otherwise to all
    /// participants that have not voted.
    fn ask(&mut self, number: u64) {
        let voting = self.voting.get_mut(&number).expect("the attempt votes");
        let all = voting.open.others.iter().copied().chain([self.home]);
        // Another node may have chosen `first`, so check that it is a participant. Other shards must not vote.
        let is_pending =
            |first: &ShardId| all.clone().any(|it| it == *first) && !voting.trials.contains_key(first);
        let first = voting.request().first.filter(is_pending);
        voting.asked = match first {
            Some(first) => BTreeSet::from([first]),
            None => all.filter(|shard| !voting.trials.contains_key(shard)).collect(),
        };
        for shard in voting.asked.clone() {
            self.push(shard, Topic::Prepare(number));
        }
    }

    fn stop_voting(&mut self, number: u64) -> Option<Voting> {
        let voting = self.voting.remove(&number)?;
        let topic = if voting.is_releasing { Topic::Release(number) } else { Topic::Prepare(number) };
        voting.asked.iter().for_each(|shard| self.cancel(*shard, topic));
        assert!(self.vote_bytes >= voting.bytes, "the votes of an attempt must have been counted");
        self.vote_bytes -= voting.bytes;
        Some(voting)
    }

    /// Ends the voting. If `decision` is `None`, the votes of all participants determine the decision.
    fn decide(&mut self, number: u64, decision: Option<Decision>) {
        let Some(mut voting) = self.stop_voting(number) else { return };
        let decision = decision.unwrap_or_else(|| voting.tally(self.home, self.max_reply_bytes));
        let has_results = matches!(decision, Decision::Commit(_) | Decision::Read { .. });
        let bytes = if has_results { voting.bytes } else { 0 };
        self.vote_bytes += bytes;
        let step = Step::Decide { number, clock: voting.clock, decision };
        let earlier = self.deciding.insert(number, (step, bytes));
        assert!(earlier.is_none(), "a coordinator must choose one decision for an attempt");
        self.push(self.home, Topic::Decide(number));
    }

    /// Counts the vote of a participant.
    pub fn vote(&mut self, number: u64, shard: ShardId, vote: Vote, now: Duration) {
        let Some(voting) = self.voting.get_mut(&number) else { return };
        // Steps are repeated, so votes are, too. Only the first answer of a participant that was asked counts.
        if voting.is_releasing || !voting.asked.contains(&shard) {
            return;
        }
        voting.heard = now;
        voting.slowest = shard;
        voting.limit.take_if(|limited| limited.shard == shard);
        let bytes = vote.size() as u64;
        let decision = match vote {
            Vote::Waiting | Vote::Released { .. } => return,
            Vote::Prepared { clock, trial } => {
                let earlier = voting.trials.insert(shard, trial);
                assert!(earlier.is_none(), "the vote of a participant must count once");
                voting.bytes += bytes;
                self.vote_bytes += bytes;
                return self.count_vote(number, shard, clock);
            }
            Vote::Conflict { clock } => {
                voting.conflict = Some(voting.conflict.map_or(shard, |other| shard.min(other)));
                return self.count_vote(number, shard, clock);
            }
            Vote::Refused(error) => Decision::Fail(error),
            Vote::Stuck(reason) => Decision::GiveUp(reason),
            Vote::Over if voting.request().lapse_ms > 0 => voting.after_lapse(),
            // A recovery has lost the decision. The participant may have applied its part, so do not repeat it.
            Vote::Over => Decision::Fail(KvError::Duplicate),
        };
        self.decide(number, Some(decision));
    }

    /// Stops asking a participant that has voted with this clock, and takes the next step of the attempt.
    fn count_vote(&mut self, number: u64, shard: ShardId, clock: u64) {
        self.cancel(shard, Topic::Prepare(number));
        let voting = self.voting.get_mut(&number).expect("the attempt votes");
        voting.clock = voting.clock.max(clock);
        voting.asked.remove(&shard);
        let what = "size of the results of all shards for both branches of a transaction";
        if let Err(error) = at_most(Limit::TxnReplyBytes, what, MAX_VOTE_BYTES, voting.bytes) {
            self.decide(number, Some(Decision::Fail(error)));
        } else if self.vote_bytes > MAX_VOTE_BYTES {
            self.decide(number, Some(Decision::GiveUp("memory for the results of transactions".to_owned())));
        } else if let Some(first) = voting.conflict {
            // Retry at the lowest conflicting shard, so that competing transactions wait in the same queue. In
            // different queues, each would get some keys and conflict again.
            if voting.asked.first().is_none_or(|lower| *lower > first) {
                self.decide(number, Some(Decision::Repeat { first }));
            }
        } else if voting.trials.len() <= voting.open.others.len() {
            if voting.asked.is_empty() {
                self.ask(number);
            }
        } else if voting.request().lapse_ms > 0 && !mutant!(AnswersLapsedReads) {
            self.start_releasing(number);
        } else {
            self.decide(number, None);
        }
    }

    /// Releases the home's part of a read-only transaction; the other parts follow. If no part has lapsed, all were
    /// reserved when the home applied its `Release`. So the transaction takes effect at that entry, and its reply
    /// carries that entry's revision.
    fn start_releasing(&mut self, number: u64) {
        let voting = self.voting.get_mut(&number).expect("the attempt votes");
        voting.is_releasing = true;
        voting.asked = BTreeSet::from([self.home]);
        self.push(self.home, Topic::Release(number));
    }

    fn note_release(&mut self, number: u64, shard: ShardId, vote: &Vote, now: Duration) {
        let Some(voting) = self.voting.get_mut(&number) else { return };
        if !voting.is_releasing || !voting.asked.contains(&shard) {
            return;
        }
        let Vote::Released { revision } = *vote else {
            let decision = voting.after_lapse();
            return self.decide(number, Some(decision));
        };
        voting.heard = now;
        voting.asked.remove(&shard);
        let mut next = Vec::new();
        if shard == self.home {
            voting.read_at = Some(revision);
            next.clone_from(&voting.open.others);
            voting.asked.extend(&next);
        }
        let is_complete = voting.asked.is_empty();
        self.cancel(shard, Topic::Release(number));
        next.into_iter().for_each(|other| self.push(other, Topic::Release(number)));
        if is_complete {
            self.decide(number, None);
        }
    }

    /// Handles the answer to a step.
    pub fn deliver(&mut self, ticket: SentStep, delivery: Delivery, now: Duration) {
        let SentStep { shard, topic, .. } = ticket;
        self.links.entry(shard).or_default().note(ticket, &delivery, now);
        self.ready.insert(shard);
        match (topic, delivery) {
            (Topic::Prepare(number), Delivery::Voted(vote)) => self.vote(number, shard, vote, now),
            (Topic::Prepare(number), Delivery::Busy(limit)) => {
                if let Some(voting) = self.voting.get_mut(&number)
                    && !voting.is_releasing
                    && voting.asked.contains(&shard)
                {
                    let since = voting.limit.as_ref().map_or(now, |earlier| earlier.since);
                    voting.limit = Some(Limited { shard, limit, since });
                }
            }
            (Topic::Release(number), Delivery::Voted(vote)) => self.note_release(number, shard, &vote, now),
            (Topic::Lapse(_), Delivery::Voted(_)) => self.cancel(shard, topic),
            (Topic::Finish(number), Delivery::Done) => {
                self.cancel(shard, topic);
                // The decision is forgotten only after every participant has confirmed it, so each must count once.
                if self.unfinished.remove(&(shard, number))
                    && let Some((_, left)) = self.finishing.get_mut(&number)
                {
                    *left -= 1;
                    self.note_if_finished(number);
                }
            }
            (Topic::Decide(_) | Topic::Forget | Topic::Inquire, Delivery::Done) => self.cancel(shard, topic),
            _ => {}
        }
    }

    fn note_if_finished(&mut self, number: u64) {
        if self.finishing.get(&number).is_some_and(|(_, left)| *left == 0) {
            self.finishing.remove(&number);
            self.finished.insert(number);
        }
    }

    /// Advances the timers. Call it many times a second unless both the coordinator and `state` are idle. `time_ms` is
    /// the log time.
    pub fn tick(&mut self, state: &Transactions, time_ms: u64, now: Duration, network: &dyn Network) {
        let has_votes = !self.voting.is_empty() || !self.deciding.is_empty();
        assert!(has_votes || self.vote_bytes == 0, "only undecided attempts may keep votes");
        self.links.values_mut().for_each(|link| link.tick(now, network));
        self.ready.extend(self.links.iter().filter(|(_, link)| !link.is_idle()).map(|(shard, _)| *shard));
        self.is_idle = self.ready.is_empty();
        // Giving up is safe at any time before the decision, because no participant commits on its own.
        let ended = self.voting.iter().filter_map(|(number, voting)| {
            let repeat = voting.must_yield_at(now).map(|first| Decision::Repeat { first });
            Some((*number, self.why_late(voting, now).map(Decision::GiveUp).or(repeat)?))
        });
        for (number, decision) in ended.collect::<Vec<_>>() {
            self.decide(number, Some(decision));
        }
        if !self.finished.is_empty() {
            self.push(self.home, Topic::Forget);
        }
        self.end_lapsed(state, now);
        if now >= self.next_inquiry {
            self.next_inquiry = now + INQUIRE_EVERY;
            self.inquire(state, time_ms);
        }
    }

    fn why_late(&self, voting: &Voting, now: Duration) -> Option<String> {
        self.obstacle(&voting.asked, now).or_else(|| {
            let shard = voting.asked.first()?;
            if now < voting.heard + PREPARE_TIMEOUT {
                return None;
            }
            Some(match &voting.limit {
                Some(Limited { shard, limit, .. }) => format!("{limit} (in shard {})", shard.0),
                None => self.describe(*shard, "does not answer", now),
            })
        })
    }

    /// Describes why a shard does not answer. `symptom` is used if no node has named the shard's leader.
    fn describe(&self, shard: ShardId, symptom: &str, now: Duration) -> String {
        let number = shard.0;
        match self.links.get(&shard).and_then(|link| link.named_leader(now)) {
            Some(leader) => format!(
                "transactions with shard {number}, whose leader {leader} cannot be reached from the leader of shard {}",
                self.home.0
            ),
            None => format!("transactions with shard {number}, which {symptom} and may lack a majority"),
        }
    }

    /// Releases the parts in this shard that have lapsed. The time counts from when this leader first saw a part, so
    /// that a slow disk does not use it up.
    fn end_lapsed(&mut self, state: &Transactions, now: Duration) {
        self.lapses.retain(|id, _| state.held.contains_key(id));
        for (id, held) in state.held.iter().filter(|(_, held)| held.lapse_ms > 0) {
            let time = Duration::from_millis(held.lapse_ms.min(LAST_LAPSE_MS));
            if now >= *self.lapses.entry(*id).or_insert(now + time) && !mutant!(ReadsNeverLapse) {
                self.push(self.home, Topic::Lapse(*id));
            }
        }
    }

    /// Asks each home about its last stuck attempt. If the home has lost that attempt, the resulting `Finish` also
    /// aborts the earlier attempts.
    fn inquire(&mut self, state: &Transactions, time_ms: u64) {
        let held = state.held.iter().filter(|(id, held)| id.home != self.home && held.is_stuck(time_ms));
        let stuck: BTreeMap<ShardId, u64> = held.map(|(id, _)| (id.home, id.number)).collect();
        for home in std::mem::take(&mut self.stuck).into_keys().filter(|home| !stuck.contains_key(home)) {
            self.cancel(home, Topic::Inquire);
        }
        stuck.keys().for_each(|home| self.push(*home, Topic::Inquire));
        self.stuck = stuck;
    }

    /// Returns why a transaction with these participants cannot succeed now, if that is known.
    pub fn obstacle(&self, participants: &BTreeSet<ShardId>, now: Duration) -> Option<String> {
        let is_unreachable =
            |shard: &&ShardId| self.links.get(shard).is_some_and(|it| it.is_unreachable(now));
        participants
            .iter()
            .filter(|shard| **shard != self.home)
            .find(is_unreachable)
            .map(|shard| self.describe(*shard, "has no reachable leader", now))
    }

    /// Whether another shard has stopped answering the steps of this one.
    pub fn is_silent(&self, shard: ShardId, now: Duration) -> bool {
        shard != self.home && self.links.get(&shard).is_some_and(|link| link.is_silent(now))
    }

    /// Returns the other shards that have pending steps, and whose leaders have been unreachable for a while.
    pub fn unreachable(&self, now: Duration) -> Vec<ShardId> {
        let links =
            self.links.iter().filter(|(shard, link)| **shard != self.home && link.is_unreachable(now));
        links.map(|(shard, _)| *shard).collect()
    }

    /// Returns the steps to send now.
    pub fn flush(&mut self, now: Duration, network: &dyn Network) -> Vec<(SentStep, Step)> {
        let mut steps = Vec::new();
        while let Some(shard) = self.ready.pop_first() {
            for ticket in self.links.entry(shard).or_default().take(shard, now, network) {
                steps.push((ticket, self.step(shard, ticket.topic)));
            }
        }
        steps
    }

    fn step(&self, shard: ShardId, topic: Topic) -> Step {
        let home = self.home;
        match topic {
            Topic::Prepare(number) => {
                let voting = &self.voting[&number];
                let request = voting.request();
                Step::Prepare {
                    attempt: Attempt { age: voting.open.age, id: TxnId { home, number } },
                    part: request.split(home).part(shard),
                    user: request.user.clone(),
                    is_first: request.first == Some(shard),
                    lapse_ms: request.lapse_ms,
                }
            }
            Topic::Release(number) => Step::Release { id: TxnId { home, number } },
            Topic::Lapse(id) => Step::Release { id },
            Topic::Decide(number) => self.deciding[&number].0.clone(),
            Topic::Finish(number) => {
                // The participant aborts all its parts below `over_below`. So the bound must not exceed any attempt,
                // decided or not, that the participant has not finished.
                let (_, lowest) =
                    self.unfinished.range((shard, 0)..).next().expect("this attempt is unfinished");
                assert!(*lowest <= number, "a participant must not drop a part that it has yet to apply");
                let (open, _) = &self.finishing[&number];
                Step::Finish {
                    id: TxnId { home, number },
                    branch: open.branch,
                    over_below: *lowest,
                    label: open.label.clone(),
                }
            }
            Topic::Forget => {
                Step::Forget { numbers: self.finished.iter().copied().take(FORGET_AT_ONCE).collect() }
            }
            Topic::Inquire => Step::Inquire { number: self.stuck[&shard], participant: home },
        }
    }
}
