//! The remote actor that the releases have called and provided, and the calls.

use std::time::Duration;

use actix::{Actor, Context, Handler, Message, ResponseFuture};
use actix_supervision::{Child, Tree};
use quorate::Client;
use quorate::remote::{Bridge, BridgeOptions, Error, Reason, Remote, RemoteMessage};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

/// The time limit for everything that must happen. It is only reached by a failure.
pub const DEADLINE: Duration = Duration::from_secs(120);
/// The longest lease that a bridge accepts.
pub const TTL: Duration = Duration::from_secs(60);
/// Lets the actor answer the ask that `call_across_stop` leaves open.
pub static MAY_REPLY: Notify = Notify::const_new();

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Value {
    Text(String),
    Payment {
        amount: i64,
        reference: Option<Vec<u8>>,
    },
    /// `Some(None)` needs the exact encoding.
    Nested(Option<Option<u8>>),
}

#[derive(Message, Serialize, Deserialize)]
#[rtype(result = "Vec<Value>")]
enum Request {
    /// Adds a value, and returns all values.
    Push(Value),
    NeverReply,
    ExceedReplyLimit,
    Panic,
    ReplyLater,
}

impl RemoteMessage for Request {
    const NAME: &str = "echo.request";
}

#[derive(Message, Serialize, Deserialize)]
#[rtype(result = "()")]
struct Undecodable(bool);

impl RemoteMessage for Undecodable {
    const NAME: &str = Request::NAME;
}

#[derive(Message, Serialize, Deserialize)]
#[rtype(result = "()")]
struct Unknown;

impl RemoteMessage for Unknown {
    const NAME: &str = "echo.unknown";
}

struct Echo(Vec<Value>);

impl Actor for Echo {
    type Context = Context<Self>;
}

impl Handler<Request> for Echo {
    type Result = ResponseFuture<Vec<Value>>;

    fn handle(&mut self, request: Request, _: &mut Context<Self>) -> Self::Result {
        match request {
            Request::Push(value) => {
                self.0.push(value);
                Box::pin(std::future::ready(self.0.clone()))
            }
            Request::NeverReply => Box::pin(std::future::pending()),
            Request::ExceedReplyLimit => Box::pin(async { vec![Value::Text("x".repeat(2 << 20))] }),
            // Unlike `panic!`, this prints nothing.
            Request::Panic => std::panic::resume_unwind(Box::new("injected panic")),
            Request::ReplyLater => Box::pin(async {
                MAY_REPLY.notified().await;
                Vec::new()
            }),
        }
    }
}

pub async fn bind(client: &Client) -> Bridge {
    let mut options = BridgeOptions::default();
    options.ttl = TTL;
    Bridge::bind(client, options).await.expect("the bridge listens")
}

/// Returns a tree that runs the bridge, and provides the actor under this name.
pub fn provider(bridge: &Bridge, name: &str) -> Tree {
    let echo = Child::new("echo", |_| Echo(Vec::new()));
    let exposed = bridge.expose(name, &echo.address()).accept::<Request>();
    Tree::new("provider").child(bridge.child()).child(echo).child(exposed)
}

pub fn remote<M: RemoteMessage>(bridge: &Bridge, name: &str) -> Remote<M> {
    bridge.remote(name).with_deadline(DEADLINE)
}

/// Tells, sends, asks, cancels and causes failures, and checks the results. The recordings contain exactly these calls.
#[allow(dead_code, reason = "only `script/share_actors.rs` uses it")]
pub async fn call(bridge: &Bridge, name: &str) {
    let values = [
        Value::Text("größer".to_owned()),
        Value::Payment { amount: -7, reference: None },
        Value::Payment { amount: i64::MAX, reference: Some(vec![0, 255]) },
        Value::Nested(Some(None)),
    ];
    let push = |index: usize| Request::Push(values[index].clone());
    let echo = remote(bridge, name);
    assert_eq!(echo.tell(push(0)), Ok(()));
    assert_eq!(echo.send(push(1)).await, Ok(()));
    assert_eq!(echo.ask(push(2)).await.as_deref(), Ok(&values[..3]));
    // The second ask shows that the first one has arrived, so dropping the first one sends a cancellation.
    tokio::select! {
        biased;
        reply = echo.ask(Request::NeverReply) => panic!("unexpected reply: {reply:?}"),
        reply = echo.ask(push(3)) => assert_eq!(reply.as_deref(), Ok(&values[..])),
    }

    let reply = remote(bridge, name).ask(Unknown).await;
    assert_eq!(reply, Err(Error::NotDelivered(Reason::UnknownMessage(Unknown::NAME.to_owned()))));
    let reply = remote(bridge, name).ask(Undecodable(true)).await;
    assert!(matches!(reply, Err(Error::NotDelivered(Reason::BadMessage(_)))), "{reply:?}");
    let reply = echo.ask(Request::ExceedReplyLimit).await;
    assert!(matches!(reply, Err(Error::Maybe(Reason::BadReply(_)))), "{reply:?}");
    assert_eq!(echo.ask(Request::Panic).await, Err(Error::Maybe(Reason::ActorEnded)));
}

/// Causes the frames that version 2 of the protocol has added: deadlines, a credit, and the receipt of a provider that
/// stops while an ask is open.
pub async fn call_across_stop(bridge: &Bridge, name: &str, stop: impl Future<Output = ()>) {
    /// A provider gives credit for 64 KiB at once, and a message costs at least 320 bytes.
    const TELLS: usize = 205;
    let echo = remote(bridge, name);
    let push = || Request::Push(Value::Nested(None));
    for _ in 0..TELLS {
        assert_eq!(echo.tell(push()), Ok(()));
    }
    let stop = async {
        // This reply shows that the open ask has arrived.
        assert_eq!(echo.ask(push()).await.map(|values| values.len()), Ok(TELLS + 1));
        stop.await;
    };
    let (reply, ()) = tokio::join!(biased; echo.ask(Request::ReplyLater), stop);
    assert_eq!(reply, Ok(Vec::new()));
}
