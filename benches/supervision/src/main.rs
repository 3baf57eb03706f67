//! Measures tell, ask and a restart of a counter in five ways, in one run.
//!
//! `cargo run --release --manifest-path benches/supervision/Cargo.toml --target-dir target/supervision [-- ROUNDS]`
//!
//! All run on single-threaded tokio runtimes. They take turns in each round, and the table shows medians.

use std::time::Instant;

use actix::{Arbiter, System};

mod with_actix;
mod with_kameo;
mod with_ractor;

/// Tells are sent in batches, each followed by an ask, so that no mailbox is ever full.
const BATCH: u64 = 1000;
const BATCHES: u64 = 200;
const ASKS: u64 = 50_000;
const RESTARTS: u64 = 2000;

const COLUMNS: [&str; 4] = ["tell", "ask", "tell to a thread", "restart"];

/// A running actor that counts.
trait Counter: Send + Sized + 'static {
    async fn start() -> Self;
    fn increment(&self);
    async fn get(&self) -> u64;
    /// Makes the actor fail, and waits until its successor has answered.
    async fn restart(&mut self);
}

/// Panics without calling the hook, whose output is not what is measured.
fn crash() -> ! {
    std::panic::resume_unwind(Box::new("crash"))
}

/// Returns the nanoseconds per operation.
async fn time(operations: u64, work: impl Future<Output = ()>) -> f64 {
    let began = Instant::now();
    work.await;
    began.elapsed().as_nanos() as f64 / operations as f64
}

async fn tells(counter: &impl Counter) {
    for batch in 1..=BATCHES {
        (0..BATCH).for_each(|_| counter.increment());
        assert_eq!(counter.get().await, batch * BATCH);
    }
}

/// Measures the [`COLUMNS`] once.
fn measure<C: Counter>() -> [f64; 4] {
    let task = async {
        let mut counter = C::start().await;
        let tell = time(BATCHES * BATCH, tells(&counter)).await;
        let ask = time(ASKS, async {
            for _ in 0..ASKS {
                assert_eq!(counter.get().await, BATCHES * BATCH);
            }
        });
        let ask = ask.await;
        let restart = time(RESTARTS, async {
            for _ in 0..RESTARTS {
                counter.increment();
                counter.restart().await;
            }
        });
        let restart = restart.await;

        let (arbiter, (started, remote)) = (Arbiter::new(), tokio::sync::oneshot::channel());
        arbiter.spawn_fn(move || drop(actix::spawn(async move { started.send(C::start().await).is_ok() })));
        let remote = remote.await.expect("it starts");
        let remote_tell = time(BATCHES * BATCH, tells(&remote)).await;
        arbiter.stop();
        arbiter.join().expect("it ends");
        [tell, ask, remote_tell, restart]
    };
    // The runtime would look for I/O each time that its main future is woken, so the sender is a task.
    System::new().block_on(async { actix::spawn(task).await.expect("it does not panic") })
}

fn main() {
    let rounds =
        std::env::args().nth(1).map_or(Some(15), |text| text.parse().ok().filter(|rounds| *rounds > 0));
    let Some(rounds): Option<usize> = rounds else {
        eprintln!("usage: supervision-bench [ROUNDS], with at least 1 round");
        std::process::exit(2);
    };
    type Measure = fn() -> [f64; 4];
    let subjects: [(&str, Measure); 5] = [
        ("`Address`", measure::<with_actix::ByAddress>),
        ("`Port`", measure::<with_actix::ByPort>),
        ("plain actix", measure::<with_actix::Plain>),
        ("ractor", measure::<with_ractor::Ractor>),
        ("kameo", measure::<with_kameo::Kameo>),
    ];
    let samples: Vec<_> = (0..rounds).map(|_| subjects.map(|(_, measure)| measure())).collect();
    let median = |subject: usize, column: usize| {
        let mut times: Vec<f64> = samples.iter().map(|round| round[subject][column]).collect();
        times.sort_by(f64::total_cmp);
        times[rounds / 2]
    };
    println!(
        "Nanoseconds, median of {rounds} rounds, and the ratio to `Port`. Plain actix restarts only after a stop.\n"
    );
    println!("| | {} |\n|---|---|---|---|---|", COLUMNS.join(" | "));
    for (subject, (name, _)) in subjects.iter().enumerate() {
        let cell = |column| {
            format!("{:.0} ({:.2})", median(subject, column), median(subject, column) / median(1, column))
        };
        println!("| {name} | {} |", [0, 1, 2, 3].map(cell).join(" | "));
    }
}
