//! Tests of the Raft core alone: golden scripts, random schedules, and the scenarios of the MIT 6.5840 labs.

mod cluster;
mod golden;
mod labs;
mod random;
mod show;
mod silence;

// Makes the tests allocate with mimalloc, as the program does.
use counting as _;
