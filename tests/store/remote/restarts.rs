//! Singletons whose actors fail.

use actix_supervision::Fail;
use quorate::client::{Compare, Op, Txn};

use super::*;

/// Adds to the balance, and saves it after this many milliseconds. The reply is the balance that was saved.
#[derive(Message, Serialize, Deserialize)]
#[rtype(result = "Result<u64, quorate::Error>")]
struct Deposit(u64, u64);

impl RemoteMessage for Deposit {
    const NAME: &str = "test.deposit";
}

#[derive(Message, Serialize, Deserialize)]
#[rtype(result = "()")]
struct Crash;

impl RemoteMessage for Crash {
    const NAME: &str = "test.crash";
}

struct Account {
    client: Client,
    balance: u64,
}

async fn load(client: Client) -> u64 {
    let record = client.get("balance").await.unwrap();
    record.map_or(0, |record| str::from_utf8(&record.value).unwrap().parse().unwrap())
}

impl Actor for Account {
    type Context = Context<Account>;

    fn started(&mut self, context: &mut Context<Account>) {
        context.wait(load(self.client.clone()).into_actor(self).map(|found, me, _| me.balance = found));
    }
}

impl Handler<Deposit> for Account {
    type Result = ResponseFuture<Result<u64, quorate::Error>>;

    fn handle(&mut self, Deposit(amount, ms): Deposit, _: &mut Context<Account>) -> Self::Result {
        self.balance += amount;
        let client = self.client.clone();
        let balance = self.balance;
        Box::pin(async move {
            sleep(Duration::from_millis(ms)).await;
            client.put("balance", balance.to_string()).await.map(|_| balance)
        })
    }
}

impl Handler<Crash> for Account {
    type Result = ();

    fn handle(&mut self, _: Crash, context: &mut Context<Account>) {
        context.fail("injected failure");
    }
}

/// The fences of all actors that were built.
type Fences = Arc<Mutex<Vec<Fence>>>;

impl World {
    async fn bank(&self, host: &str) -> (Process, Fences) {
        let process = self.process(host).await;
        let fences = Fences::default();
        let seen = fences.clone();
        let client = process.client.clone();
        let singleton = process.bridge.singleton("bank", move |fence| {
            seen.lock().push(fence.clone());
            Account { client: client.fenced(fence), balance: 0 }
        });
        process.tree.start_child(singleton.accept::<Deposit>().accept::<Crash>()).await.unwrap();
        sleep(SECOND).await;
        (process, fences)
    }
}

#[test]
fn a_save_of_a_failed_actor_is_refused_or_seen_by_the_next_one() {
    for shards in [1, 4] {
        simulate(async || {
            let mut options = ClusterOptions::new(1, 1);
            options.config.cluster.shards = shards;
            let cluster = Cluster::start(options);
            let world = World { cluster, notes: Notes::default(), alive: Arc::default() };
            let (holder, fences) = world.bank("a").await;
            let (_standby, fences_of_standby) = world.bank("b").await;
            world.cluster.network().set_delay("a", "n1", SECOND / 100..=SECOND / 25);
            let deposit = holder.bridge.remote("bank");
            let crash = holder.bridge.remote("bank");
            let mut expected = 0;
            let mut refusals = 0;
            // The save is under way at the failure, is sent during the restart, or is sent long after it.
            for ms in [0, 0, 5, 10, 20, 40, 80, 160, 3000] {
                let (saved, _) = tokio::join!(biased; deposit.ask(Deposit(100, ms)), crash.ask(Crash));
                match saved.unwrap() {
                    Ok(_) => expected += 100,
                    Err(quorate::Error::LockLost { .. }) => refusals += 1,
                    Err(error) => panic!("{error}"),
                }
                expected += 1;
                assert_eq!(deposit.ask(Deposit(1, 0)).await, Ok(Ok(expected)), "{ms} ms");
                sleep(2 * TTL).await;
                assert_eq!(load(holder.client.clone()).await, expected, "{ms} ms");
            }
            assert!(refusals > 0);
            let fences = fences.lock();
            assert_eq!((fences.len(), fences_of_standby.lock().len()), (10, 0));
            assert!(fences.iter().all(|fence| fence.token == fences[0].token), "{fences:?}");
        });
    }
}

