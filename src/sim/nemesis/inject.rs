//! Implements each kind of fault and how it heals.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use actix_supervision::Registry;
use tokio::time::sleep;

use super::{ALL_NODES_CHANCE, LONGEST_HANG, Nemesis};
use crate::logic::ids::{NodeId, ShardId};
use crate::net::faults::LinkFaults;
use crate::sim::faults::Fault;
use crate::sim::panics::INJECTED_PANIC;
use crate::sim::trace::Kind;

const SECOND: Duration = Duration::from_secs(1);

impl Nemesis {
    pub(super) async fn inject(self, kind: Fault) {
        let node = self.random_node();
        let began = self.cluster().watch().now();
        match kind {
            Fault::Crash => self.restart_nodes(self.victims(node), false, 0).await,
            Fault::Power => self.restart_nodes(self.victims(node), true, 0).await,
            Fault::Torn => self.restart_nodes(vec![node], true, 1 + self.draw(8)).await,
            Fault::Panic => self.panic(node),
            Fault::Hang => self.hang(node),
            Fault::Freeze => self.freeze(node).await,
            Fault::Partition => self.partition().await,
            Fault::OneWay => self.one_way().await,
            Fault::SlowLink => self.slow_link().await,
            Fault::Loss => {
                self.packets("loses packets, permille", [20, 200, 600], LinkFaults::set_drop_permille).await;
            }
            Fault::Duplicate => {
                let set = LinkFaults::set_duplicate_permille;
                self.packets("duplicates packets, permille", [20, 200, 600], set).await;
            }
            Fault::Reorder => {
                let set = |faults: &LinkFaults, ms| faults.set_jitter_ms(u64::from(ms));
                self.packets("reorders packets, ms", [3, 20, 150], set).await;
            }
            Fault::Reset if self.chance(0.5) => self.false_alarm(node).await,
            Fault::Reset => self.reset(),
            Fault::SlowDisk => self.slow_disk(node).await,
            Fault::FullDisk => self.full_disk(node).await,
            Fault::DiskError => self.disk_error(node),
            Fault::BitFlip => self.flip_bit(node).await,
            Fault::ClockLeap => self.leap(node),
            Fault::Transfer => self.transfer().await,
            Fault::Wipe => self.wipe(node).await,
            Fault::Replace => return self.operate(),
            Fault::ClockRate => {}
        }
        let watch = self.cluster().watch();
        watch.happened(&kind.name(), began..watch.now());
    }

    /// A random node, with a higher probability for leaders.
    pub(super) fn random_node(&self) -> NodeId {
        let nodes = self.cluster().nodes();
        match self.random_leader() {
            Some(leader) if self.chance(0.3) => leader,
            _ => nodes[self.draw(nodes.len())],
        }
    }

    /// The leader of a random shard.
    fn random_leader(&self) -> Option<NodeId> {
        self.cluster().leader_of(self.random_shard())
    }

    pub(super) fn random_shard(&self) -> ShardId {
        let shards: Vec<ShardId> = self.cluster().shards().collect();
        shards[self.draw(shards.len())]
    }

    fn victims(&self, node: NodeId) -> Vec<NodeId> {
        if self.chance(ALL_NODES_CHANCE) { self.cluster().nodes() } else { vec![node] }
    }

    /// Injects a fault and heals it after a random time.
    async fn inject_for(&self, longest: Duration, text: String, set: impl Fn(bool)) {
        self.note(Kind::Fault, text.clone());
        set(true);
        sleep(self.random_time(longest)).await;
        if self.0.is_retired.get() {
            return;
        }
        set(false);
        self.note(Kind::Heal, format!("healed: {text}"));
    }

    /// Takes nodes down and restarts them. With `calls` > 0, the disk stops after that many calls, before the power
    /// fails.
    async fn restart_nodes(&self, nodes: Vec<NodeId>, power: bool, calls: usize) {
        let free =
            |node: &NodeId| !self.0.down.borrow().contains(node) && !self.0.lost.borrow().contains(node);
        let nodes: Vec<NodeId> = nodes.into_iter().filter(free).collect();
        self.0.down.borrow_mut().extend(nodes.iter().copied());
        if calls > 0 {
            for node in &nodes {
                self.cluster().machine(*node).log.stop_after(calls as u64);
            }
            sleep(self.random_time(Duration::from_millis(80))).await;
        }
        for node in &nodes {
            let text =
                if power { format!("{node} loses power") } else { format!("process of {node} is killed") };
            self.note(Kind::Fault, text);
            self.cluster().kill(*node, power);
        }
        for node in nodes {
            self.start_later(node).await;
        }
    }

    /// Starts a node after a random delay.
    async fn start_later(&self, node: NodeId) {
        sleep(self.random_time(SECOND)).await;
        if !self.0.stopped.get() && self.chance(0.3) {
            sleep(self.random_time(5 * SECOND)).await;
        }
        self.0.down.borrow_mut().remove(&node);
        self.start(node);
    }

