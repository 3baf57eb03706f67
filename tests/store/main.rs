//! Tests of the replicated store in one process: on an in-memory network, and in the simulation.

mod behind;
mod caches;
mod closures;
mod coordinator;
mod embedded;
mod etcd_distance;
mod etcd_locks;
mod failover;
mod health;
mod http;
mod jobs;
mod labs;
mod locks;
mod members;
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
