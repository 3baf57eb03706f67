//! Why a node has given no answer.
//!
//! The goodbye on the wire, and the released errors that pass it on, contain only a text. This is the only place that
//! interprets the text.

/// The goodbye of a damaged node to a client. Released programs send and recognize this text, so it must not change.
pub(crate) const WAITS_TO_HEAL: &str =
    "the node has lost data, and waits for a majority of the others to heal it";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Absence {
    /// The node runs, but has lost its data.
    WaitsToHeal,
    /// The node may still have its data.
    Unexplained,
}

impl Absence {
    /// Parses the reason of a goodbye, or the text of an error that quotes it.
    pub(crate) fn parse(reason: &str) -> Absence {
        if reason.contains(WAITS_TO_HEAL) { Absence::WaitsToHeal } else { Absence::Unexplained }
    }
}

/// Whether an error text is consistent with no process running at the address. Other errors, such as certificate
/// errors, name their own remedy.
pub(crate) fn may_be_down(reason: &str) -> bool {
    let silence =
        ["timed out after", "Connection timed out", "is unreachable", "No route", "been reached yet"];
    is_port_closed(reason) || silence.iter().any(|words| reason.contains(words))
}

/// Whether the text of an error shows that nothing listens at the address.
pub(crate) fn is_port_closed(reason: &str) -> bool {
    reason.contains("Connection refused")
}
