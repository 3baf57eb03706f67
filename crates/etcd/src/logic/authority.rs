//! Overwrites the `:authority` of every request of HTTP/2, while the bytes of a connection pass through.
//!
//! Clients of gRPC put a URL or a list of endpoints into that field. etcd ignores it, and so does the port, but the
//! library h2 resets a call whose authority is not one host.
//!
//! The new value has as many bytes as the old one, so frames keep their lengths. It has no more characters, so the
//! table of HPACK (RFC 7541) keeps every entry that the client can refer to: indexes count from the newest entry.

/// The first bytes of a connection of HTTP/2.
pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

const FRAME_HEADER: usize = 9;
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;
const PRIORITY_BYTES: usize = 5;

const NAME: &[u8] = b":authority";
const NAME_IN_HUFFMAN_CODE: &[u8] = b"\xb8\x3b\x53\x39\xec\x32\x7d\x7f";
const STATIC_INDEX: usize = 1;
const FIRST_DYNAMIC_INDEX: usize = 62;

/// Follows the frames of a connection. It needs no buffer, and leaves it to h2 to refuse malformed input.
/// The default is the state between two frames.
#[derive(Debug, Default)]
pub struct Repair {
    header: [u8; FRAME_HEADER],
    /// The number of bytes in `header`.
    filled: usize,
    /// What is left of the frame, in this order: the length of its padding, bytes to skip, fields, and padding.
    has_padding_length: bool,
    skipped: usize,
    block: usize,
    padding: usize,
    fields: Fields,
}

impl Repair {
    /// Returns the state for a new connection.
    pub fn before_preface() -> Repair {
        Repair { skipped: PREFACE.len(), ..Repair::default() }
    }

    /// Repairs the next bytes of the connection. Returns the number of frames with data that begin in them.
    pub fn apply(&mut self, mut bytes: &mut [u8]) -> usize {
        let mut data_frames = 0;
        while let Some(&first) = bytes.first() {
            let mut used = 1;
            if std::mem::take(&mut self.has_padding_length) {
                self.padding = usize::from(first).min(self.block);
                self.block -= self.padding;
            } else if self.skipped > 0 {
                used = self.skipped.min(bytes.len());
                self.skipped -= used;
            } else if self.block > 0 {
                used = self.block.min(bytes.len());
                self.block -= used;
                self.fields.apply_all(&mut bytes[..used]);
            } else if self.padding > 0 {
                self.padding -= 1;
            } else {
                used = (FRAME_HEADER - self.filled).min(bytes.len());
                self.header[self.filled..][..used].copy_from_slice(&bytes[..used]);
                self.filled = (self.filled + used) % FRAME_HEADER;
                if self.filled == 0 {
                    data_frames += usize::from(self.begin_frame() == DATA);
                }
            }
            bytes = &mut bytes[used..];
        }
        data_frames
    }

    /// Returns the kind of the frame.
    fn begin_frame(&mut self) -> u8 {
        let [a, b, c, kind, flags, ..] = self.header;
        let mut length = u32::from_be_bytes([0, a, b, c]) as usize;
        self.has_padding_length = kind == HEADERS && flags & PADDED != 0 && length > 0;
        length -= usize::from(self.has_padding_length);
        self.skipped = match kind {
            HEADERS if flags & PRIORITY != 0 => length.min(PRIORITY_BYTES),
            HEADERS | CONTINUATION => 0,
            _ => length,
        };
        self.block = length - self.skipped;
        kind
    }
}

/// Follows the fields in the headers of a connection.
#[derive(Debug, Default)]
struct Fields {
    next: Part,
    /// The integer that is being read, which becomes the length of a string.
    number: usize,
    /// The position in an integer that goes on, in bits.
    shift: Option<u32>,
    /// The position in a string, in bytes.
    position: usize,
    is_huffman: bool,
    /// Whether the name of the field is that of the authority, as far as it is known.
    is_authority: bool,
    /// Whether the field enters the dynamic table.
    is_indexed: bool,
    /// A bit for each entry of the dynamic table that is an authority, from the newest one. The table has 4,096 bytes,
    /// and an entry at least 32.
    authorities: u128,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum Part {
    #[default]
    Start,
    /// The index of a whole field, or the size of the table.
    OtherNumber,
    NameIndex,
    NameLength,
    Name,
    ValueLength,
    Value,
}

impl Fields {
    fn apply_all(&mut self, bytes: &mut [u8]) {
        let mut at = 0;
        while at < bytes.len() {
            // Only the last byte of another value changes the state.
            if self.next == Part::Value && !self.is_authority {
                let skipped = (self.number - self.position).min(bytes.len() - at) - 1;
                self.position += skipped;
                at += skipped;
            }
            self.apply(&mut bytes[at]);
            at += 1;
        }
    }

