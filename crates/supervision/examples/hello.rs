//! An actor panics, and its successor answers the next message.

use actix::prelude::*;
use actix_supervision::{Child, Tree};

struct Divider;

impl Actor for Divider {
    type Context = Context<Self>;
}

#[derive(Message)]
#[rtype(result = "u64")]
struct Divide(u64, u64);

impl Handler<Divide> for Divider {
    type Result = u64;

    fn handle(&mut self, Divide(a, b): Divide, _: &mut Context<Self>) -> u64 {
        a / b
    }
}

#[actix::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let child = Child::new("divider", |_| Divider);
    let divider = child.address(); // survives restarts
    let app = Tree::new("app").child(child).start().await?;
    divider.tell(Divide(1, 0))?; // the actor panics
    println!("100 / 4 = {}", divider.ask(Divide(100, 4)).await?);
    Ok(app.shutdown().await?)
}

#[test]
fn runs() {
    main().expect("the example succeeds");
}
