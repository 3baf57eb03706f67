//! Finds the version of etcd that has written the files.
//!
//! No file names the program. Each of these signs gives a lower bound, so the highest one counts:
//!
//! * The *cluster version* is the lowest among the members, or 3.0 until the leader has heard from all of them. After a
//!   crash, it may be only in the log.
//! * The *storage version* follows the cluster version, since 3.6.
//! * Only 3.7 leaves out the kind of a normal entry.

use std::fmt;

use super::Error;
use super::entries::Request;
use super::snapshot::Snapshot;
use super::wal::Wal;
use crate::logic::proto::stored::ClusterRequest;

/// A version of etcd without its patch number, which the files lack. The default precedes all versions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version {
    major: u32,
    minor: u32,
}

impl Version {
    /// What a cluster records while it does not know its version.
    const UNDECIDED: Version = Version { major: 3, minor: 0 };
    pub const V3_6: Version = Version { major: 3, minor: 6 };
    pub const V3_7: Version = Version { major: 3, minor: 7 };
    /// The last version whose rules `replay` knows.
    pub const NEWEST: Version = Version::V3_7;

    /// Parses a text such as `3.6.0`, and refuses a version that is not known.
    fn known(text: &[u8]) -> Result<Version, Error> {
        let mut numbers = str::from_utf8(text).unwrap_or_default().split('.').map(str::parse::<u32>);
        if let (Some(Ok(major)), Some(Ok(minor))) = (numbers.next(), numbers.next()) {
            let version = Version { major, minor };
            if version <= Version::NEWEST {
                return Ok(version);
            }
        }
        Err(Error::UnknownVersion(text[..text.len().min(32)].escape_ascii().to_string()))
    }

    pub fn of_database(database: &mut Snapshot<'_>) -> Result<Version, Error> {
        let mut version = Version::default();
        for (bucket, key) in [("meta", "storageVersion"), ("cluster", "clusterVersion")] {
            // The migration to 3.6 first adds an empty storage version.
            if let Some(text) = database.value(bucket, key)?.filter(|text| !text.is_empty()) {
                version = version.max(Version::known(&text)?);
            }
        }
        Ok(version)
    }

    /// Returns what the log shows. The entries up to `applied` may precede a downgrade.
    pub fn of_log(wal: &Wal, applied: u64) -> Result<Version, Error> {
        let mut version = if wal.omits_kind { Version::V3_7 } else { Version::default() };
        for entry in wal.entries.iter().filter(|entry| entry.index > applied) {
            if let Ok(Request::Cluster(ClusterRequest::SetVersion(set))) = Request::of(entry) {
                version = version.max(Version::known(&set.version)?);
            }
        }
        Ok(version)
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self <= Version::UNDECIDED {
            return f.write_str("not recorded");
        }
        write!(f, "{}.{}", self.major, self.minor)
    }
}
