//! The processes of the members: which of them live, and their CPU time and memory.

use std::path::PathBuf;

/// The unit of the times in `/proc/PID/stat`.
const TICKS_PER_S: f64 = 100.0;

/// Memory has stopped growing if its peak in the last third of the time is at most this multiple of the earlier peak.
const GROWTH: f64 = 1.1;

pub struct Members {
    pub endpoints: Vec<String>,
    /// The file with their process IDs.
    pub pids: PathBuf,
}

impl Members {
    /// Returns the process of a member; `None` from before it is killed until it is back.
    pub fn pid(&self, member: usize) -> Option<u32> {
        let text = std::fs::read_to_string(&self.pids).ok()?;
        text.split_whitespace().nth(member)?.parse().ok().filter(|pid| *pid != 0)
    }

    fn living(&self) -> impl Iterator<Item = u32> {
        (0..self.endpoints.len()).filter_map(|member| self.pid(member))
    }
}

/// What the members have used since the start of a measurement.
pub struct Usage {
    pub processor_s: f64,
    /// For each sample, the mean resident memory of the living members.
    pub memory_mib: Vec<f64>,
    /// The CPU time of each process at the last sample.
    last: Vec<(u32, f64)>,
}

impl Usage {
    pub fn new(members: &Members) -> Usage {
        Usage { processor_s: 0.0, memory_mib: Vec::new(), last: processor_times(members) }
    }

    pub fn sample(&mut self, members: &Members) {
        let times = processor_times(members);
        for (pid, seconds) in &times {
            let before = self.last.iter().find(|(other, _)| other == pid);
            self.processor_s += seconds - before.map_or(0.0, |(_, seconds)| *seconds);
        }
        self.last = times;
        let sizes: Vec<f64> = members.living().filter_map(resident_mib).collect();
        self.memory_mib.push(sizes.iter().sum::<f64>() / sizes.len().max(1) as f64);
    }

    pub fn still_grows(&self) -> bool {
        let (earlier, last) = self.memory_mib.split_at(self.memory_mib.len() * 2 / 3);
        highest(last) > GROWTH * highest(earlier)
    }
}

pub fn highest(samples: &[f64]) -> f64 {
    samples.iter().copied().fold(0.0, f64::max)
}

fn processor_times(members: &Members) -> Vec<(u32, f64)> {
    let of = |pid| {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        // The user time and the system time are the 12th and the 13th field after the name.
        let ticks = stat.rsplit_once(')')?.1.split_whitespace().skip(11).take(2);
        Some((pid, ticks.filter_map(|ticks| ticks.parse::<f64>().ok()).sum::<f64>() / TICKS_PER_S))
    };
    members.living().filter_map(of).collect()
}

fn resident_mib(pid: u32) -> Option<f64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let kib: f64 = status.split_once("VmRSS:")?.1.split_whitespace().next()?.parse().ok()?;
    Some(kib / 1024.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steady_growth_is_noticed_but_not_a_sawtooth() {
        let grows =
            |memory_mib: Vec<f64>| Usage { processor_s: 0.0, memory_mib, last: Vec::new() }.still_grows();
        assert!(grows((0..600).map(|second| 300.0 + f64::from(second) / 4.0).collect()));
        assert!(!grows((0..600).map(|second| 300.0 + f64::from(second % 60)).collect()));
    }
}
