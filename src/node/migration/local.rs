//! Migrates a cluster whose data directories are all on this machine.

use std::collections::BTreeMap;

use quorate_legacy::format1::Piece;

use super::directory::{Directory, State};
use super::plan::{Inputs, Plan};
use super::{Migrated, Migration, admit, cannot_migrate, left_out, read_chunks, summary, unreadable};
use crate::logic::ids::NodeId;
use crate::node::exit::Failure;

impl Migration<'_> {
    /// Migrates all directories. One that is missing is created, with a copy of the data.
    pub(crate) fn run_locally(&self) -> Result<Migrated, Failure> {
        let mut directories = BTreeMap::new();
        for node in self.nodes().difference(&self.without) {
            directories.insert(*node, self.open(*node)?);
        }
        let find = |is_it: fn(&State) -> bool| directories.values().find(|found| is_it(&found.state));
        let Some(old) = find(|state| matches!(state, State::Old(_))) else {
            directories.values().try_for_each(Directory::finish)?;
            return Ok(Migrated::default());
        };
        if find(|state| matches!(state, State::Current)).is_some() {
            let left_out = Some(left_out(old.node, "was left out of the migration"));
            return Ok(Migrated { left_out, ..Migrated::default() });
        }
        let migrated = directories.values().find_map(|found| match &found.state {
            State::Migrated(plan) => Some((found.node, Plan::clone(plan))),
            _ => None,
        });
        let mut nodes = Vec::new();
        let (source, plan) = match migrated {
            Some(migrated) => migrated,
            None => self.convert_locally(&mut directories).inspect(|(node, _)| nodes.push(*node))?,
        };
        let snapshots = directories[&source].migrated()?;
        // An old directory comes last, because only that shows a repetition that there is something to do.
        let mut rest: Vec<_> =
            directories.values_mut().filter(|found| !matches!(found.state, State::Migrated(_))).collect();
        rest.sort_by_key(|found| matches!(found.state, State::Old(_)));
        let mut left_out = None;
        for directory in rest {
            if let Err(failure) = admit(directory, &plan) {
                left_out = Some(failure);
                continue;
            }
            self.adopt(directory, &plan, |each| {
                read_chunks(&snapshots, &plan, each).map_err(cannot_migrate)
            })?;
            nodes.push(directory.node);
        }
        directories.values().try_for_each(Directory::finish)?;
        nodes.sort();
        Ok(Migrated { left_out, ..Migrated::of(&plan, nodes) })
    }

    /// Converts the data, and migrates the first directory. Returns its node.
    fn convert_locally(
        &self,
        directories: &mut BTreeMap<NodeId, Directory>,
    ) -> Result<(NodeId, Plan), Failure> {
        let inputs: Inputs = directories.iter().map(|(node, found)| (*node, summary(found))).collect();
        let sources = self.choose(&inputs)?;
        let staged = directories.get_mut(&sources.converter).expect("it is one of them").stage()?;
        let read = |node, group, _, each: &mut dyn FnMut(Piece) -> bool| {
            let State::Old(old) = &directories[&node].state else { unreachable!("a source has data") };
            old.read(group, each).map_err(|error| unreadable(node, &error))
        };
        let plan = self.convert(inputs, &sources, &read, &staged)?;
        let converter = directories.get_mut(&sources.converter).expect("it is one of them");
        converter.switch(staged, plan.clone())?;
        Ok((sources.converter, plan))
    }
}
