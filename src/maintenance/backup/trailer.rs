//! The trailer of a backup, which holds its totals, its cluster and its series, so that a directory can be listed
//! without reading whole files.
//! The trailer follows the last part, where all releases ignore it on a restore.

use std::io::{self, Read};

use serde::{Deserialize, Serialize};

use super::series::{Label, Totals};
use super::{BackupError, Reader, Target, unreadable, unwritable};
use crate::logic::messagepack;
use crate::messages::backup::{PART_HEADER_BYTES, Part, frame, unframe};

/// The number of bytes at the end of a file that contain its trailer, or else its last part.
const TAIL_BYTES: u64 = 64 << 10;
/// The last bytes of a trailer. The length of its frame precedes them.
const MAGIC: &[u8] = b"quorate trailer\n";
/// The maximum size of a backup's last part.
const MAX_END_BYTES: usize = PART_HEADER_BYTES + 16;

#[derive(Serialize, Deserialize)]
struct Trailer {
    totals: Totals,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    label: Option<Label>,
}

/// Appends the trailer to a complete backup, unless it would name neither a cluster's ID nor a series.
pub(crate) fn append(out: &mut Target, totals: &Totals, label: Option<&Label>) -> Result<(), BackupError> {
    if label.is_some() || totals.identity.id().is_some() {
        out.writer().write_all(&encode(totals, label)).map_err(unwritable)?;
    }
    out.finish()
}

pub(in crate::maintenance) fn encode(totals: &Totals, label: Option<&Label>) -> Vec<u8> {
    let trailer = Trailer { totals: totals.clone(), label: label.cloned() };
    let framed = frame(&rmp_serde::to_vec_named(&trailer).expect("plain data has a MessagePack form"));
    let length = u32::try_from(framed.len()).expect("a trailer is short");
    [&framed[..], &length.to_le_bytes(), MAGIC].concat()
}

/// Reads what follows the last part of a backup. Returns the totals, if that is an intact trailer.
pub(super) fn read(from: &mut dyn Read) -> Result<Option<Totals>, BackupError> {
    let mut tail = Vec::new();
    from.take(TAIL_BYTES).read_to_end(&mut tail).map_err(unreadable)?;
    Ok(trailer(&tail).map(|trailer| trailer.totals))
}

/// Returns the totals and the label of a backup of `size` bytes, without verifying it. Reads only the two ends of the
/// file, which `open` opens at a given offset.
pub(crate) fn describe(
    size: u64,
    open: impl Fn(u64) -> io::Result<Box<dyn Read>>,
) -> Result<(Totals, Option<Label>), BackupError> {
    let mut tail = Vec::new();
    if size > 0 {
        let from = open(size.saturating_sub(TAIL_BYTES)).map_err(unreadable)?;
        from.take(TAIL_BYTES).read_to_end(&mut tail).map_err(unreadable)?;
    }
    if let Some(Trailer { totals, label }) = trailer(&tail) {
        return Ok((totals, label));
    }
    let keys = keys_at_end(&tail).ok_or_else(|| {
        BackupError::Damaged("it is incomplete, or was not written by `quorate backup`".to_owned())
    })?;
    let mut reader = Reader::new(open(0).map_err(unreadable)?)?;
    let revisions = match reader.part()? {
        Part::Shard { revision, .. } => vec![revision],
        _ => Vec::new(),
    };
    Ok((Totals { cluster: reader.cluster, keys, permanent_keys: keys, revisions, ..Totals::default() }, None))
}

fn trailer(tail: &[u8]) -> Option<Trailer> {
    let (rest, length) = tail.strip_suffix(MAGIC)?.split_last_chunk()?;
    let start = rest.len().checked_sub(u32::from_le_bytes(*length) as usize)?;
    messagepack::from_slice(unframe(&rest[start..])?).ok()
}

/// Returns the number of keys in the last part of a backup without a trailer.
fn keys_at_end(tail: &[u8]) -> Option<u64> {
    (tail.len().saturating_sub(MAX_END_BYTES)..tail.len()).find_map(|start| {
        match messagepack::from_slice(unframe(&tail[start..])?) {
            Ok(Part::End { keys }) => Some(keys),
            _ => None,
        }
    })
}

#[cfg(test)]
mod tests {
    use std::io::{BufWriter, Cursor, Seek};

    use super::*;
    use crate::logic::access::Roster;
    use crate::maintenance::backup::verify;
    use crate::messages::backup::head;

    fn backup(keys: u64, trailer: Option<(&Totals, &Label)>) -> Vec<u8> {
        let mut file = tempfile::tempfile().expect("a file");
        let mut out = Target::File(BufWriter::new(file.try_clone().expect("a handle")));
        let begin = Part::Begin { id: 1, cluster: "db".to_owned() };
        out.writer().write_all(&head(begin, Roster::default())).expect("written");
        out.part(&Part::Shard { shards: 1, revision: 7 }).expect("written");
        out.part(&Part::End { keys }).expect("written");
        trailer.iter().for_each(|(totals, label)| append(&mut out, totals, Some(label)).expect("written"));
        drop(out);
        let mut bytes = Vec::new();
        file.rewind().and_then(|()| file.read_to_end(&mut bytes)).expect("read");
        bytes
    }

    fn described(bytes: &[u8]) -> Option<(Totals, Option<Label>)> {
        let open = |offset| Ok(Box::new(Cursor::new(bytes[offset as usize..].to_vec())) as Box<dyn Read>);
        describe(bytes.len() as u64, open).ok()
    }

    #[test]
    fn a_backup_without_a_trailer_is_described_from_its_parts() {
        for keys in [0, 200, 70_000, u64::MAX] {
            let totals = Totals {
                cluster: "db".to_owned(),
                keys,
                permanent_keys: keys,
                revisions: vec![7],
                ..Totals::default()
            };
            assert_eq!(described(&backup(keys, None)), Some((totals, None)));
        }
    }

    #[test]
    fn each_trailer_is_read_as_it_was_written() {
        seeds::values::check_round_trips(500, |(totals, label): &(Totals, Option<Label>)| {
            trailer(&encode(totals, label.as_ref())).map(|read| (read.totals, read.label)).ok_or("no trailer")
        });
    }

    #[test]
    fn a_trailer_is_ignored_by_a_restore_and_never_misread() {
        let totals = Totals { cluster: "db".to_owned(), revisions: vec![7], ..Totals::default() };
        let label = Label { stores: [1, u64::MAX].into(), series: 5, sequence: 2, ..Label::default() };
        let good = backup(0, Some((&totals, &label)));
        assert_eq!(verify(&good[..]).expect("it is whole"), 0);
        assert_eq!(described(&good), Some((totals, Some(label))));
        let plain = backup(0, None).len();
        for length in (0..good.len()).filter(|length| *length != plain) {
            assert_eq!(described(&good[..length]), None, "{length}");
        }
        for position in plain..good.len() {
            let mut bad = good.clone();
            bad[position] ^= 1;
            assert_eq!(described(&bad), None, "{position}");
        }
    }

    #[test]
    fn the_trailer_of_the_largest_cluster_is_found() {
        let label = Label { stores: (0..4096).map(|node| u64::MAX - node).collect(), ..Label::default() };
        assert!(
            described(&backup(0, Some((&Totals::default(), &label)))).is_some_and(|it| it.1 == Some(label))
        );
    }
}
