//! Tests of the table of accounts.

use super::*;
use crate::logic::access::Login;
use crate::logic::clients::Top;

fn user(name: &str) -> Principal {
    Principal::User(Login::new(name, ""))
}

#[tokio::test(start_paused = true)]
async fn a_crowd_of_hosts_leaves_the_table_bounded_and_hides_no_busy_client() {
    let clients = Clients::new();
    let read = Requests { reads: 1, ..Requests::default() };
    let _quiet = clients.count_connection("quiet:1");
    for number in 0..100_000 {
        clients.account(&user(&format!("u{}", number % 1000)), &format!("h{number}")).count(read);
        if number % 100 == 0 {
            clients.account(&Principal::Anonymous, "busy").count(read);
        }
    }
    let (loads, others) = clients.loads();
    assert!(loads.len() <= 3 * IDLE_ACCOUNTS, "{}", loads.len());
    let Top { clients: rows, others } = Top::of(loads, others, 2);
    assert_eq!((&*rows[0].0.host, rows[0].1.recent.reads), ("busy", 1000));
    assert_eq!((&*rows[1].0.host, rows[1].1.connections), ("quiet", 1));
    assert_eq!(others.recent.reads, 100_000);
    let (users, others) = clients.totals();
    assert_eq!((users.len(), users["u0"].reads), (USERS_IN_METRICS, 100));
    assert_eq!(users.values().map(|it| it.reads).sum::<u64>() + others.reads, 101_000);
}

#[test]
fn a_user_holds_what_it_holds_at_all_its_hosts() {
    let clients = Clients::new();
    let holds = ["a", "b"].map(|host| clients.account(&user("bob"), host).hold(Holding::Watches, 32));
    let may_use_reserve = |principal, host| clients.account(&principal, host).may_use_reserve(2048);
    assert!(!may_use_reserve(user("bob"), "c"));
    assert!(may_use_reserve(user("bo"), "a") && may_use_reserve(Principal::Anonymous, "a"));
    drop(holds);
    assert!(may_use_reserve(user("bob"), "c"));
}

#[test]
fn a_connection_counts_for_its_latest_user_and_always_for_its_host() {
    let clients = Clients::new();
    let visits = [clients.count_connection("a:1"), clients.count_connection("a:2")];
    visits[0].account(&user("ann"));
    visits[0].account(&user("bob"));
    let connected = clients.loads().0.into_iter().filter(|(_, load)| load.connections == 1);
    assert_eq!(Vec::from_iter(connected.map(|(name, _)| name.user.clone())), ["", "bob"]);
    assert!(visits[0].has_few_connections(32) && !visits[0].has_few_connections(31));
}
