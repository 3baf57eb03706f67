//! A group that restarts together. The cache holds copies of what the store has, so it must not outlive the store.

use actix::prelude::*;
use actix_supervision::{Address, Child, Fail, Strategy, Tree};

/// Its value stands for state that is lost in a restart.
struct Store {
    value: u64,
}

struct Cache {
    store: Address<Store>,
    copy: Option<u64>,
}

impl Actor for Store {
    type Context = Context<Self>;
}

impl Actor for Cache {
    type Context = Context<Self>;
}

#[derive(Message)]
#[rtype(result = "Option<u64>")]
struct Get;

#[derive(Message)]
#[rtype(result = "()")]
struct Break;

impl Handler<Get> for Store {
    type Result = Option<u64>;

    fn handle(&mut self, _: Get, _: &mut Context<Self>) -> Option<u64> {
        Some(self.value)
    }
}

impl Handler<Break> for Store {
    type Result = ();

    fn handle(&mut self, _: Break, ctx: &mut Context<Self>) {
        ctx.fail("the disk is gone");
    }
}

impl Handler<Get> for Cache {
    type Result = ResponseActFuture<Self, Option<u64>>;

    fn handle(&mut self, _: Get, _: &mut Context<Self>) -> Self::Result {
        if self.copy.is_some() {
            return Box::pin(fut::ready(self.copy));
        }
        let store = self.store.clone();
        Box::pin(async move { store.ask(Get).await }.into_actor(self).map(|answer, cache, _| {
            cache.copy = answer.ok().flatten();
            cache.copy
        }))
    }
}

#[actix::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let store_child = Child::new("store", |actor| Store { value: actor.generation });
    let (store, for_cache) = (store_child.address(), store_child.address());
    let cache_child = Child::new("cache", move |_| Cache { store: for_cache.clone(), copy: None });
    let cache = cache_child.address();
    let group = Tree::new("app").strategy(Strategy::OneForAll).child(store_child).child(cache_child);
    let app = group.start().await?;
    println!("before: {:?}", cache.ask(Get).await?);

    let mut events = app.events();
    store.tell(Break)?;
    for _ in 0..5 {
        println!("{}", events.recv().await.ok_or("the tree is running")?);
    }
    println!("after: {:?}", cache.ask(Get).await?);
    Ok(app.shutdown().await?)
}

#[test]
fn runs() {
    main().expect("the example succeeds");
}
