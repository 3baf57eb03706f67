//! Groups sorted pairs by key.

use super::function::Values;
use crate::logic::failure::TaskFailure;

/// A sequence of pairs, sorted by key.
pub(super) trait Pairs {
    /// Returns the current pair of key and value, or `None` at the end.
    fn peek(&self) -> Option<(&[u8], &[u8])>;

    /// Moves on to the next pair. There must be a current one.
    fn advance(&mut self) -> Result<(), TaskFailure>;

    /// Calls `each` for all remaining pairs.
    fn drain(
        &mut self,
        mut each: impl FnMut(&[u8], &[u8]) -> Result<(), TaskFailure>,
    ) -> Result<(), TaskFailure> {
        while let Some((key, value)) = self.peek() {
            each(key, value)?;
            self.advance()?;
        }
        Ok(())
    }
}

/// The values of the current key.
pub(super) struct Group<'a, P> {
    pairs: &'a mut P,
    key: &'a [u8],
    started: bool,
    ended: bool,
    failure: Option<TaskFailure>,
}

impl<'a, P: Pairs> Group<'a, P> {
    /// Creates the group of `key`, which must be the current key.
    pub(super) fn new(pairs: &'a mut P, key: &'a [u8]) -> Self {
        Self { pairs, key, started: false, ended: false, failure: None }
    }

    /// Skips the values that were not read.
    pub(super) fn end(mut self) -> Result<(), TaskFailure> {
        while self.next().is_some() {}
        self.failure.map_or(Ok(()), Err)
    }
}

impl<P: Pairs> Values for Group<'_, P> {
    fn next(&mut self) -> Option<&[u8]> {
        if self.ended {
            return None;
        }
        if self.started
            && let Err(failure) = self.pairs.advance()
        {
            self.failure = Some(failure);
            self.ended = true;
            return None;
        }
        self.started = true;
        match self.pairs.peek() {
            Some((key, value)) if key == self.key => Some(value),
            _ => {
                self.ended = true;
                None
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct TestPairs(Vec<(&'static str, &'static str)>);

    impl Pairs for TestPairs {
        fn peek(&self) -> Option<(&[u8], &[u8])> {
            self.0.first().map(|(key, value)| (key.as_bytes(), value.as_bytes()))
        }

        fn advance(&mut self) -> Result<(), TaskFailure> {
            self.0.remove(0);
            if self.0.first().is_some_and(|(key, _)| *key == "broken") {
                return Err(TaskFailure::lost(3, "gone"));
            }
            Ok(())
        }
    }

    #[test]
    fn a_group_ends_at_the_next_key() {
        for taken in 0..5 {
            let mut pairs = TestPairs(vec![("a", "1"), ("a", "2"), ("b", "3")]);
            let mut group = Group::new(&mut pairs, b"a");
            let found: Vec<Vec<u8>> = (0..taken).map_while(|_| group.next().map(<[u8]>::to_vec)).collect();
            assert_eq!(found, [b"1", b"2"].into_iter().take(taken).map(|v| v.to_vec()).collect::<Vec<_>>());
            assert_eq!(group.end(), Ok(()));
            assert_eq!(pairs.peek(), Some((&b"b"[..], &b"3"[..])));
        }
    }

    #[test]
    fn a_failed_source_ends_the_values_and_returns_its_error() {
        let mut pairs = TestPairs(vec![("a", "1"), ("broken", "2")]);
        let mut group = Group::new(&mut pairs, b"a");
        assert_eq!(group.next(), Some(&b"1"[..]));
        assert_eq!(group.next(), None);
        assert_eq!(group.next(), None);
        assert_eq!(group.end(), Err(TaskFailure::lost(3, "gone")));
    }
}
