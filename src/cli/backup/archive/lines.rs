//! Describes the lines of an archive. All times are exact, so that each can be given to `--at`.

use serde_json::{Value, json};

use crate::cli::text::{Keep, aligned, counted, printable, size_text};
use crate::cli::times;
use crate::maintenance::archive::{ArchiveError, Cause, Gap, Line};

/// Returns why a gap cannot be restored.
pub(super) fn reason(cause: Cause) -> String {
    match cause {
        Cause::Lost => "the cluster's history lost changes before a follower had saved them".to_owned(),
        Cause::Late => {
            "no follower was at work; --before, history and undo still have the changes".to_owned()
        }
        Cause::NoBase => "there is no complete base before these changes".to_owned(),
        Cause::Missing(name) => format!("{name} is missing or damaged"),
    }
}

/// Returns a table with one row for each line.
pub(in crate::cli::backup) fn table(lines: &[Line]) -> Result<String, ArchiveError> {
    let mut rows = vec![["FROM", "TO", "CLUSTER", "SIZE", "LINE"].map(str::to_owned)];
    for line in lines {
        let (from, to) = line.index.reach_ms().unzip();
        let [from, to] = [from, to].map(|it| it.map_or("-".to_owned(), times::precise));
        let cluster = printable(&line.about()?.origin.cluster, Keep::Nothing);
        rows.push([from, to, cluster, size_text(bytes(line)), line.place()]);
    }
    Ok(aligned(&rows))
}

fn bytes(line: &Line) -> u64 {
    line.index.names.iter().map(|(_, bytes)| bytes).sum()
}

/// Describes a line with its periods, gaps and bases, as text and as JSON.
pub(in crate::cli::backup) fn describe(line: &Line) -> Result<(String, Value), ArchiveError> {
    let about = line.about()?;
    let place = line.place();
    let files = line.index.names.len() as u64;
    let mut text = format!(
        "{place}: the archive of the cluster {:?}; {} in {}\n{}",
        about.origin.cluster,
        size_text(bytes(line)),
        counted(files, "file"),
        timeline(line)
    );
    let mut bases = Vec::new();
    for base in line.index.bases() {
        let time = base.at.unix_ms;
        text +=
            &format!("\n  base      {}  {}  {}", times::precise(time), size_text(base.bytes), base.name());
        let file = format!("{place}{}", base.name());
        bases.push(json!({"file": file, "time": times::instant(time), "bytes": base.bytes}));
    }
    let span = |from_ms, to_ms| json!({"from": times::instant(from_ms), "to": times::instant(to_ms)});
    let gap = |Gap { from_ms, to_ms, cause }| {
        let mut gap = span(from_ms, to_ms);
        gap["cause"] = json!(match cause {
            Cause::Lost => "lost",
            Cause::Late => "late",
            Cause::NoBase => "no_base",
            Cause::Missing(_) => "missing",
        });
        gap["reason"] = json!(reason(cause));
        gap
    };
    let value = json!({
        "name": line.name, "line": place, "cluster": about.origin.cluster, "shards": about.shards, "files": files,
        "id": about.origin.identity.id().map(|id| format!("{id:016x}")),
        "bytes": bytes(line), "bases": bases,
        "periods": line.index.periods().into_iter().map(|(from, to)| span(from, to)).collect::<Value>(),
        "gaps": line.index.gaps().into_iter().map(gap).collect::<Value>(),
    });
    Ok((text, value))
}

/// Returns the periods and the gaps of a line, in the order of their times.
pub(in crate::cli::backup) fn timeline(line: &Line) -> String {
    let span = |from_ms, to_ms| format!("{} to {}", times::precise(from_ms), times::precise(to_ms));
    let mut rows = Vec::new();
    for (from_ms, to_ms) in line.index.periods() {
        rows.push((from_ms, to_ms, format!("  restores  {}", span(from_ms, to_ms))));
    }
    if rows.is_empty() {
        rows.push((0, 0, "  no time can be restored, because there is no complete base".to_owned()));
    }
    for Gap { from_ms, to_ms, cause } in line.index.gaps() {
        rows.push((from_ms, to_ms, format!("  gap       {}: {}", span(from_ms, to_ms), reason(cause))));
    }
    rows.sort_by_key(|(from_ms, to_ms, _)| (*from_ms, *to_ms));
    Vec::from_iter(rows.into_iter().map(|(.., text)| text)).join("\n")
}
