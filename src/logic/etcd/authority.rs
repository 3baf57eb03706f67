//! Repairs the first request of a connection from etcd's Go client 3.4, and so from `etcdctl endpoint status`.
//!
//! For calls to one member, that client opens a new connection and sends the whole URL as the `:authority` of HTTP/2,
//! which the library h2 rejects. So `://` is replaced by `x--`. Its Huffman code has the same length, so that the frame
//! and the table of HPACK keep their sizes. The port does not use the authority.

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_HEADER: usize = 9;
const HEADERS: u8 = 1;

/// The first request of such a client ends well before this position.
const MAX_BYTES: usize = 4096;

/// The codes of `http` and `https` (RFC 7541, appendix B), with their lengths in bits.
const SCHEMES: [(u64, u32); 2] = [(0x27_4a6b, 22), (0x4e9_4d68, 27)];
/// The codes of `://` and of `x--`, and their length.
const SEPARATOR: u64 = 0x5_c618;
const REPLACEMENT: u64 = 0x7_9596;
const SEPARATOR_BITS: u32 = 19;

/// Looks at all that a client has sent so far. Returns how much of it can be passed on until more has arrived; `None`
/// if the connection needs no further repair.
pub(crate) fn repair(received: &mut [u8]) -> Option<usize> {
    if !received.starts_with(PREFACE) {
        // hyper-util can take a preface that arrives in parts for HTTP/1.
        return PREFACE.starts_with(received).then_some(0);
    }
    let mut start = PREFACE.len();
    while let Some(&[a, b, c, kind, ..]) = received[start..].first_chunk::<FRAME_HEADER>() {
        let end = start + FRAME_HEADER + u32::from_be_bytes([0, a, b, c]) as usize;
        if end > MAX_BYTES {
            return None;
        }
        let Some(payload) = received.get_mut(start + FRAME_HEADER..end) else { break };
        if kind == HEADERS {
            repair_block(payload);
            return None;
        }
        start = end;
    }
    Some(start)
}

/// Knows only the fields that this client sends before the authority, and stops at any other.
fn repair_block(block: &mut [u8]) -> Option<()> {
    let mut position = 0;
    loop {
        position += match *block.get(position..)? {
            // A field of the static table.
            [0x81..=0xbd, ..] => 1,
            // The path, with a short value.
            [0x44 | 0x45, length, ..] if length & 0x7f < 0x7f => 2 + usize::from(length & 0x7f),
            // The authority in Huffman code, with at least eight bytes.
            [0x41, 0x88..=0xfe, ..] => break,
            _ => return None,
        };
    }
    let first = block[position + 2..].first_chunk_mut::<8>()?;
    let bits = u64::from_be_bytes(*first);
    let unused = SCHEMES.into_iter().find_map(|(scheme, length)| {
        let unused = u64::BITS - length - SEPARATOR_BITS;
        (bits >> unused == (scheme << SEPARATOR_BITS) | SEPARATOR).then_some(unused)
    })?;
    *first = (bits ^ ((SEPARATOR ^ REPLACEMENT) << unused)).to_be_bytes();
    Some(())
}
