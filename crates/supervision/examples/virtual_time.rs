//! A test on virtual time: a hang that takes ten minutes to find, and a day of random panics.
//!
//! `cargo test --example virtual_time --features testing` runs it as a test.

use std::time::Duration;

use actix::prelude::*;
use actix_supervision::{Child, Exit, TestKit, Tree};

const MINUTE: Duration = Duration::from_secs(60);

struct Echo;

impl Actor for Echo {
    type Context = Context<Self>;
}

#[derive(Message)]
#[rtype(result = "u64")]
struct Ping(u64);

impl Handler<Ping> for Echo {
    type Result = u64;

    fn handle(&mut self, Ping(number): Ping, _: &mut Context<Self>) -> u64 {
        number
    }
}

#[cfg_attr(test, test)]
fn main() {
    TestKit::run(42, async |kit| {
        let (mut tree, mut echoes) = (Tree::new("app").hang_timeout(10 * MINUTE), Vec::new());
        for number in 0..20 {
            let child = Child::new(format!("echo-{number}"), |_| Echo);
            echoes.push(child.address());
            tree = tree.child(child);
        }
        kit.start(tree).await.expect("the tree starts");

        kit.hang("app/echo-0");
        assert_eq!(echoes[0].ask(Ping(1)).await.expect("its successor answers"), 1);
        assert_eq!(kit.status("app/echo-0").last_exit, Some(Exit::Hung(10 * MINUTE)));

        for _ in 0..24 * 6 {
            kit.panic(&kit.random_actor().expect("actors are running"));
            kit.advance(10 * MINUTE).await;
            for echo in &echoes {
                assert_eq!(echo.ask(Ping(2)).await.expect("it answers"), 2);
            }
        }
        println!("every message was answered for {} hours", kit.elapsed().as_secs() / 3600);
    });
}
