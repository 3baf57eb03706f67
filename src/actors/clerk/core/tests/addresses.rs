//! Addresses that lead to other nodes than the cluster lists.

use std::collections::BTreeMap;
use std::time::Duration;

use super::super::*;
use super::rig::{address, ms, welcome};

const SERVICE: &str = "service:1";

/// A clerk that knows only [`SERVICE`], in a cluster of three nodes.
struct Dialler {
    clerk: Clerk,
    now: Duration,
    out: Output,
    links: BTreeMap<EndpointId, u64>,
}

impl Dialler {
    fn new() -> Dialler {
        let clerk = Clerk::new(ClerkOptions { endpoints: vec![SERVICE.to_owned()], ..Default::default() });
        Dialler { clerk, now: Duration::ZERO, out: Output::default(), links: BTreeMap::new() }
    }

    /// Lets time pass, while `resolve` says which node answers at an address. Returns the number of handshakes.
    fn run(&mut self, seconds: u64, mut resolve: impl FnMut(&str) -> Option<u64>) -> u32 {
        let mut handshakes = 0;
        for _ in 0..seconds * 100 {
            self.now += ms(10);
            self.clerk.step(self.now, Input::Tick, &mut self.out);
            while let Some((endpoint, address)) = self.out.dial.pop() {
                let Some(node) = resolve(&address) else {
                    self.fail(endpoint);
                    continue;
                };
                handshakes += 1;
                self.links.insert(endpoint, node);
                self.clerk.step(
                    self.now,
                    Input::LinkUp { endpoint, welcome: welcome(node, &[1, 2, 3]) },
                    &mut self.out,
                );
                for closed in self.out.close.drain(..) {
                    self.links.remove(&closed);
                }
            }
        }
        handshakes
    }

    fn fail(&mut self, endpoint: EndpointId) {
        self.links.remove(&endpoint);
        let input = Input::LinkDown { endpoint, reason: "reset".into(), is_rejection: false };
        self.clerk.step(self.now, input, &mut self.out);
    }

    fn disconnect(&mut self, node: u64) {
        self.fail(*self.links.iter().find(|(_, other)| **other == node).expect("it is connected").0);
    }

    fn connected(&self) -> Vec<u64> {
        let mut nodes: Vec<u64> = self.links.values().copied().collect();
        nodes.sort_unstable();
        nodes
    }
}

/// Returns the node with this address, or `behind_service`.
fn by_name(name: &str, behind_service: u64) -> Option<u64> {
    (1..=3).find(|node| address(*node) == name).or(Some(behind_service))
}

#[test]
fn a_node_that_was_reached_through_a_service_is_found_at_its_own_address() {
    let mut dialler = Dialler::new();
    assert_eq!(
        dialler.run(60, |name| by_name(name, 1)),
        3,
        "nothing is dialled while all nodes are connected"
    );
    dialler.disconnect(1);
    let handshakes = dialler.run(60, |name| by_name(name, 2).filter(|node| *node != 1));
    assert!(handshakes < 15, "{handshakes} handshakes while a node is down");
    dialler.run(1, |name| by_name(name, 2));
    assert_eq!(dialler.connected(), [1, 2, 3]);
}

#[test]
fn a_node_is_found_although_the_connection_to_another_one_has_used_its_name() {
    let mut dialler = Dialler::new();
    dialler.run(1, |name| by_name(name, 1).map(|node| [1, 3, 2][node as usize - 1]));
    assert_eq!(dialler.connected(), [1, 2, 3]);
    dialler.disconnect(2);
    dialler.run(2, |name| by_name(name, 1));
    assert_eq!(dialler.connected(), [1, 2, 3]);
}

#[test]
fn all_nodes_are_found_through_a_load_balancer_alone() {
    let mut dialler = Dialler::new();
    let mut turns = (1..=3).cycle();
    for node in (1..=3).cycle().take(100) {
        dialler.run(5, |name| if name == SERVICE { turns.next() } else { None });
        assert_eq!(dialler.connected(), [1, 2, 3]);
        dialler.disconnect(node);
    }
    assert!(dialler.clerk.addresses().len() <= 7, "{:?}", dialler.clerk.addresses());
}

#[test]
fn a_single_node_behind_a_tunnel_is_not_dialled_at_its_own_address() {
    let Dialler { mut clerk, now, mut out, .. } = Dialler::new();
    clerk.step(now, Input::Tick, &mut out);
    clerk.step(now, Input::LinkUp { endpoint: out.dial[0].0, welcome: welcome(1, &[1]) }, &mut out);
    assert!(clerk.addresses().iter().all(|address| address == SERVICE));
}
