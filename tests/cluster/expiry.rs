//! Expires many keys in the same second, while other clients write.
//!
//! With a million keys: `QUORATE_EXPIRING=1000000 cargo test --test cluster expire -- --nocapture`

use std::time::{Duration, Instant};

use common::wait::{wait_until, with_details};
use common::writers::Writers;
use common::{Cluster, tail};
use quorate::internal::logic::kv::op::{Lifetime, Op, Range};

#[tokio::test]
async fn many_keys_expire_at_once_while_other_clients_write() {
    let count = std::env::var("QUORATE_EXPIRING").map_or(20_000, |text| text.parse().expect("a number"));
    let cluster = Cluster::start(3, "");
    let client = cluster.client().await;
    // Long enough to write all keys before the first expires.
    let (began, lifetime) = (Instant::now(), Duration::from_secs(5 + count / 30_000));
    for first in (0..count).step_by(1000) {
        let ttl = lifetime.saturating_sub(began.elapsed()).as_millis() as u64;
        let put = |number: u64| Op::Put {
            key: format!("expiring/{number}").into(),
            value: "v".into(),
            lifetime: Lifetime::Ttl(ttl),
        };
        client.batch((first..count.min(first + 1000)).map(put).collect()).await.expect("the batch succeeds");
    }
    println!("{count} keys written in {:.1?}, {lifetime:?} before they expire", began.elapsed());
    let writers = Writers::start(&cluster, 4, Duration::from_millis(1)).await;
    let due = began + lifetime;
    tokio::time::sleep_until((due - Duration::from_millis(100)).into()).await;
    let one = Range { max_keys: 1, ..Range::prefix("expiring/") };
    wait_until(with_details("all keys to expire", || tail(&cluster.log(), 20)), async || {
        client.range(one.clone()).await.expect("the read succeeds").records.is_empty()
    })
    .await;
    let deleted = Instant::now();
    println!(
        "all keys deleted {:.2?} after their expiry; slowest write {:.1?}",
        deleted - due,
        writers.slowest(due, deleted)
    );
    writers.finish(&cluster).await;
}