    /// A random actor of a node; `None` if it has none.
    fn random_actor(&self, node: NodeId) -> Option<(Arc<Registry>, String)> {
        let registry = self.cluster().registry(node)?;
        let mut actors = registry.actors();
        (!actors.is_empty()).then(|| (registry, actors.swap_remove(self.draw(actors.len()))))
    }

    fn panic(&self, node: NodeId) {
        let Some((registry, path)) = self.random_actor(node) else { return };
        self.note(Kind::Fault, format!("{path} on {node} panics"));
        // The actor may just have ended.
        let _ = registry.crash(&path, INJECTED_PANIC);
    }

    fn hang(&self, node: NodeId) {
        let Some((registry, path)) = self.random_actor(node) else { return };
        let time = self.random_time([SECOND, LONGEST_HANG][self.draw(2)]);
        self.note(Kind::Fault, format!("{path} on {node} stalls for {time:?}"));
        let _ = registry.stall(&path, time);
    }

    async fn freeze(&self, node: NodeId) {
        let longest = [SECOND / 2, 6 * SECOND][self.draw(2)];
        let text = format!("process of {node} is paused");
        self.inject_for(longest, text, |frozen| self.cluster().freeze(node, frozen)).await;
    }

    async fn partition(&self) {
        let mut nodes = self.cluster().nodes();
        let one: Vec<NodeId> = match self.random_leader() {
            Some(leader) if self.chance(0.4) => vec![leader],
            _ => {
                self.0.random.borrow_mut().shuffle(&mut nodes);
                nodes[..1 + self.draw(nodes.len() - 1)].to_vec()
            }
        };
        let other: Vec<NodeId> = self.cluster().nodes().into_iter().filter(|n| !one.contains(n)).collect();
        let text = format!("partition: {} | {}", list(&one), list(&other));
        self.inject_for(8 * SECOND, text, |cut| self.cluster().partition(&one, &other, cut)).await;
    }

    fn random_pair(&self) -> (NodeId, NodeId) {
        let mut nodes = self.cluster().nodes();
        self.0.random.borrow_mut().shuffle(&mut nodes);
        (nodes[0], nodes[1])
    }

    async fn one_way(&self) {
        let (from, to) = self.random_pair();
        let text = format!("traffic from {from} to {to} is blocked");
        self.inject_for(6 * SECOND, text, |cut| self.cluster().cut(from, to, cut)).await;
    }

    async fn slow_link(&self) {
        let (one, other) = self.random_pair();
        let limit = self.random_time(Duration::from_millis([20, 300][self.draw(2)]));
        let text = format!("latency between {one} and {other} is up to {limit:?}");
        let set = |slow| {
            let limit = if slow { limit } else { Duration::ZERO };
            self.cluster().delay(one, other, Duration::ZERO..=limit);
            self.cluster().delay(other, one, Duration::ZERO..=limit);
        };
        self.inject_for(8 * SECOND, text, set).await;
    }

    /// Injects a fault of random strength into all Raft messages of a random node.
    async fn packets(&self, what: &str, strengths: [u16; 3], set: impl Fn(&LinkFaults, u16)) {
        let from = self.random_node();
        let strength = strengths[self.draw(3)];
        let set = |faulty| {
            for faults in self.cluster().nodes().iter().filter_map(|to| self.cluster().link_faults(from, *to))
            {
                set(&faults, if faulty { strength } else { 0 });
            }
        };
        self.inject_for(8 * SECOND, format!("{from} {what}: {strength}"), set).await;
    }

    fn reset(&self) {
        let (one, other) = self.random_pair();
        self.note(Kind::Fault, format!("connections between {one} and {other} break"));
        self.cluster().network().break_connections(&one.to_string(), &other.to_string());
    }

    /// Makes some or all other nodes believe that the process of a node has ended. Clients still reach it.
    async fn false_alarm(&self, node: NodeId) {
        let node = self.random_leader().unwrap_or(node);
        let share = [0.5, 1.0][self.draw(2)];
        let mut others = self.cluster().nodes();
        others.retain(|other| *other != node && self.chance(share));
        let text = format!("connections between {node} and [{}] break and are refused", list(&others));
        let set = |rejects| others.iter().for_each(|other| self.cluster().reject(node, *other, rejects));
        self.inject_for([SECOND / 20, 3 * SECOND][self.draw(2)], text, set).await;
    }

    async fn slow_disk(&self, node: NodeId) {
        let longest = Duration::from_millis([20, 100, 1500][self.draw(3)]);
        let set = |slow| {
            if slow { self.cluster().machine(node).latency.set_max(longest) } else { self.restore_disk(node) }
        };
        self.inject_for(8 * SECOND, format!("disk latency of {node} is up to {longest:?}"), set).await;
    }

