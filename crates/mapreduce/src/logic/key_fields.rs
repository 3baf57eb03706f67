//! Parts of keys, as `sort -t SEPARATOR -k FIELD` selects them, and the order of keys by them.

use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use super::job::Job;
use super::options::JobOptions;
use super::order::KeyOrder;

/// A part of a key, and its order. It is written like the argument of `sort -k`: `START[,END]`, where a position is
/// `FIELD[.BYTE]`, optionally followed by `n` (numeric) and `r` (reverse). Both numbers count from 1.
///
/// ```
/// use quorate_mapreduce::logic::key_fields::KeyField;
///
/// let second_descending: KeyField = "2,2nr".parse()?;
/// assert_eq!(second_descending.to_string(), "2,2nr");
/// # Ok::<(), String>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyField {
    start: Position,
    /// `None`: the end of the key.
    end: Option<Position>,
    order: KeyOrder,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Position {
    field: u32,
    /// 0: the start or the end of the field.
    byte: u32,
}

impl KeyField {
    /// All of a key.
    #[doc(hidden)]
    pub const WHOLE: Self = Self {
        start: Position { field: 1, byte: 0 },
        end: None,
        order: KeyOrder { numeric: false, reverse: false },
    };

    /// Returns the number of the highest field that it names.
    #[doc(hidden)]
    pub fn last_field(self) -> u32 {
        self.end.map_or(0, |end| end.field).max(self.start.field)
    }

    /// Returns the part of a key. It is empty if the key is too short. As with `sort`, a position may count bytes
    /// beyond the end of its field.
    fn select<'a>(&self, key: &'a [u8], separator: &[u8]) -> &'a [u8] {
        let field = skip_fields(key, 0, self.start.field - 1, separator);
        let start = field.saturating_add(self.start.byte.saturating_sub(1) as usize);
        let Some(end) = self.end else { return key.get(start..).unwrap_or_default() };
        let last = match end.field.checked_sub(self.start.field) {
            Some(more) => skip_fields(key, field, more, separator),
            None => skip_fields(key, 0, end.field - 1, separator),
        };
        let end = match end.byte {
            0 => find(&key[last..], separator).map_or(key.len(), |at| last + at),
            byte => last.saturating_add(byte as usize).min(key.len()),
        };
        key.get(start..end).unwrap_or_default()
    }
}

/// Returns the start of the field that is `count` fields after the one at `from`, or the end of the text.
fn skip_fields(text: &[u8], from: usize, count: u32, separator: &[u8]) -> usize {
    let next = |at: usize, _| Some(at + find(&text[at..], separator)? + separator.len());
    (0..count).try_fold(from, next).unwrap_or(text.len())
}

/// Returns the position of the first separator. An empty one separates nothing.
#[inline]
pub(super) fn find(text: &[u8], separator: &[u8]) -> Option<usize> {
    match separator {
        [] => None,
        [byte] => text.iter().position(|other| other == byte),
        _ => memchr::memmem::find(text, separator),
    }
}

impl FromStr for KeyField {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut order = KeyOrder::default();
        let mut position = |text: &str, lowest_byte: u32| {
            let numbers = text.trim_end_matches(['n', 'r']);
            order.numeric |= text.contains('n');
            order.reverse |= text.contains('r');
            let number = |text: &str, lowest: u32| text.parse().ok().filter(|number| *number >= lowest);
            Some(match numbers.split_once('.') {
                Some((field, byte)) => {
                    Position { field: number(field, 1)?, byte: number(byte, lowest_byte)? }
                }
                None => Position { field: number(numbers, 1)?, byte: 0 },
            })
        };
        let positions = match text.split_once(',') {
            Some((start, end)) => position(start, 1).zip(position(end, 0).map(Some)),
            None => position(text, 1).map(|start| (start, None)),
        };
        let (start, end) = positions.ok_or_else(|| {
            format!(
                "{text:?} is not a valid key field; write the first and the last field, counted from 1, and n for \
                 numeric or r for reverse order, such as 1,1 or 2,2nr"
            )
        })?;
        Ok(Self { start, end, order })
    }
}

