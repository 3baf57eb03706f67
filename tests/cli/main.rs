//! Tests of the `quorate` binary: its commands, configuration, README and examples.

mod actors;
mod backups;
mod binary;
mod config;
mod deletions;
mod deployment;
mod election;
mod examples;
mod habits;
mod help;
mod input;
mod launcher;
mod live;
mod lock;
mod lock_processes;
mod neighbours;
mod operations;
mod python;
mod readme;
mod restarts;
mod retyping;
mod runbooks;
mod sim;
mod stalled;
mod undo;
mod watch;
