//! Holds the present program to what its releases have written and offered. See "Keep releases working" in
//! docs/internals/testing.md.

mod archive;
mod breaks;
mod chart;
mod commands;
mod compare;
mod config;
mod data;
mod diary;
mod each_release;
mod echo;
mod interfaces;
mod messagepack;
mod old_data;
mod paths;
mod recorded;
mod relay;
mod relay_tls;
mod remote;
mod replay;
mod rise;
mod sample;
mod wire;
