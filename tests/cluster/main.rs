//! Tests of clusters of real processes: faults, membership changes, upgrades, security and backups.

mod addresses;
mod backup;
mod capacity;
mod disk_faults;
mod etcd;
mod expiry;
mod failover;
mod groups;
mod healing;
mod hostile_clients;
mod http;
mod key_access;
mod members;
mod random_faults;
mod raw_connection;
mod reads;
mod remote;
mod remote_deploys;
mod rsm;
mod security;
mod snapshots;
mod threads;
mod transactions;
mod upgrade;
mod volumes;
mod watches;
