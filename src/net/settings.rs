//! Network settings.

use std::time::Duration;

/// The limits and timeouts of connections. `Default` returns the defaults of a node's configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NetSettings {
    /// The maximum frame size in bytes, without the header. A snapshot chunk and a full append must fit.
    pub max_frame: usize,
    /// The time limit for connecting.
    pub connect_timeout: Duration,
    /// The time limit for the handshake.
    pub handshake_timeout: Duration,
    /// A ping is sent after nothing was received for this duration.
    pub ping_after: Duration,
    /// The connection is closed after nothing was received, or no byte could be written, for this duration.
    pub idle_timeout: Duration,
    /// The maximum number of packets in the send queue of a connection.
    pub queue_packets: usize,
    /// The maximum number of bytes in the send queue of a connection.
    pub queue_bytes: usize,
    /// Frames are written in batches of about this many bytes.
    pub write_batch: usize,
    /// The maximum pause before the first attempt to redial. Each pause is random, up to its maximum (full jitter).
    pub retry_first: Duration,
    /// The maximum pause doubles with each failure, up to this limit.
    pub retry_cap: Duration,
    /// The maximum number of connections that a node accepts.
    pub max_connections: usize,
    /// The maximum number of unanswered requests of a connection.
    pub max_in_flight: usize,
}

impl Default for NetSettings {
    fn default() -> Self {
        NetSettings {
            // Holds the largest transaction. Clients have the same limit, so a node alone cannot raise it.
            max_frame: 16 << 20,
            connect_timeout: Duration::from_secs(1),
            handshake_timeout: Duration::from_secs(2),
            ping_after: Duration::from_secs(1),
            idle_timeout: Duration::from_secs(4),
            // Only bounds the overhead of tiny packets: with more than 2 KiB each, the bytes are the limit.
            queue_packets: 16_384,
            queue_bytes: 32 << 20,
            write_batch: 128 << 10,
            // A restarted process is up after about this time. One that was down for long is found within a second.
            retry_first: Duration::from_millis(30),
            retry_cap: Duration::from_secs(1),
            max_connections: 100_000,
            // Clients of this crate keep to the same number, and wait above it.
            max_in_flight: 1024,
        }
    }
}
