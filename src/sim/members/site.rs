//! A machine that runs a member as `quorate etcd` does.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::rc::Rc;

use crate::actors::shard::observer::ObserverHandle;
use crate::client::ClientOptions;
use crate::logic::ids::NodeId;
use crate::maintenance::check::NodeData;
use crate::maintenance::recover::Recovery;
use crate::net::memory::MemoryNetwork;
use crate::node::assembly::Node;
use crate::node::config::Config;
use crate::node::exit::{Failure, OUTDATED, REMOVED};
use crate::node::platform::environment::Environment;
use crate::node::process::join::enter;
use crate::node::process::member::{Bootstrap, FirstStart};
use crate::sim::machine::Machine;
use crate::sim::process::ProcessTasks;
use crate::sim::trace::{Kind, Who};
use crate::sim::watch::Watch;

const FIRST_PEER_PORT: u16 = 2380;

/// The wall clock at the start of a run, in microseconds since 1970.
const START_US: u64 = 1_800_000_000_000_000;

pub(super) struct Site {
    /// The name of the member, and that of its host.
    pub(super) name: String,
    config: Config,
    /// `None` while the machine is a spare.
    flags: RefCell<Option<Bootstrap>>,
    /// The peer ports on which it listens from its next start on. The last is the newest.
    pub(super) ports: RefCell<Vec<u16>>,
    tasks: RefCell<Option<ProcessTasks>>,
    host: Rc<Host>,
}

/// What a site shares with its process.
struct Host {
    machine: Machine,
    watch: Watch,
    /// The node that owns the data.
    node: Cell<Option<NodeId>>,
    is_up: Cell<bool>,
    is_retired: Cell<bool>,
    /// Whether the member has stopped because of a recovery.
    is_outdated: Cell<bool>,
}

impl Site {
    pub(super) fn new(
        number: u64,
        seed: u64,
        network: &MemoryNetwork,
        config: &Config,
        watch: &Watch,
    ) -> Site {
        let name = format!("m{number}");
        let mut config = config.clone();
        config.member.name.clone_from(&name);
        config.member.client_urls = vec![format!("http://{name}:2379")];
        config.etcd.address = format!("{name}:2379");
        config.cluster.nodes.clear();
        let host = Rc::new(Host {
            machine: Machine::new(seed, network.host(&name), ObserverHandle::default()),
            watch: watch.clone(),
            node: Cell::new(None),
            is_up: Cell::new(false),
            is_retired: Cell::new(false),
            is_outdated: Cell::new(false),
        });
        let ports = RefCell::new(vec![FIRST_PEER_PORT]);
        Site { name, config, flags: RefCell::default(), ports, tasks: RefCell::default(), host }
    }

    pub(super) fn client_address(&self) -> String {
        self.config.etcd.address.clone()
    }

    pub(super) fn url(&self, port: u16) -> String {
        format!("http://{}:{port}", self.name)
    }

    pub(super) fn peer_urls(&self) -> Vec<String> {
        self.ports.borrow().iter().map(|port| self.url(*port)).collect()
    }

    /// Sets the flags that say how a member without data finds its cluster.
    pub(super) fn install(&self, flags: Bootstrap) {
        *self.flags.borrow_mut() = Some(flags);
    }

    /// Whether these flags have a URL at which the other member listens.
    pub(super) fn can_find(&self, other: &Site) -> bool {
        let flags = self.flags.borrow();
        let listed = flags.as_ref().and_then(|flags| flags.members.get(&other.name));
        listed.is_some_and(|urls| urls.iter().any(|url| other.peer_urls().contains(url)))
    }

    /// Whether it has stored a map, and so no longer needs its flags to find the cluster.
    pub(super) fn has_map(&self) -> bool {
        self.host.machine.files.map().is_some()
    }

    pub(super) fn is_spare(&self) -> bool {
        self.flags.borrow().is_none()
    }

    /// Whether it has been a member, and may still be one.
    pub(super) fn is_in_service(&self) -> bool {
        !self.is_spare() && !self.host.is_retired.get()
    }

    pub(super) fn is_up(&self) -> bool {
        self.host.is_up.get()
    }

