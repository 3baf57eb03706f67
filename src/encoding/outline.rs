//! The outermost names of a type, which its `Deserialize` reveals when it asks for a value.

use std::collections::{BTreeMap, BTreeSet};

use serde::de::{DeserializeOwned, Deserializer, IgnoredAny, Visitor};
use serde::{Deserialize, Serialize, forward_to_deserialize_any};

use super::{Error, decode};

/// What a type expects. Its parts are empty if the type does not tell them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Outline {
    /// The name that serde has for the type, without modules and parameters.
    pub name: String,
    /// `struct`, `enum`, `number`, `boolean`, `text`, `sequence` or `map`.
    pub form: String,
    /// The fields or variants, with their aliases.
    pub members: BTreeSet<String>,
}

impl Outline {
    pub fn of<T: DeserializeOwned>() -> Outline {
        let mut outline = Outline::default();
        // The probe has no value to give.
        let _ = T::deserialize(Probe(&mut outline));
        outline
    }

    pub fn is_enum(&self) -> bool {
        self.form == "enum"
    }
}

/// Returns the variant in the encoding of an enum.
pub(crate) fn variant_of(bytes: &[u8]) -> Option<String> {
    decode(bytes).ok().or_else(|| decode::<BTreeMap<String, IgnoredAny>>(bytes).ok()?.into_keys().next())
}

struct Probe<'a>(&'a mut Outline);

impl Probe<'_> {
    /// A newtype keeps its own name.
    fn named(self, name: &str) -> Self {
        if self.0.name.is_empty() {
            self.0.name = name.to_owned();
        }
        self
    }

    fn found<T>(self, form: &str, members: &[&str]) -> Result<T, Error> {
        self.0.form = form.to_owned();
        self.0.members = members.iter().map(ToString::to_string).collect();
        Err(Error::of("this deserializer has no value"))
    }
}

macro_rules! forms {
    ($form:literal: $($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
            self.found($form, &[])
        }
    )*};
}

impl<'de> Deserializer<'de> for Probe<'_> {
    type Error = Error;

    forms!("": deserialize_any);
    forms!("number": deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128 deserialize_f32);
    forms!("number": deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128 deserialize_f64);
    forms!("boolean": deserialize_bool);
    forms!("text": deserialize_char deserialize_str deserialize_string);
    forms!("sequence": deserialize_seq);
    forms!("map": deserialize_map);
    forward_to_deserialize_any!(bytes byte_buf option unit tuple identifier ignored_any);

    fn deserialize_unit_struct<V: Visitor<'de>>(self, name: &str, _: V) -> Result<V::Value, Error> {
        self.named(name).found("", &[])
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        name: &str,
        _: usize,
        _: V,
    ) -> Result<V::Value, Error> {
        self.named(name).found("sequence", &[])
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, name: &str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self.named(name))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &str,
        fields: &[&str],
        _: V,
    ) -> Result<V::Value, Error> {
        self.named(name).found("struct", fields)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &str,
        variants: &[&str],
        _: V,
    ) -> Result<V::Value, Error> {
        self.named(name).found("enum", variants)
    }
}