impl fmt::Display for KeyField {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let position = |Position { field, byte }| match byte {
            0 => field.to_string(),
            _ => format!("{field}.{byte}"),
        };
        let end = self.end.map(|end| format!(",{}", position(end))).unwrap_or_default();
        let numeric = if self.order.numeric { "n" } else { "" };
        let reverse = if self.order.reverse { "r" } else { "" };
        write!(f, "{}{end}{numeric}{reverse}", position(self.start))
    }
}

/// Several parts of keys, with the separator between fields.
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct KeyFields {
    pub(super) fields: Vec<KeyField>,
    pub(super) separator: String,
}

impl KeyFields {
    fn new(separator: &str, fields: &[KeyField]) -> Self {
        Self { fields: fields.to_vec(), separator: separator.to_owned() }
    }

    /// Returns the parts of a key.
    pub(super) fn select<'a>(&self, key: &'a [u8]) -> impl Iterator<Item = &'a [u8]> {
        self.fields.iter().map(move |field| field.select(key, self.separator.as_bytes()))
    }
}

impl Job {
    /// Sorts keys by these parts, like `LC_ALL=C sort -t SEPARATOR -k FIELD...`. A part without an order of its own has
    /// that of [`Job::order`]. Keys with equal parts are in the order of their bytes, which `order.reverse` reverses.
    pub fn sort_by_fields(&mut self, separator: &str, fields: &[KeyField]) {
        self.options.sort_keys = Some(KeyFields::new(separator, fields));
    }

    /// Sends keys in which these parts are equal to the same reducer. [`Job::partitioning`] must be the default.
    pub fn partition_by_fields(&mut self, separator: &str, fields: &[KeyField]) {
        self.options.partition_keys = Some(KeyFields::new(separator, fields));
    }
}

/// The order of the keys of a job, with its options. It is a total order in which only identical keys are equal.
#[derive(Clone, Debug, Default)]
pub(crate) enum Order {
    /// By their bytes.
    #[default]
    Bytes,
    /// Another order of whole keys.
    Whole(KeyOrder),
    /// By parts, the last of which is the whole key.
    Fields(Arc<KeyFields>),
}

impl Order {
    /// Returns the order of a job with these options.
    pub(crate) fn of(job: &Job, options: &JobOptions) -> Self {
        let Some(mut keys) = options.sort_keys.clone() else { return job.order.into() };
        if keys.fields.is_empty() {
            return job.order.into();
        }
        for field in keys.fields.iter_mut().filter(|field| field.order == KeyOrder::default()) {
            field.order = job.order;
        }
        keys.fields.push(KeyField { order: KeyOrder { numeric: false, ..job.order }, ..KeyField::WHOLE });
        Self::Fields(Arc::new(keys))
    }

    /// Compares two keys.
    #[inline]
    pub(crate) fn compare(&self, a: &[u8], b: &[u8]) -> Ordering {
        match self {
            Self::Bytes => a.cmp(b),
            _ => self.compare_other(a, b),
        }
    }

    #[inline(never)]
    fn compare_other(&self, a: &[u8], b: &[u8]) -> Ordering {
        match self {
            Self::Bytes => a.cmp(b),
            Self::Whole(order) => order.compare(a, b),
            Self::Fields(keys) => {
                let compare = |field: &KeyField| {
                    field.order.compare_values(
                        field.select(a, keys.separator.as_bytes()),
                        field.select(b, keys.separator.as_bytes()),
                    )
                };
                keys.fields.iter().map(compare).find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
            }
        }
    }

    /// Returns a number that decides most comparisons, as [`KeyOrder::prefix`] does.
    #[inline]
    pub(crate) fn prefix(&self, key: &[u8]) -> u64 {
        match self {
            Self::Bytes => KeyOrder::default().prefix(key),
            _ => self.other_prefix(key),
        }
    }

    #[inline(never)]
    fn other_prefix(&self, key: &[u8]) -> u64 {
        match self {
            Self::Bytes => KeyOrder::default().prefix(key),
            Self::Whole(order) => order.prefix(key),
            Self::Fields(keys) => {
                keys.fields[0].order.prefix(keys.fields[0].select(key, keys.separator.as_bytes()))
            }
        }
    }
}

impl From<KeyOrder> for Order {
    fn from(order: KeyOrder) -> Self {
        if order == KeyOrder::default() { Self::Bytes } else { Self::Whole(order) }
    }
}