#[test]
fn a_restart_keeps_the_mailbox_and_revokes_the_fence_for_every_process() {
    in_world(1, async |world| {
        let (holder, fences) = world.bank("a").await;
        let other = world.process("b").await;
        let deposit = other.bridge.remote("bank");
        deposit.ask(Deposit(1, 0)).await.unwrap().unwrap();
        for round in 2..4 {
            // No actor starts until the store has confirmed the revocation.
            world.cut("n1", "a", true);
            other.bridge.remote("bank").tell(Crash).unwrap();
            let reconnect = async {
                sleep(2 * SECOND).await;
                assert_eq!(fences.lock().len() as u64, round - 1);
                world.cut("n1", "a", false);
            };
            assert_eq!(tokio::join!(deposit.ask(Deposit(1, 0)), reconnect).0, Ok(Ok(round)));
            sleep(TTL).await;
        }
        let mut fences = fences.lock().clone();
        let present = fences.pop().unwrap();
        let unmet = Txn { compare: vec![Compare::version("none", 7)], then: vec![], or_else: vec![] };
        for fence in fences {
            let then = vec![Op::put("balance", "0")];
            let by_hand = Txn { compare: fence.conditions().into(), then, or_else: vec![] };
            assert!(!other.client.txn(by_hand).await.unwrap().0);
            let fenced = other.client.fenced(fence);
            let lost = quorate::Error::LockLost { lock: "bank/{bank}/singleton".into() };
            assert_eq!(fenced.put("balance", "0").await, Err(lost.clone()));
            assert_eq!(fenced.txn(unmet.clone()).await, Err(lost));
        }
        let leader = other.client.election("bank/{bank}/singleton").leader().await.unwrap().unwrap();
        assert_eq!((&leader.fence, &*leader.value), (&present, holder.bridge.address().as_bytes()));
        let fenced = other.client.fenced(present);
        fenced.put("balance", "0").await.unwrap();
        assert_eq!(fenced.txn(unmet).await, Ok((false, vec![])));
    });
}

/// An actor that fails in the given way while its database is down.
struct Reporter(Option<Trouble>);

#[derive(Clone, Copy, Debug)]
enum Trouble {
    InFactory,
    AfterStart,
    EndsForGood,
}

impl Actor for Reporter {
    type Context = Context<Reporter>;

    fn started(&mut self, context: &mut Context<Reporter>) {
        context.wait(sleep(SECOND / 200).into_actor(self).map(|(), me, context| match me.0 {
            Some(Trouble::EndsForGood) => context.stop(),
            Some(_) => context.fail("connection refused"),
            None => {}
        }));
    }
}

impl Handler<Request> for Reporter {
    type Result = Answer;

    fn handle(&mut self, _: Request, _: &mut Context<Reporter>) -> Answer {
        Answer("reporter".to_owned(), None)
    }
}

#[test]
fn a_singleton_that_cannot_start_disturbs_nothing_else_and_returns() {
    for trouble in [Trouble::InFactory, Trouble::AfterStart, Trouble::EndsForGood] {
        in_world(1, async |world| {
            let is_over = Instant::now() + 400 * SECOND;
            let starts = Arc::new(AtomicUsize::new(0));
            let mut processes = Vec::new();
            for host in ["a", "b"] {
                let process = world.provider(host).await;
                let starts = starts.clone();
                let singleton = process.bridge.singleton("one", move |_| {
                    starts.fetch_add(1, Ordering::Relaxed);
                    let trouble = (Instant::now() < is_over).then_some(trouble);
                    if let Some(Trouble::InFactory) = trouble {
                        // Unlike a panic, this prints nothing.
                        std::panic::resume_unwind(Box::new("injected panic"));
                    }
                    Reporter(trouble)
                });
                let singleton = singleton.configure(|it| it.restart(actix_supervision::Restart::Transient));
                process.tree.start_child(singleton.accept::<Request>()).await.unwrap();
                processes.push(process);
            }
            while Instant::now() < is_over + TTL {
                sleep(TTL).await;
                for process in &processes {
                    assert!(process.bridge.status().is_serving, "{trouble:?}");
                    assert_eq!(process.who("worker").await.unwrap(), process.host, "{trouble:?}");
                }
            }
            assert_eq!(processes[0].who("one").await.unwrap(), "reporter", "{trouble:?}");
            assert!((100..2000).contains(&starts.load(Ordering::Relaxed)), "{trouble:?}: {starts:?}");
        });
    }
}
