//! Encodes a [`KeyValue`](super::proto::KeyValue) from borrowed bytes.
//!
//! Events and pages of lists are most of what a port sends. As messages of prost, each record would be cloned, and
//! measured again at each level of nesting.

use prost::encoding::{encode_varint, encoded_len_varint};

/// The bytes of a record, and the length of their message.
pub(super) struct Pair<'a> {
    key: &'a [u8],
    /// The revisions of the creation and of the last change, and the version.
    numbers: [u64; 3],
    value: &'a [u8],
    lease: u64,
    length: usize,
}

impl<'a> Pair<'a> {
    pub(super) fn new(key: &'a [u8], numbers: [u64; 3], value: &'a [u8], lease: u64) -> Pair<'a> {
        let of_bytes = |bytes: &[u8]| number_len(bytes.len() as u64) + bytes.len();
        let length = of_bytes(key) + numbers.map(number_len).iter().sum::<usize>() + of_bytes(value);
        Pair { key, numbers, value, lease, length: length + number_len(lease) }
    }

    /// Returns its length as a field of another message.
    pub(super) fn field_len(&self) -> usize {
        field_len(self.length)
    }

    /// Appends it as the field with this number.
    pub(super) fn put_field(&self, field: u8, out: &mut Vec<u8>) {
        begin_field(field, self.length, out);
        put_bytes(1, self.key, out);
        (2..).zip(self.numbers).for_each(|(field, number)| put_number(field, number, out));
        put_bytes(5, self.value, out);
        put_number(6, self.lease, out);
    }
}

/// Returns the length of a field with an integer, which is omitted if it is zero. Field numbers are below 16.
pub(super) fn number_len(number: u64) -> usize {
    if number == 0 { 0 } else { 1 + encoded_len_varint(number) }
}

/// Returns the length of a field whose contents have this length.
pub(super) fn field_len(length: usize) -> usize {
    1 + encoded_len_varint(length as u64) + length
}

pub(super) fn put_number(field: u8, number: u64, out: &mut Vec<u8>) {
    if number != 0 {
        out.push(field << 3);
        encode_varint(number, out);
    }
}

/// Appends what precedes contents of this length.
pub(super) fn begin_field(field: u8, length: usize, out: &mut Vec<u8>) {
    out.push(field << 3 | 2);
    encode_varint(length as u64, out);
}

fn put_bytes(field: u8, bytes: &[u8], out: &mut Vec<u8>) {
    if !bytes.is_empty() {
        begin_field(field, bytes.len(), out);
        out.extend_from_slice(bytes);
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use quorate_logic::kv::Sharding;
    use quorate_logic::kv::op::{Lifetime, Record};

    use crate::logic::keyspace::Keyspace;
    use crate::logic::proto::RangeResponse;

    #[test]
    fn a_page_has_the_bytes_that_prost_would_write() {
        for keys in ["", "port"].map(|name| Keyspace::new(name, Sharding::new(1))) {
            let record = |bit: usize| Record {
                key: keys.key(&vec![b'k'; bit * 3].into()),
                value: vec![b'v'; bit * bit * 5].into(),
                version: u64::MAX >> bit,
                created: (1 << bit) - 1,
                modified: 1 << bit,
                lifetime: if bit < 9 { Lifetime::Forever } else { Lifetime::Lease(keys.lease(1 << bit)) },
            };
            let records: Vec<Record> = (0..64).map(record).chain([Record::default()]).collect();
            let (page, length) = (keys.encode_page(&records), keys.page_len(&records));
            let expected =
                RangeResponse { kvs: keys.key_values(records), ..Default::default() }.encode_to_vec();
            assert!(page == expected && length == expected.len());
        }
    }
}
