//! Checks and hashes passwords for all ports of a node.
//!
//! Hashing is slow to resist guessing, so it has a thread of its own, with a low priority, and a bounded queue. The
//! queue prefers the hosts, connections and names with the fewest failed and waiting attempts. So a flood of wrong
//! passwords mostly delays its own sender. An attempt waits for as long as its client does.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use ring::digest::{Digest, SHA256, digest};
use tokio::sync::oneshot;

use super::router::Router;
use crate::logic::access::{
    Accounts, Login, MAX_NAME_BYTES, PASSWORD_BYTES, PasswordHash, ROOT, Secret, Token,
};
use crate::logic::etcd::accounts::hash_password;
use crate::net::log_limiter::LogLimiter;
use crate::net::tls::random_secret;

/// The number of attempts that may wait.
const MAX_WAITING: usize = 1024;

/// All sources with at least this many attempts rank alike. Otherwise a client would wait behind all earlier attempts
/// of a flood from its own host.
const MANY_ATTEMPTS: u32 = 3;

/// How long attempts are counted.
const MEMORY: Duration = Duration::from_secs(60);
/// The maximum number of attempt counters, and of remembered passwords.
const MAX_ENTRIES: usize = 16_384;

/// The length of a token. A name that long is not logged unless it is that of a user.
const TOKEN_BYTES: usize = 64;

/// The nice value of the thread.
const NICENESS: i32 = 5;

/// Why a login has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LoginError {
    /// The user does not exist, or has another password.
    Wrong,
    /// The user was added without a password.
    NoPassword,
    /// Too many others are waiting.
    Busy,
}

/// The queue of a node. Its thread runs only while it has work.
#[derive(Default)]
pub(crate) struct Passwords {
    queue: Arc<Mutex<Queue>>,
    failures: LogLimiter,
}

/// The host, the connection and the name of an attempt.
type Sources = [String; 3];

#[derive(Default)]
struct Queue {
    /// By the attempts of their sources, and then by their arrival.
    waiting: BTreeMap<([u32; 3], u64), Attempt>,
    arrivals: u64,
    attempts: HashMap<String, u32>,
    counted_since: Option<Instant>,
    is_running: bool,
    /// Whether attempts are worked on at once, without a thread.
    is_inline: bool,
    /// For each user, a quick hash of the last password that was right, together with its slow hash.
    accepted: HashMap<String, Digest>,
}

struct Attempt {
    sources: Sources,
    work: Work,
    /// Gets the hash, if the password fits it.
    reply: oneshot::Sender<Option<PasswordHash>>,
}

/// Checks or hashes a password, which is slow.
type Work = Box<dyn FnOnce(&Mutex<Queue>) -> Option<PasswordHash> + Send>;

fn sources(remote: &str, name: &str) -> Sources {
    let host = remote.rsplit_once(':').map_or(remote, |(host, _)| host);
    let name = &name[..name.floor_char_boundary(MAX_NAME_BYTES)];
    [format!("host {host}"), format!("connection {remote}"), format!("name {name}")]
}

impl Queue {
    /// Adds an attempt. If the queue is full, the last one in its order is dropped.
    fn push(&mut self, attempt: Attempt) {
        if self.counted_since.is_none_or(|since| since.elapsed() > MEMORY)
            || self.attempts.len() > MAX_ENTRIES
        {
            self.attempts.clear();
            self.counted_since = Some(Instant::now());
        }
        let rank = attempt.sources.clone().map(|source| {
            let count = self.attempts.entry(source).or_default();
            *count = count.saturating_add(1);
            MANY_ATTEMPTS.min(*count)
        });
        self.arrivals += 1;
        self.waiting.insert((rank, self.arrivals), attempt);
        if self.waiting.len() > MAX_WAITING {
            self.waiting.pop_last();
        }
    }

    /// Returns the next attempt. If there is none, the thread must end.
    fn pop(&mut self) -> Option<Attempt> {
        let next = self.waiting.pop_first().map(|(_, attempt)| attempt);
        self.is_running = next.is_some();
        next
    }

    fn forgive(&mut self, sources: &Sources) {
        for source in sources {
            if let Some(count) = self.attempts.get_mut(source) {
                *count = count.saturating_sub(1);
            }
        }
    }
}

fn run(queue: &Mutex<Queue>) {
    loop {
        let Some(Attempt { sources, work, reply }) = queue.lock().pop() else { return };
        if reply.is_closed() {
            continue;
        }
        let result = work(queue);
        if result.is_some() {
            queue.lock().forgive(&sources);
        }
        // The client may have gone.
        let _ = reply.send(result);
    }
}

/// A right password is quick from its second time on. That is looked up only here, when it is the turn of the attempt:
/// before the queue, the lookup would answer guesses at any rate. Without a user, the check only takes the time.
fn check(queue: &Mutex<Queue>, user: Option<String>, password: &[u8], hash: &PasswordHash) -> bool {
    let quick = digest(&SHA256, &[hash.expose().as_bytes(), password].concat());
    let is_known =
        |user| queue.lock().accepted.get(user).is_some_and(|known| known.as_ref() == quick.as_ref());
    if user.as_ref().is_some_and(is_known) {
        return true;
    }
    let is_right = bcrypt::verify(password, hash.expose()).unwrap_or(false);
    if !is_right {
        return false;
    }
    let Some(user) = user else { return false };
    let mut queue = queue.lock();
    if queue.accepted.len() > MAX_ENTRIES {
        queue.accepted.clear();
    }
    queue.accepted.insert(user, quick);
    true
}

