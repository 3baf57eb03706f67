//! Holds the present program to what its releases have written and offered. See "Keep releases working" in
//! docs/internals/testing.md.

mod archive;
mod chart;
mod commands;
mod compare;
mod config;
mod data;
mod diary;
mod each_release;
mod echo;
mod first_protocol;
mod interfaces;
mod messagepack;
mod old_commands;
mod old_data;
mod old_protocol;
mod old_settings;
mod paths;
mod recorded;
mod relay;
mod relay_tls;
mod remote;
mod replay;
mod sample;
mod wire;
