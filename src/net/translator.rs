//! Lets an accepted connection serve a client whose requests and responses have another encoding.

use bytes::BytesMut;

use crate::messages::client::{Request, Response};
use crate::messages::wire::Packet;

/// Translates the frames of one connection. Its requests pass the same [gate](super::server::gate) as all others.
pub(crate) trait Translator: Send {
    /// Decodes a frame, given without its header, that is not a [`Packet`]. Returns the request, or the response if
    /// the request cannot be served. `None`: the translator does not know the frame either.
    fn decode(&self, frame: &[u8]) -> Option<Result<Request, Response>>;

    /// Appends the frame for `packet` to `out`, or drops the packet. Returns `false` if it needs no translation.
    fn encode(&self, packet: &Packet, out: &mut BytesMut) -> bool;
}
