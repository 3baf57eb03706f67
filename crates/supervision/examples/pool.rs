//! A pool of workers with back-pressure. The producer is faster than the workers, so `send` makes it wait. One job
//! fails its worker, whose successor continues with the next job in the mailbox.

use std::time::Duration;

use actix::prelude::*;
use actix_supervision::{Child, Fail, Tree};

struct Worker;

impl Actor for Worker {
    type Context = Context<Self>;
}

#[derive(Message)]
#[rtype(result = "()")]
struct Job(usize);

impl Handler<Job> for Worker {
    // The worker takes no other job until this one is done. With `ResponseActFuture` it would begin all at once.
    type Result = AtomicResponse<Self, ()>;

    fn handle(&mut self, Job(number): Job, _: &mut Context<Self>) -> Self::Result {
        let work = tokio::time::sleep(Duration::from_millis(2)).into_actor(self);
        AtomicResponse::new(Box::pin(work.map(move |(), _, ctx| {
            if number == 13 {
                ctx.fail(format!("job {number} broke the connection"));
            }
        })))
    }
}

#[actix::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let (mut pool, mut workers) = (Tree::new("pool"), Vec::new());
    for number in 1..=3 {
        let worker = Child::new(format!("worker-{number}"), |_| Worker).capacity(4);
        workers.push(worker.address());
        pool = pool.child(worker);
    }
    let app = pool.start().await?;

    for (number, worker) in (0..60).zip(workers.iter().cycle()) {
        worker.send(Job(number)).await?;
    }
    // The workers finish the jobs in their mailboxes first.
    app.shutdown().await?;

    for worker in app.status().children {
        let mailbox = worker.mailbox.ok_or("every worker has an address")?;
        println!(
            "{}: jobs {}, most waiting {}, restarts {}",
            worker.name, mailbox.delivered, mailbox.peak, worker.restarts
        );
    }
    Ok(())
}

#[test]
fn runs() {
    main().expect("the example succeeds");
}