    fn apply(&mut self, byte: &mut u8) {
        match (self.next, self.shift) {
            (_, Some(shift)) => {
                // h2 refuses longer integers.
                self.number = self.number.saturating_add(usize::from(*byte & 0x7f) << shift.min(21));
                self.shift = (*byte & 0x80 != 0).then(|| shift.saturating_add(7));
            }
            (Part::Name, None) => {
                self.is_authority &= self.name().get(self.position) == Some(&*byte);
                self.position += 1;
            }
            (Part::Value, None) => {
                if self.is_authority {
                    *byte = if self.is_huffman { filler(self.position, self.number) } else { b'x' };
                }
                self.position += 1;
            }
            (Part::NameLength | Part::ValueLength, None) => {
                self.is_huffman = *byte & 0x80 != 0;
                self.begin_number(*byte, 0x7f);
            }
            (Part::Start | Part::OtherNumber | Part::NameIndex, None) => {
                let (part, mask) = match *byte {
                    0x80.. => (Part::OtherNumber, 0x7f),
                    0x40.. => (Part::NameIndex, 0x3f),
                    0x20.. => (Part::OtherNumber, 0x1f),
                    _ => (Part::NameIndex, 0x0f),
                };
                self.next = part;
                self.is_indexed = *byte & 0xc0 == 0x40;
                self.begin_number(*byte, mask);
            }
        }
        if self.shift.is_none() {
            self.advance();
        }
    }

    fn name(&self) -> &'static [u8] {
        if self.is_huffman { NAME_IN_HUFFMAN_CODE } else { NAME }
    }

    fn begin_number(&mut self, byte: u8, mask: u8) {
        self.number = usize::from(byte & mask);
        self.shift = (byte & mask == mask).then_some(0);
        self.position = 0;
    }

    /// Goes to the next part if this one is complete.
    fn advance(&mut self) {
        self.next = match self.next {
            Part::Start | Part::OtherNumber => Part::Start,
            Part::NameIndex if self.number == 0 => Part::NameLength,
            Part::NameIndex => {
                self.is_authority = match self.number.checked_sub(FIRST_DYNAMIC_INDEX) {
                    Some(age) => age < u128::BITS as usize && (self.authorities >> age) & 1 == 1,
                    None => self.number == STATIC_INDEX,
                };
                Part::ValueLength
            }
            Part::NameLength => {
                self.is_authority = self.number == self.name().len();
                if self.number == 0 { Part::ValueLength } else { Part::Name }
            }
            Part::Name if self.position < self.number => Part::Name,
            Part::Name => Part::ValueLength,
            Part::ValueLength | Part::Value if self.position < self.number => Part::Value,
            Part::ValueLength | Part::Value => {
                if self.is_indexed {
                    self.authorities = (self.authorities << 1) | u128::from(self.is_authority);
                }
                Part::Start
            }
        };
    }
}

/// Returns a byte of a string of `length` bytes in the Huffman code of HPACK, with as few characters as possible.
///
/// It repeats `~` (1111111111101), because no character of a URL or of a list of addresses has a longer code. If eight
/// bits or more are left, `X` (11111100) follows. The rest is padding, which consists of ones.
fn filler(position: usize, length: usize) -> u8 {
    const TILDE_BITS: u64 = 13;
    let bits = 8 * length as u64;
    let tildes_end = bits - bits % TILDE_BITS;
    let is_zero = |bit: u64| match bit.checked_sub(tildes_end) {
        None => bit % TILDE_BITS == 11,
        Some(rest) => bits - tildes_end >= 8 && matches!(rest, 6 | 7),
    };
    (0..8).fold(0, |byte, bit| (byte << 1) | u8::from(!is_zero(8 * position as u64 + bit)))
}
