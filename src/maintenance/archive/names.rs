//! The file names of a line. Each name says which part of the cluster's history the file covers, so one listing
//! describes the whole line.

use std::fmt;

use crate::logic::kv::op::Revision;

/// The position of a consistent cut in a line. Cuts are ordered by the sum of their revisions. The time breaks ties,
/// which occur when only leases or users have changed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    /// The sum of the revisions of all shards.
    pub sum: u128,
    pub unix_ms: u64,
}

impl Position {
    pub(crate) fn new(revisions: impl IntoIterator<Item = Revision>, unix_ms: u64) -> Position {
        Position { sum: revisions.into_iter().map(u128::from).sum(), unix_ms }
    }

    fn parse(text: &str) -> Option<Position> {
        let (unix_ms, sum) = text.split_once('-')?;
        Some(Position { sum: sum.parse().ok()?, unix_ms: unix_ms.parse().ok()? })
    }
}

/// The time comes first, so that other tools list the files from the oldest to the newest.
impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:013}-{}", self.unix_ms, self.sum)
    }
}

/// The interval after `from`, up to and including `to`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Span {
    pub from: Position,
    pub to: Position,
}

/// The name of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Name {
    /// An ordinary backup. `followed_s` is the [pruning clock](super::claim::Claim::followed_ms) when it was completed.
    Base {
        at: Position,
        followed_s: u64,
    },
    Changes(Span),
    /// An empty marker file: the line begins here, and earlier files are being deleted.
    Start(Position),
    /// An empty marker file: the cluster's history dropped these changes before a follower read them.
    Lost(Span),
    /// An empty marker file: the line contains these changes, but no consistent cut between them.
    Late(Span),
    /// An empty marker file: a follower has seen that nothing changed between a point and a later time.
    Idle(Span),
}

impl Name {
    /// Parses a file name. Returns `None` unless it has exactly the form that a follower writes.
    pub(crate) fn parse(text: &str) -> Option<Name> {
        let (stem, extension) = text.split_once('.')?;
        let (first, second) = stem.split_once('_').unwrap_or((stem, ""));
        let first = Position::parse(first)?;
        let span = || Position::parse(second).filter(|to| first < *to).map(|to| Span { from: first, to });
        let name = match extension {
            "backup" => Name::Base { at: first, followed_s: second.parse().ok()? },
            "changes" => Name::Changes(span()?),
            "start" => Name::Start(first),
            "lost" => Name::Lost(span()?),
            "late" => Name::Late(span()?),
            "idle" => Name::Idle(span().filter(|span| span.from.sum == span.to.sum)?),
            _ => return None,
        };
        (name.to_string() == text).then_some(name)
    }

    /// Returns the last position that the file concerns.
    pub(crate) fn end(self) -> Position {
        match self {
            Name::Base { at, .. } | Name::Start(at) => at,
            Name::Changes(span) | Name::Lost(span) | Name::Late(span) | Name::Idle(span) => span.to,
        }
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Name::Base { at, followed_s } => write!(f, "{at}_{followed_s}.backup"),
            Name::Changes(Span { from, to }) => write!(f, "{from}_{to}.changes"),
            Name::Start(at) => write!(f, "{at}.start"),
            Name::Lost(Span { from, to }) => write!(f, "{from}_{to}.lost"),
            Name::Late(Span { from, to }) => write!(f, "{from}_{to}.late"),
            Name::Idle(Span { from, to }) => write!(f, "{from}_{to}.idle"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_exact_forms_are_names() {
        let span =
            Span { from: Position::new([1, 2], 1_798_761_601_000), to: Position::new([u64::MAX; 2], 7) };
        let base = Name::Base { at: span.from, followed_s: 9 };
        assert_eq!(base.to_string(), "1798761601000-3_9.backup");
        let idle = Name::Idle(Span { from: span.from, to: Position { unix_ms: u64::MAX, ..span.from } });
        for name in
            [base, idle, Name::Changes(span), Name::Start(span.to), Name::Lost(span), Name::Late(span)]
        {
            assert_eq!(Name::parse(&name.to_string()), Some(name));
            assert_eq!(Name::parse(&format!("{name}.part")), None);
            assert_eq!(Name::parse(&format!("+{name}")), None);
        }
        assert_eq!(Name::parse(&Name::Changes(Span { from: span.to, to: span.from }).to_string()), None);
    }
}
