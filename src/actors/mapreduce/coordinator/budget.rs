//! Limits the size of a response to a worker.

use std::collections::BTreeMap;

use super::active::Sources;
use crate::logic::mapreduce::record::JobId;
use crate::logic::mapreduce::report::WorkerOutputs;
use crate::messages::mapreduce::{Order, TaskInput};

/// The maximum size of the orders in a response, in bytes. The first order is sent in any case. A frame holds 16 MiB.
const MAX_BYTES: usize = 4 << 20;

/// The encoded size of a worker, split or order without its text. Rather too high than too low.
const OVERHEAD: usize = 128;
/// The maximum encoded size of the index of a map task with its attempt.
const MAP_BYTES: usize = 11;

/// Returns the first orders that fit into a response, and the sources of their jobs, which may be large. The worker
/// reports again after starting these attempts, and gets the rest.
pub(super) fn fit_into_response(
    mut orders: Vec<Order>,
    sources: &Sources,
) -> (Vec<Order>, Vec<(JobId, Vec<WorkerOutputs>)>) {
    let mut bytes = 0;
    let mut used: BTreeMap<JobId, &Vec<WorkerOutputs>> = BTreeMap::new();
    let fitting = orders.iter().take_while(|order| {
        let is_first = bytes == 0;
        bytes += order_bytes(order);
        let job = order.work.job;
        let needs_sources = order.input == TaskInput::Partition && !used.contains_key(&job);
        let new = if needs_sources { sources.get(&job).and_then(Option::as_ref) } else { None };
        bytes += new.map_or(0, |sources| sources_bytes(sources));
        let fits = is_first || bytes <= MAX_BYTES;
        if fits && let Some(sources) = new {
            used.insert(job, sources);
        }
        fits
    });
    let fitting = fitting.count();
    orders.truncate(fitting);
    (orders, used.into_iter().map(|(job, sources)| (job, sources.clone())).collect())
}

fn order_bytes(order: &Order) -> usize {
    let input = match &order.input {
        TaskInput::Split(split) => OVERHEAD + split.encoded_len(),
        TaskInput::Partition => 0,
        TaskInput::Accepted(numbers) => numbers.len() * (size_of::<u32>() + 1),
    };
    OVERHEAD + input
}

fn sources_bytes(sources: &[WorkerOutputs]) -> usize {
    sources.iter().map(|outputs| OVERHEAD + outputs.address.len() + outputs.maps.len() * MAP_BYTES).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logic::mapreduce::job::{Attempt, TaskId};
    use crate::logic::mapreduce::record::WorkerId;
    use crate::logic::mapreduce::report::Work;

    /// Returns an order for a reduce task.
    fn order(job: u64, partition: u32) -> Order {
        let attempt = Attempt { task: TaskId::reduce(partition), number: 1 };
        Order { work: Work { job: JobId(job), attempt }, input: TaskInput::Partition }
    }

    /// Returns the locations of this many map outputs on 100 workers.
    fn sources(maps: u32) -> Option<Vec<WorkerOutputs>> {
        let outputs = |worker| WorkerOutputs {
            worker: WorkerId(u64::MAX - u64::from(worker)),
            address: "worker-17.example:47101".into(),
            maps: (worker..maps).step_by(100).map(|map| (u32::MAX - map, u32::MAX)).collect(),
        };
        Some((0..100).map(outputs).collect())
    }

    fn encoded(value: &impl serde::Serialize) -> usize {
        rmp_serde::to_vec_named(value).expect("plain data can be written").len()
    }

    #[test]
    fn all_reducers_of_a_large_job_fit_into_a_response() {
        let orders: Vec<Order> = (0..64).map(|partition| order(1, partition)).collect();
        let (fitting, locations) = fit_into_response(orders, &[(JobId(1), sources(100_000))].into());
        assert_eq!((fitting.len(), locations.len()), (64, 1), "the locations are sent once");
    }

    #[test]
    fn the_orders_of_many_large_jobs_are_distributed_over_several_responses() {
        let all: Vec<Order> = (0..32).map(|job| order(job, 7)).collect();
        let sources: Sources = (0..32).map(|job| (JobId(job), sources(100_000))).collect();
        let mut sent = 0;
        while sent < all.len() {
            let response = fit_into_response(all[sent..].to_vec(), &sources);
            assert!(!response.0.is_empty(), "every response contains an order");
            assert_eq!(response.0.len(), response.1.len());
            assert!(encoded(&response) < 8 << 20, "{} bytes", encoded(&response));
            sent += response.0.len();
        }
    }

    #[test]
    fn sizes_are_not_underestimated() {
        assert!(encoded(&order(1, u32::MAX)) <= order_bytes(&order(1, u32::MAX)));
        for maps in [0, 1, 1000] {
            let sources = sources(maps).expect("they are known");
            assert!(encoded(&sources) <= sources_bytes(&sources));
        }
    }
}
