//! The kinds of faults that a simulation can inject.

use std::collections::BTreeSet;
use std::str::FromStr;

use clap::ValueEnum;

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Fault {
    /// The process of one node or of all nodes is killed and restarted.
    Crash,
    /// One machine or all of them lose power. Data that was not synced is lost entirely, partly or not at all.
    Power,
    /// Like `Power`, but during a write.
    Torn,
    /// An actor panics.
    Panic,
    /// An actor stalls for a while.
    Hang,
    /// A process is paused for a while.
    Freeze,
    /// The network splits into two sides.
    Partition,
    /// Traffic from one node to another is blocked, but not the other way.
    OneWay,
    /// The latency between two nodes is high.
    SlowLink,
    /// Raft messages are lost.
    Loss,
    /// Raft messages are duplicated.
    Duplicate,
    /// Raft messages are reordered.
    Reorder,
    /// Connections break, and new ones may be refused for a while.
    Reset,
    /// A disk is slow.
    SlowDisk,
    /// A disk is full.
    FullDisk,
    /// A sync or a write fails.
    DiskError,
    /// A bit of a file flips while its node is down.
    BitFlip,
    /// The monotonic clock of a node jumps forward.
    ClockLeap,
    /// The monotonic clocks of the nodes run at different rates.
    ClockRate,
    /// The leader transfers its leadership.
    Transfer,
    /// A node loses all its data.
    Wipe,
    /// An operator changes the nodes and replica groups, and machines fail for good.
    Replace,
}

impl Fault {
    /// Its name on the command line.
    pub fn name(self) -> String {
        self.to_possible_value().expect("every fault has a name").get_name().to_owned()
    }
}

/// The kinds of faults from which a simulation selects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Faults {
    /// Each seed selects some of all kinds. With fewer kinds, each has a greater effect.
    All,
    /// Exactly these kinds.
    Only(BTreeSet<Fault>),
}

impl Faults {
    /// Selects the kinds for one run.
    pub fn draw(&self, random: &mut fastrand::Rng) -> Vec<Fault> {
        match self {
            Faults::All => {
                let share = random.f64();
                let all = Fault::value_variants().iter().copied();
                all.filter(|_| random.f64() < share.max(0.15)).collect()
            }
            Faults::Only(kinds) => kinds.iter().copied().collect(),
        }
    }

    /// Selects the kinds for a scenario that supports only some.
    pub(super) fn draw_among(&self, supported: &[Fault], random: &mut fastrand::Rng) -> Vec<Fault> {
        self.draw(random).into_iter().filter(|kind| supported.contains(kind)).collect()
    }

    /// Like [`draw_among`](Self::draw_among), but `All` selects every supported kind.
    pub(super) fn all_among(&self, supported: &[Fault], random: &mut fastrand::Rng) -> Vec<Fault> {
        // `All` draws too, because tests pin the runs of seeds.
        let drawn = self.draw_among(supported, random);
        if *self == Faults::All { supported.to_vec() } else { drawn }
    }
}

impl FromStr for Faults {
    type Err = String;

    /// Parses `all`, `none`, or a comma-separated list of names.
    fn from_str(text: &str) -> Result<Self, String> {
        let kind = |name: &str| {
            Fault::from_str(name.trim(), false).map_err(|_| {
                let names = Fault::value_variants().iter().map(|fault| fault.name());
                format!(
                    "unknown fault {name:?}; use all, none, or some of {}",
                    names.collect::<Vec<_>>().join(", ")
                )
            })
        };
        match text {
            "all" => Ok(Faults::All),
            "none" => Ok(Faults::Only(BTreeSet::new())),
            _ => text.split(',').map(kind).collect::<Result<_, _>>().map(Faults::Only),
        }
    }
}

impl std::fmt::Display for Faults {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Faults::All => f.write_str("all"),
            Faults::Only(kinds) if kinds.is_empty() => f.write_str("none"),
            Faults::Only(kinds) => {
                let names: Vec<String> = kinds.iter().map(|kind| kind.name()).collect();
                f.write_str(&names.join(","))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fault_names_round_trip() {
        let all = Faults::Only(Fault::value_variants().iter().copied().collect());
        assert_eq!(all.to_string().parse(), Ok(all));
        for text in ["all", "none", "crash,one-way"] {
            assert_eq!(text.parse::<Faults>().expect("kinds").to_string(), text);
        }
        let wrong = "crash,flood".parse::<Faults>().expect_err("an unknown name");
        assert!(wrong.contains("\"flood\"") && wrong.contains("partition"), "{wrong}");
    }
}
