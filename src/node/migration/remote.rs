//! Migrates the directory of one node, together with the same command on the other machines.
//!
//! The commands exchange what their directories contain. When one has heard from all, and its log is the newest, it
//! converts the data. The others copy the result from any node that has it. A migrated node waits until the others are
//! migrated, too, because they need its copy.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io;
use std::thread::sleep;
use std::time::{Duration, Instant};

use quorate_legacy::format1::Piece;

use super::directory::{Directory, State};
use super::exchange::{Exchange, Offer, Reply, Request, Served};
use super::plan::{Inputs, Plan};
use super::{Migrated, Migration, names, summary, unreadable};
use crate::logic::ids::NodeId;
use crate::net::transport::TcpTransport;
use crate::node::exit::Failure;
use crate::node::security::{check_exposure, node_transport};

/// The pause between two rounds of requests to the other nodes.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The migration of one directory.
struct Remote<'a> {
    migration: &'a Migration<'a>,
    exchange: Exchange,
    directory: Directory,
    /// How long to wait for a node that does not take part.
    timeout: Duration,
    /// When the nodes that this one waits for last answered.
    since: Instant,
    /// The reason to wait that was reported last.
    reported: String,
}

impl Migration<'_> {
    /// Migrates the directory of `node`, and listens for the others as that node would. Fails if it has to wait for
    /// another node for longer than `timeout`.
    pub(crate) fn run_with_peers(&self, node: NodeId, timeout: Duration) -> Result<Migrated, Failure> {
        let address = self.config.listen_address(node).unwrap_or_else(|| self.address(node).to_owned());
        check_exposure(&address, &self.config.security)?;
        let transport = node_transport(TcpTransport::shared(), &self.config.security)?;
        let directory = self.open(node)?;
        let old = match &directory.state {
            State::Current => return Ok(Migrated::default()),
            State::Old(old) => Some(old.clone()),
            State::Migrated(_) => None,
            State::Empty => {
                self.report.step(&format!(
                    "{} has no data; {node} gets a copy from the others",
                    directory.path.display()
                ));
                None
            }
        };
        let cluster = self.config.cluster.id.clone();
        let without = self.without.clone();
        let offer = Offer { cluster, node, without, data: summary(&directory), plan: None };
        let mut served = Served { offer, old, snapshots: None, confirmed: [node].into() };
        publish(&directory, &mut served)?;
        let exchange = Exchange::listen(transport, &address, served)
            .map_err(|error| Failure::unavailable(format!("{node} cannot listen on {address}: {error}")))?;
        Remote {
            migration: self,
            exchange,
            directory,
            timeout,
            since: Instant::now(),
            reported: String::new(),
        }
        .run()
    }
}

/// Offers the new snapshot instead of the old data, if the directory is migrated.
fn publish(directory: &Directory, served: &mut Served) -> Result<(), Failure> {
    if let State::Migrated(plan) = &directory.state {
        (served.old, served.snapshots) = (None, Some(directory.migrated()?));
        served.offer.plan = Some(Plan::clone(plan));
    }
    Ok(())
}

