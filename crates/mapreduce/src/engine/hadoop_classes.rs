//! The Java classes that jobs of Hadoop Streaming name instead of commands: the identity mapper, and `aggregate`.

use std::collections::BTreeMap;
use std::fmt::NumBuffer;

use super::function::{Emit, FunctionResult, Functions, Mapper, Record, Reducer, Values};
use crate::logic::streaming::cut;
use quorate_logic::kv::quoted;

/// The mapper that emits each line with its offset as the key, or divides it at the separator in its argument.
pub const IDENTITY: &str = "identity";
/// The reducer for keys `FUNCTION:ID`.
pub const AGGREGATE: &str = "aggregate";
/// The combiner that goes with it.
pub const AGGREGATE_COMBINER: &str = "aggregate-combiner";

pub(super) fn register(functions: &mut Functions) {
    functions.mapper(IDENTITY, |args: &[String]| Ok(Identity { separator: args.first().cloned() }));
    functions.reducer(AGGREGATE, |_: &[String]| Ok(Aggregate { is_combiner: false }));
    functions.reducer(AGGREGATE_COMBINER, |_: &[String]| Ok(Aggregate { is_combiner: true }));
}

struct Identity {
    separator: Option<String>,
}

impl Mapper for Identity {
    fn map(&mut self, record: &Record<'_>, out: &mut dyn Emit) -> FunctionResult {
        match &self.separator {
            Some(separator) => {
                let (key, value) = cut(record.line, separator.as_bytes(), 1);
                out.emit(key, value);
            }
            None => out.emit(record.offset.format_into(&mut NumBuffer::new()).as_bytes(), record.line),
        }
        Ok(())
    }
}

const FUNCTIONS: &str = "LongValueSum, LongValueMax, LongValueMin, DoubleValueSum, StringValueMax, StringValueMin, \
                         UniqValueCount, ValueHistogram";

/// Applies the function that a key names to its values. The reducer writes the key without the name.
struct Aggregate {
    is_combiner: bool,
}

impl Reducer for Aggregate {
    fn reduce(&mut self, key: &[u8], values: &mut dyn Values, out: &mut dyn Emit) -> FunctionResult {
        let unknown = || format!("a key must begin with one of {FUNCTIONS}, and a colon");
        let colon = key.iter().position(|byte| *byte == b':').ok_or_else(unknown)?;
        let result = match key[..colon].to_ascii_lowercase().as_slice() {
            b"longvaluesum" => fold(values, long, i64::wrapping_add)?.to_string().into_bytes(),
            b"longvaluemax" => fold(values, long, i64::max)?.to_string().into_bytes(),
            b"longvaluemin" => fold(values, long, i64::min)?.to_string().into_bytes(),
            // Hadoop's sum begins with 0, so it is never -0.
            b"doublevaluesum" => java_text(0.0 + fold(values, double, |a, b| a + b)?).into_bytes(),
            b"stringvaluemax" => fold(values, |value| Ok(value.to_vec()), Ord::max)?,
            b"stringvaluemin" => fold(values, |value| Ok(value.to_vec()), Ord::min)?,
            b"uniqvaluecount" => {
                let distinct = count(values, |value| Ok((value, 1)))?;
                if self.is_combiner {
                    distinct.keys().for_each(|value| out.emit(key, value));
                    return Ok(());
                }
                distinct.len().to_string().into_bytes()
            }
            b"valuehistogram" => {
                let counts = count(values, with_count)?;
                if self.is_combiner {
                    for (value, count) in counts {
                        out.emit(key, &[value, format!("\t{count}").into_bytes()].concat());
                    }
                    return Ok(());
                }
                histogram(counts.into_values().collect()).into_bytes()
            }
            _ => return Err(unknown().into()),
        };
        out.emit(if self.is_combiner { key } else { &key[colon + 1..] }, &result);
        Ok(())
    }
}

/// Why the values of a key cannot be aggregated.
#[derive(Debug, thiserror::Error)]
enum ValueError {
    #[error("the key has no value")]
    Missing,
    #[error("{0} is not a 64-bit integer")]
    NotInteger(String),
    #[error("{0} is not a number")]
    NotNumber(String),
}

fn fold<T>(
    values: &mut dyn Values,
    parse: impl Fn(&[u8]) -> Result<T, ValueError>,
    combine: impl Fn(T, T) -> T,
) -> Result<T, ValueError> {
    let mut result = parse(values.next().ok_or(ValueError::Missing)?)?;
    while let Some(value) = values.next() {
        result = combine(result, parse(value)?);
    }
    Ok(result)
}

/// Returns how often each value occurs.
fn count(
    values: &mut dyn Values,
    parse: impl Fn(&[u8]) -> Result<(&[u8], i64), ValueError>,
) -> Result<BTreeMap<Vec<u8>, i64>, ValueError> {
    let mut counts = BTreeMap::<Vec<u8>, i64>::new();
    while let Some(value) = values.next() {
        let (value, more) = parse(value)?;
        match counts.get_mut(value) {
            Some(count) => *count = count.wrapping_add(more),
            None => drop(counts.insert(value.to_vec(), more)),
        }
    }
    Ok(counts)
}

/// Parses `VALUE` or `VALUE TAB COUNT`.
fn with_count(text: &[u8]) -> Result<(&[u8], i64), ValueError> {
    match text.iter().rposition(|byte| *byte == b'\t') {
        Some(tab) => Ok((&text[..tab], long(&text[tab + 1..])?)),
        None => Ok((text, 1)),
    }
}

fn long(text: &[u8]) -> Result<i64, ValueError> {
    String::from_utf8_lossy(text).parse().map_err(|_| ValueError::NotInteger(quoted(text)))
}

fn double(text: &[u8]) -> Result<f64, ValueError> {
    String::from_utf8_lossy(text).trim().parse().map_err(|_| ValueError::NotNumber(quoted(text)))
}

/// Returns the number of counts, and their minimum, median, maximum, mean and standard deviation.
fn histogram(mut counts: Vec<i64>) -> String {
    counts.sort_unstable();
    let (Some(least), Some(most)) = (counts.first(), counts.last()) else { return "0".to_owned() };
    let number = counts.len();
    let mean = counts.iter().copied().fold(0, i64::wrapping_add) as f64 / number as f64;
    let squares: f64 = counts.iter().map(|count| *count as f64 - mean).map(|error| error * error).sum();
    let deviation = java_text((squares / number as f64).sqrt());
    format!("{number}\t{least}\t{}\t{most}\t{}\t{deviation}", counts[number / 2], java_text(mean))
}

/// Formats a number like Java's `Double.toString`.
fn java_text(number: f64) -> String {
    let with_point =
        |digits: &str| if digits.contains('.') { digits.to_owned() } else { format!("{digits}.0") };
    if number == 0.0 || (1e-3..1e7).contains(&number.abs()) {
        return with_point(&number.to_string());
    }
    let text = format!("{number:e}");
    match text.split_once('e') {
        Some((digits, exponent)) => format!("{}E{exponent}", with_point(digits)),
        None => text.replace("inf", "Infinity"),
    }
}
