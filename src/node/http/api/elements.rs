//! Counts the elements of the arrays in a JSON text, without allocating memory for them.

use std::fmt;

use serde::de::{Deserialize, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};

/// The number of elements in all arrays of a value. In a transaction, these are its conditions and operations.
pub(super) struct Elements(pub(super) u64);

impl<'de> Deserialize<'de> for Elements {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Elements(0))
    }
}

/// Implements methods of a visitor for values that have no elements.
macro_rules! scalars {
    ($($method:ident($($type:ty)?)),+) => {$(
        fn $method<E: Error>(self $(, _: $type)?) -> Result<Elements, E> {
            Ok(self)
        }
    )+};
}

impl<'de> Visitor<'de> for Elements {
    type Value = Elements;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    scalars!(visit_unit(), visit_bool(bool), visit_u64(u64), visit_i64(i64), visit_f64(f64), visit_str(&str));

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut array: A) -> Result<Elements, A::Error> {
        while let Some(Elements(nested)) = array.next_element()? {
            self.0 += 1 + nested;
        }
        Ok(self)
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut object: A) -> Result<Elements, A::Error> {
        while let Some((IgnoredAny, Elements(nested))) = object.next_entry()? {
            self.0 += nested;
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::Txn;

    #[test]
    fn the_elements_of_a_transaction_are_its_conditions_and_operations() {
        let text = r#"{"compare": [{"key": "[1, 2]", "target": {"lease": null}}],
            "then": [{"incr": {"key": {"hex": "00"}, "by": -1}}, {"txn": {"else": [{"select": {"count": true}}]}}]}"#;
        let Elements(count) = serde_json::from_str(text).expect("it is JSON");
        assert_eq!((count, serde_json::from_str::<Txn>(text).expect("it is a transaction").len()), (4, 4));
    }
}
