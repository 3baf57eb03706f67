//! Tests of the replicated store in one process: on an in-memory network, and in the simulation.

mod actors;
mod behind;
mod caches;
mod closures;
mod coordinator;
mod embedded;
mod etcd_distance;
mod etcd_locks;
mod etcd_members;
mod etcd_terms;
mod failover;
mod folders;
mod full_disks;
mod health;
mod http;
mod jobs;
mod kit;
mod labs;
mod limits;
mod locks;
mod members;
mod neighbours;
mod once;
mod reads;
mod remote;
mod replaced;
mod restarts;
mod rsm;
mod scale;
mod simulation;
mod slowness;
mod startup;
mod support;
mod transactions;
mod watches;

/// Returns the length of a soak: `long` if the tests draw more seeds than usual, as in `.ci/run seeds`.
fn soak(short: u32, long: u32) -> u32 {
    if seeds::draw(1).count() > 1 { long } else { short }
}
