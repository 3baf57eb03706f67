//! The threads on which the shards and the connections of a node run.
//!
//! A message to another thread costs a wake-up, which is more than processing it. So work is spread only over
//! processors that the node has to itself, and never over more threads than that.

use actix_supervision::Place;

/// The maximum number of threads by default. All shards share one log, which more threads would only wait for.
const MAX_THREADS: usize = 16;

/// A node with one data shard needs this many processors to gain from a thread for it: the third is for the log.
const PROCESSORS_FOR_ONE_SHARD: usize = 3;

/// The threads of a node. Dropping this stops them: actix would keep them until the process ends.
pub(crate) struct Threads {
    /// The places of the shards, at least one.
    pub shards: Vec<Place>,
    /// The places of accepted connections. The first is the main thread, which also runs everything else.
    pub connections: Vec<Place>,
}

impl Threads {
    /// Starts the threads. `arbiters` is `runtime.arbiters`.
    pub fn start(arbiters: u32, processors: usize, shards: u32) -> Threads {
        let (for_shards, for_connections) = further_threads(arbiters, processors, shards);
        let start = |count| (0..count).map(|_| Place::On(actix::Arbiter::new().handle()));
        Threads {
            shards: if for_shards == 0 { vec![Place::Here] } else { start(for_shards).collect() },
            connections: [Place::Here].into_iter().chain(start(for_connections)).collect(),
        }
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        for place in self.shards.iter().chain(&self.connections) {
            if let Place::On(arbiter) = place {
                arbiter.stop();
            }
        }
    }
}

/// Returns the numbers of threads for shards and for connections, besides the main thread.
fn further_threads(arbiters: u32, processors: usize, shards: u32) -> (usize, usize) {
    match arbiters {
        0 if processors < 2 || (shards == 1 && processors < PROCESSORS_FOR_ONE_SHARD) => (0, 0),
        0 => {
            // A request costs its connection about as much as its shard. Clients with a connection each cost more, so a
            // few shards can keep twice as many threads for connections busy.
            let threads = processors.min(MAX_THREADS);
            let for_shards = threads.div_ceil(2).min(shards as usize);
            let for_connections = (threads / 2).min(2 * for_shards);
            (for_shards, for_connections - 1)
        }
        1 => (0, 0),
        many => (many as usize, 0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_follows_the_processors_and_the_shards() {
        let by_processors = |shards| [0, 1, 2, 3, 4, 8, 64].map(|count| further_threads(0, count, shards));
        assert_eq!(by_processors(1), [(0, 0), (0, 0), (0, 0), (1, 0), (1, 1), (1, 1), (1, 1)]);
        assert_eq!(by_processors(16), [(0, 0), (0, 0), (1, 0), (2, 0), (2, 1), (4, 3), (8, 7)]);
    }

    #[test]
    fn a_configured_number_does_not_depend_on_the_machine() {
        assert_eq!([1, 2, 5].map(|arbiters| further_threads(arbiters, 8, 16)), [(0, 0), (2, 0), (5, 0)]);
    }
}
