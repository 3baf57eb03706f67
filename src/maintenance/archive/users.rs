//! Finds the newest users that a line knows.

use super::ArchiveError;
use super::format::Block;
use super::line::Line;
use crate::logic::access::Roster;
use crate::maintenance::backup::Reader;

impl Line {
    /// Returns the users and roles at the end of the intact files, if these have any.
    pub(crate) fn last_users(&mut self) -> Result<Option<Roster>, ArchiveError> {
        self.avoiding_damage(|line| {
            let base = line.index.bases().next_back();
            let files = line.index.runs.iter().flat_map(|run| &run.files);
            for file in files.rev().take_while(|file| base.is_none_or(|base| base.at < file.span.to)) {
                let mut users = None;
                let mut points = line.read(*file)?;
                while points.next()?.is_some() {
                    while let Some(block) = points.block()? {
                        if let Block::Users(newer) = block {
                            users = Some(*newer);
                        }
                    }
                }
                if users.is_some() {
                    return Ok(users);
                }
            }
            let Some(base) = base else { return Ok(None) };
            let reader =
                Reader::new(line.open(base.name())?).map_err(|error| line.unreadable(base.name(), error))?;
            Ok(Some(reader.whole_roster()))
        })
    }
}