    async fn full_disk(&self, node: NodeId) {
        let free_bytes = self.draw(60_000) as u64;
        let machine = self.cluster().machine(node);
        let set = |full| {
            if full {
                machine.disks().into_iter().for_each(|disk| disk.limit_space(free_bytes))
            } else {
                self.restore_disk(node)
            }
        };
        let text = format!("disk of {node} is full after {free_bytes} more bytes");
        self.inject_for(8 * SECOND, text, set).await;
    }

    pub(super) fn restore_disk(&self, node: NodeId) {
        let machine = self.cluster().machine(node);
        machine.latency.set_max(Duration::from_millis(2));
        machine.disks().into_iter().for_each(|disk| disk.limit_space(u64::MAX));
    }

    fn disk_error(&self, node: NodeId) {
        let calls = self.draw(6) as u32;
        let sync = self.chance(0.5);
        let snapshots = self.chance(0.2);
        let machine = self.cluster().machine(node);
        let disk = if snapshots { &machine.snapshots } else { &machine.log };
        if sync {
            disk.fail_sync_in(calls)
        } else {
            disk.fail_write_in(calls)
        }
        let call = if sync { "sync" } else { "write" };
        let of = if snapshots { "snapshots" } else { "log" };
        self.note(Kind::Fault, format!("next {call} to the {of} of {node} fails"));
    }

    /// Flips a bit on the disk of a node while it is down. The newest log file is spared, because damage at its end
    /// cannot be told from a torn write. Only a minority of nodes is damaged, because a majority must keep committed
    /// data.
    async fn flip_bit(&self, node: NodeId) {
        // The node may still work for a while, and a command in progress may come to rely on it.
        if !self.may_lose(node) || self.0.commands.get() > 0 {
            return;
        }
        self.0.down.borrow_mut().insert(node);
        self.cluster().crash(node);
        let machine = self.cluster().machine(node);
        let mut log = machine.log.files();
        if let Some(last) = log.iter().rposition(|(name, _)| name.ends_with(".wal")) {
            log.remove(last);
        }
        let log = log.into_iter().map(|file| (&machine.log, file));
        let snapshots = machine.snapshots.files().into_iter().map(|file| (&machine.snapshots, file));
        let files: Vec<_> = log.chain(snapshots).filter(|(_, (_, length))| *length > 0).collect();
        if !files.is_empty() {
            let (disk, (name, length)) = &files[self.draw(files.len())];
            let offset = self.0.random.borrow_mut().u64(0..*length);
            disk.flip_bit(name, offset, self.draw(8) as u8);
            self.0.damaged.borrow_mut().insert(node);
            let text = format!("process of {node} is killed, and a bit flips in {name} at offset {offset}");
            self.note(Kind::Fault, text);
        }
        self.start_later(node).await;
    }

    /// Whether every shard keeps a majority if this node loses its data.
    pub(super) fn may_lose(&self, node: NodeId) -> bool {
        let hit = self.0.damaged.borrow();
        let limit = |nodes: &BTreeSet<NodeId>| (nodes.len().max(1) - 1) / 2;
        let is_spared = |nodes: &BTreeSet<NodeId>| hit.intersection(nodes).count() < limit(nodes);
        let is_free = !self.0.down.borrow().contains(&node) && !hit.contains(&node);
        // The current members count as well as the planned ones. Without a leader they are unknown.
        let may_lose = |shard| {
            let members = self.cluster().members(shard);
            is_spared(&self.cluster().replicas(shard)) && !members.is_empty() && members.iter().all(is_spared)
        };
        is_free && self.cluster().shards().all(may_lose) && self.may_fail(node)
    }

    /// Deletes all data of a node. It comes back with its old ID, and the other nodes must reject it.
    async fn wipe(&self, node: NodeId) {
        if !self.may_lose(node) || self.cluster().map().is_none() {
            return;
        }
        self.0.down.borrow_mut().insert(node);
        self.0.damaged.borrow_mut().insert(node);
        self.note(Kind::Fault, format!("{node} loses all its data"));
        self.cluster().lose_power(node);
        self.cluster().machine(node).wipe();
        if !self.cluster().is_founder(node) {
            // A node that joined later cannot found a cluster.
            self.0.lost.borrow_mut().insert(node);
            return;
        }
        self.start_later(node).await;
    }

    fn leap(&self, node: NodeId) {
        let by = self.random_time([SECOND / 2, 20 * SECOND][self.draw(2)]);
        self.note(Kind::Fault, format!("clock of {node} jumps by {by:?}"));
        if let Some(clock) = &*self.cluster().machine(node).clock.borrow() {
            clock.leap(by);
        }
    }

    pub(super) async fn transfer(&self) {
        let to = self.random_node();
        self.note(Kind::Fault, format!("leadership transfer to {to} requested"));
        let client = self.cluster().start_client("operator", |_| {}).await;
        let client = client.with_shard(self.random_shard()).with_deadline(2 * SECOND);
        let _ = client.transfer_leader(to).await;
    }
}

fn list(nodes: &[NodeId]) -> String {
    nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ")
}