impl Remote<'_> {
    fn run(mut self) -> Result<Migrated, Failure> {
        let plan = loop {
            if let State::Migrated(plan) = &self.directory.state {
                break Plan::clone(plan);
            }
            match self.attempt()? {
                None => publish(&self.directory, &mut self.exchange.served())?,
                Some(reason) if self.wait(&reason) => {}
                Some(reason) => {
                    let node = self.directory.node;
                    return Err(Failure::unavailable(format!(
                        "timed out {reason}. The data of {node} is unchanged"
                    )));
                }
            }
        };
        let mut migrated = Migrated::of(&plan, vec![self.directory.node]);
        match self.serve_others(&plan) {
            None => self.directory.finish()?,
            Some(missing) => migrated.notes.push(format!(
                "{missing} did not confirm the migration; if it is incomplete there, repeat the command there and here \
                 before you start any node"
            )),
        }
        Ok(migrated)
    }

    /// Migrates the directory if that is possible now. Otherwise returns what it waits for.
    fn attempt(&mut self) -> Result<Option<String>, Failure> {
        let migration = self.migration;
        let own = self.exchange.served().offer.clone();
        let mut inputs: Inputs = [(own.node, own.data)].into();
        let mut problems: Vec<String> = Vec::new();
        let mut plans = BTreeMap::new();
        for node in migration.nodes().difference(&own.without).filter(|node| **node != own.node) {
            match self.ask(*node) {
                Ok(Offer { plan: Some(plan), .. }) => drop(plans.insert(*node, plan)),
                // With different nodes to choose from, two of them could convert.
                Ok(offer) if offer.without != own.without => {
                    problems
                        .push(format!("{node}, which has another --without; use the same on all machines"));
                }
                Ok(offer) => drop(inputs.insert(*node, offer.data)),
                Err(problem) => problems.push(problem),
            }
        }
        if !plans.is_empty() {
            return self.copy(&plans);
        }
        if !problems.is_empty() {
            return Ok(Some(format!("waiting for {}", problems.join("; and for "))));
        }
        let sources = migration.choose(&inputs)?;
        if sources.converter != own.node {
            // It answers, so it may take as long as it needs.
            self.since = Instant::now();
            return Ok(Some(format!("waiting for {} to convert the data", sources.converter)));
        }
        let staged = self.directory.stage()?;
        let lost = Cell::new(None);
        let read = |node, group, last, each: &mut dyn FnMut(Piece) -> bool| match &self.directory.state {
            State::Old(old) if node == own.node => {
                old.read(group, each).map_err(|error| unreadable(node, &error))
            }
            _ => {
                let each = |reply| if let Reply::Piece(piece) = reply { each(piece) } else { false };
                let fetched =
                    self.exchange.fetch(migration.address(node), &Request::Group(group, last), each);
                fetched.map_err(|error| {
                    lost.set(Some(format!("waiting for group {group} from {node} ({error})")));
                    Failure::unavailable(format!("cannot get group {group} from {node}: {error}"))
                })
            }
        };
        let converted = migration.convert(inputs, &sources, &read, &staged);
        // The command on the other machine may be repeated.
        if let Some(reason) = lost.take() {
            return Ok(Some(reason));
        }
        let plan = converted?;
        self.directory.switch(staged, plan).map(|()| None)
    }

    /// Copies the snapshot from the first of these migrated nodes that can send it.
    fn copy(&mut self, plans: &BTreeMap<NodeId, Plan>) -> Result<Option<String>, Failure> {
        let mut problem = None;
        for (node, plan) in plans {
            let address = self.migration.address(*node);
            let mut broken = None;
            let adopted = self.migration.adopt(&mut self.directory, plan, |each| {
                let each = |reply| if let Reply::Chunk(chunk) = reply { each(chunk) } else { false };
                let fetched = self.exchange.fetch(address, &Request::Snapshot, each);
                fetched.map_err(|error| Failure::unavailable(broken.insert(error.to_string()).clone()))
            });
            match broken {
                Some(error) => problem = Some(format!("waiting for a copy of the data from {node}: {error}")),
                None => return adopted.map(|()| None),
            }
        }
        Ok(problem)
    }

    /// Waits until the other nodes are migrated. Returns their names if that takes too long.
    fn serve_others(&mut self, plan: &Plan) -> Option<String> {
        self.since = Instant::now();
        let nodes = self.migration.nodes();
        let unconfirmed = |exchange: &Exchange| -> Vec<NodeId> {
            let confirmed = exchange.served().confirmed.clone();
            let is_waiting = |node: &NodeId| !confirmed.contains(node) && nodes.contains(node);
            plan.inputs.keys().copied().filter(is_waiting).collect()
        };
        loop {
            for node in unconfirmed(&self.exchange) {
                if self.ask(node).is_ok_and(|offer| offer.plan.is_none()) {
                    self.since = Instant::now();
                }
            }
            let missing = names(&unconfirmed(&self.exchange));
            if missing.is_empty() {
                return None;
            }
            if !self.wait(&format!(
                "{} is migrated; waiting for {missing} to copy the data (press Ctrl-C if that is done)",
                self.directory.node
            )) {
                return Some(missing);
            }
        }
    }

    /// Returns the offer of a node. The error names the node, and says what to do.
    fn ask(&self, node: NodeId) -> Result<Offer, String> {
        let address = self.migration.address(node);
        match self.exchange.offer(address) {
            Ok(offer) if (offer.node, &offer.cluster) == (node, &self.migration.config.cluster.id) => {
                Ok(offer)
            }
            Ok(offer) => {
                Err(format!("{node}, but {address} is {} of cluster {:?}", offer.node, offer.cluster))
            }
            Err(error) if error.kind() == io::ErrorKind::InvalidData => Err(format!(
                "{node} at {address} ({error}): if the node runs, stop it, and run `quorate migrate` there. If it was \
                 migrated without this node, replace this one with `quorate node --join HOST:PORT --data \
                 NEW_DIR --replace {}`",
                self.directory.node.0
            )),
            Err(error) => Err(format!(
                "{node} at {address} ({error}): run `quorate migrate` there, too. If its machine is lost, add \
                 `--without {}` on all others",
                node.0
            )),
        }
    }

    /// Reports the reason to wait if it is new, and pauses. Returns `false` if the time is over.
    fn wait(&mut self, reason: &str) -> bool {
        if self.reported != reason {
            self.migration.report.step(reason);
            reason.clone_into(&mut self.reported);
        }
        sleep(POLL_INTERVAL);
        self.since.elapsed() < self.timeout
    }
}