fn usable(secret: &Secret) -> Option<&PasswordHash> {
    if let Secret::Password(hash) = secret { Some(hash).filter(|hash| hash.is_usable()) } else { None }
}

/// Returns a hash that takes as long as those of the users.
fn stand_in(accounts: &Accounts) -> Option<&PasswordHash> {
    usable(accounts.secret_of(ROOT)).or_else(|| accounts.users.values().find_map(|it| usable(&it.secret)))
}

/// Hashes a password that is being set. The same password keeps its `old` hash, by which open streams recognize it.
pub(crate) fn rehash(password: &str, cost: u32, old: Option<PasswordHash>) -> PasswordHash {
    old.filter(|old| old.cost() == Some(cost) && bcrypt::verify(password, old.expose()).unwrap_or(false))
        .unwrap_or_else(|| hash_password(password, cost, &random_secret()))
}

impl Passwords {
    /// Makes the callers do the work, as a simulation needs it.
    #[cfg(feature = "simulation")]
    pub(crate) fn run_inline(&self) {
        self.queue.lock().is_inline = true;
    }

    async fn submit(&self, sources: Sources, work: Work) -> Result<Option<PasswordHash>, LoginError> {
        let (reply, result) = oneshot::channel();
        self.start(Attempt { sources, work, reply });
        result.await.map_err(|_| LoginError::Busy)
    }

    fn start(&self, attempt: Attempt) {
        let mut queue = self.queue.lock();
        queue.push(attempt);
        if queue.is_inline {
            drop(queue);
            return run(&self.queue);
        }
        if queue.is_running {
            return;
        }
        let shared = self.queue.clone();
        let thread = std::thread::Builder::new().name("passwords".to_owned()).spawn(move || {
            // Only Linux applies this to one thread. If it fails, the other threads merely get no preference.
            if cfg!(target_os = "linux") {
                let _ = rustix::process::nice(NICENESS);
            }
            run(&shared);
        });
        queue.is_running = thread.is_ok();
        if !queue.is_running {
            queue.waiting.clear();
        }
    }

    /// Runs [`rehash`] in its turn. Returns `None` if too many others are waiting.
    pub(crate) async fn hash(
        &self,
        password: String,
        cost: u32,
        old: Option<PasswordHash>,
    ) -> Option<PasswordHash> {
        let work: Work = Box::new(move |_| Some(rehash(&password, cost, old)));
        self.submit(Sources::default(), work).await.ok().flatten()
    }
}

impl Router {
    /// Checks the password of a user, and logs a failure. A user that was added with a token gives that. `remote` is
    /// the address of the client.
    pub(crate) async fn log_in(
        &self,
        remote: &str,
        name: &str,
        password: &[u8],
    ) -> Result<Login, LoginError> {
        let outcome = self.check_password(remote, name, password).await;
        if matches!(outcome, Err(LoginError::Wrong | LoginError::NoPassword)) {
            // A client may have given a token as the name.
            let is_shown = name.len() < TOKEN_BYTES || self.rights().user(name).is_some();
            let user = if is_shown { name } else { "(a long name)" }.escape_debug().to_string();
            let [host, ..] = sources(remote, "");
            if let Some(repeats) = self.context.passwords.failures.admit(&format!("{host} {user}")) {
                tracing::warn!(%user, %remote, repeats, "login failed");
            }
        }
        outcome
    }

    async fn check_password(&self, remote: &str, name: &str, password: &[u8]) -> Result<Login, LoginError> {
        let rights = self.rights();
        let login = rights.user(name).cloned();
        let token = Token::from(&*String::from_utf8_lossy(password));
        // During a rotation, the user has several tokens, each with its own login.
        let holder = rights.user_with_seal(&token.digest()).filter(|login| *login.name == *name);
        if let Some(login) = holder.filter(|login| rights.is_own_token(login, &token)) {
            return Ok(login.clone());
        }
        let accounts = &rights.catalog().accounts;
        let secret = accounts.secret_of(name);
        let refusal = if *secret == Secret::NoPassword { LoginError::NoPassword } else { LoginError::Wrong };
        let user = usable(secret).map(|_| name.to_owned());
        let hash = usable(secret).or_else(|| stand_in(accounts)).ok_or(refusal)?.clone();
        drop(rights);
        let password = password[..password.len().min(PASSWORD_BYTES)].to_vec();
        let work: Work = Box::new(move |queue| check(queue, user, &password, &hash).then_some(hash));
        let checked = self.context.passwords.submit(sources(remote, name), work).await?;
        checked.and(login).ok_or(refusal)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn push(queue: &mut Queue, remote: &str, name: &str) {
        let work: Work = Box::new(|_| None);
        queue.push(Attempt { sources: sources(remote, name), work, reply: oneshot::channel().0 });
    }

    #[test]
    fn a_flood_keeps_out_no_other_host_connection_or_name() {
        // Each flood shares all but one source with the client.
        for (is_same_host, has_one_connection, name) in
            [(false, false, "root"), (true, true, "root"), (true, false, "x")]
        {
            let mut queue = Queue::default();
            for number in 0..3 * MAX_WAITING {
                let port = if has_one_connection { 2 } else { 2 + number };
                push(&mut queue, &format!("{}:{port}", if is_same_host { "a" } else { "b" }), name);
            }
            push(&mut queue, "a:1", "root");
            assert_eq!(queue.waiting.len(), MAX_WAITING);
            let position =
                queue.waiting.values().position(|attempt| attempt.sources == sources("a:1", "root"));
            assert!(position.is_some_and(|position| position < MANY_ATTEMPTS as usize), "{position:?}");
        }
    }
}
