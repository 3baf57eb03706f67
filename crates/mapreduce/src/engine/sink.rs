//! Receives the pairs that functions emit.

use std::fmt::NumBuffer;

use super::function::Emit;
use crate::logic::failure::TaskFailure;

/// Receives pairs and counters.
pub(super) trait Sink {
    /// Adds a pair.
    fn push(&mut self, key: &[u8], value: &[u8]) -> Result<(), TaskFailure>;

    /// Adds a pair with a number as its value.
    #[inline]
    fn push_number(&mut self, key: &[u8], number: u64) -> Result<(), TaskFailure> {
        self.push(key, number.format_into(&mut NumBuffer::new()).as_bytes())
    }

    /// Adds to a counter of the job.
    fn counter(&mut self, group: &str, name: &str, amount: u64);
}

/// Passes the pairs of a built-in function to a sink. It keeps the first error, because functions do not get any.
pub(super) struct Emitter<'a, S> {
    sink: &'a mut S,
    failure: Option<TaskFailure>,
}

impl<'a, S: Sink> Emitter<'a, S> {
    pub(super) fn new(sink: &'a mut S) -> Self {
        Self { sink, failure: None }
    }

    /// Returns the first error since the last call.
    #[inline]
    pub(super) fn check(&mut self) -> Result<(), TaskFailure> {
        match self.failure.take() {
            None => Ok(()),
            Some(failure) => Err(failure),
        }
    }
}

impl<S: Sink> Emit for Emitter<'_, S> {
    fn emit(&mut self, key: &[u8], value: &[u8]) {
        if self.failure.is_none()
            && let Err(failure) = self.sink.push(key, value)
        {
            self.failure = Some(failure);
        }
    }

    fn emit_number(&mut self, key: &[u8], number: u64) {
        if self.failure.is_none()
            && let Err(failure) = self.sink.push_number(key, number)
        {
            self.failure = Some(failure);
        }
    }

    fn counter(&mut self, group: &str, name: &str, amount: u64) {
        self.sink.counter(group, name, amount);
    }
}