    pub(super) fn is_outdated(&self) -> bool {
        self.host.is_outdated.get()
    }

    /// Returns a machine with a copy of the data of this stopped member, at the addresses of the site `number`.
    pub(super) fn copy(&self, number: u64, network: &MemoryNetwork) -> Site {
        assert!(!self.is_up(), "a copy needs a stopped member");
        let mut copy = Site::new(number, self.host.machine.random(), network, &self.config, &self.host.watch);
        copy.host.machine.restore_volume(&self.host.machine.copy_volume());
        copy.host.node.set(self.host.node.get());
        copy.ports = self.ports.clone();
        copy.flags = self.flags.clone();
        copy
    }

    /// Starts the process, unless it is running or the site is not in service.
    pub(super) fn start(&self) {
        if !self.is_in_service() || self.is_up() {
            return;
        }
        let Some(flags) = self.flags.borrow().clone() else { return };
        self.crash();
        let mut config = self.config.clone();
        let address = |port: &u16| format!("{}:{port}", self.name);
        config.listen.further_addresses = self.ports.borrow().iter().map(address).collect();
        config.listen.address = config.listen.further_addresses.pop().expect("a member has a port");
        let tasks = ProcessTasks::start();
        let host = self.host.clone();
        let name = self.name.clone();
        host.is_up.set(true);
        host.watch.note(Who::World, Kind::Heal, format!("{name} starts"));
        drop(tasks.spawn(async move {
            let Err(failure) = host.run(config, &flags).await;
            host.watch.note(Who::World, Kind::End, format!("{name} exits with code {}", failure.code));
            host.is_up.set(false);
            host.is_outdated.set(failure.code == OUTDATED);
            if [REMOVED, OUTDATED].contains(&failure.code) {
                host.is_retired.set(true);
            }
        }));
        *self.tasks.borrow_mut() = Some(tasks);
    }

    /// Kills the process.
    pub(super) fn crash(&self) {
        if let Some(tasks) = self.tasks.take() {
            tasks.kill();
            self.host.machine.process_ended();
        }
        self.host.is_up.set(false);
    }

    pub(super) fn lose_power(&self) {
        self.crash();
        self.host.machine.power_failed();
    }

    pub(super) fn lose_disk(&self) {
        self.crash();
        self.host.machine.wipe();
    }

    /// Switches the machine off for good.
    pub(super) fn retire(&self) {
        self.crash();
        self.host.is_retired.set(true);
    }

    /// Does what `--force-new-cluster` does while all other members are down.
    pub(super) fn recover(&self) -> Result<(), Failure> {
        assert!(!self.is_up(), "a recovery needs a stopped member");
        let Host { machine, watch, node, .. } = &*self.host;
        let node = node.get().expect("the member has run");
        let data =
            NodeData::read(node, machine.files.clone(), machine.log.clone(), machine.snapshots.clone())?;
        Recovery::of(data)?
            .forgetting_others()
            .execute_at(START_US + watch.now().as_micros() as u64, &BTreeSet::new())
            .map(drop)
    }
}

impl Host {
    /// Runs the member until it fails.
    async fn run(&self, mut config: Config, flags: &Bootstrap) -> Result<Infallible, Failure> {
        let node = match self.machine.files.map().zip(self.node.get()) {
            Some((map, node)) => {
                flags.resume(&mut config, map.cluster.clone());
                node
            }
            None => match flags.configure(&mut config)? {
                FirstStart::Found(node) => node,
                FirstStart::Join => self.join(&mut config).await?,
            },
        };
        self.node.set(Some(node));
        Err(Node::start_in(&self.machine, &config, node).await?.failed().await)
    }

    async fn join(&self, config: &mut Config) -> Result<NodeId, Failure> {
        let machine = &self.machine;
        let mut options = ClientOptions::new(std::mem::take(&mut config.cluster.join));
        options.transport = machine.transport();
        options.seed = Some(machine.random());
        let address = config.node.address.clone();
        let (cluster, node) = enter(config, options, address, machine.store(), None, &*machine.files).await?;
        config.cluster.id = cluster;
        Ok(node)
    }
}
