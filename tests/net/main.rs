//! Frames, connections and links; and every parser on damaged and made-up bytes.

mod any_packet;
mod codec;
mod engine;
mod fuzz;
mod wire_page;
