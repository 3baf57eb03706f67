//! A serializer that reduces serde's data model to a few tokens, and limits the depth of a value.

use std::any::type_name;
use std::cell::Cell;
use std::collections::{LinkedList, VecDeque};

use serde::ser::{self, Serialize};

use super::{Error, MAX_DEPTH};

#[derive(Clone, Copy)]
pub(super) enum Token<'a> {
    Unit,
    None,
    /// A value follows.
    Some,
    Bool(bool),
    /// An integer, and the bits of its type.
    Unsigned(u128, u32),
    Signed(i128, u32),
    F32(f32),
    F64(f64),
    /// A string, a character, the name of a field, or a variant without a value.
    Text(&'a str),
    Bytes(&'a [u8]),
    /// The value of the variant follows.
    Variant(&'static str),
    /// The name of the type whose value follows.
    Type(&'static str),
    /// Stands for an entry of a struct that was left out.
    Skipped(&'static str),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Group {
    Tuple,
    /// A sequence whose type gives it an order.
    List,
    /// Any other sequence. It may be a hash set.
    Bag,
    /// A map or a struct. Each item is a key and a value.
    Map,
}

pub(super) trait Sink {
    /// What the sink remembers about an open group.
    type Frame;

    fn token(&mut self, token: Token<'_>);
    fn open(&mut self, group: Group) -> Self::Frame;
    fn end_item(&mut self, _: &mut Self::Frame) {}
    fn close(&mut self, _: Self::Frame) {}
}

/// Passes a value to a sink, in its readable or its compact form. Returns whether the value has asked which it is.
pub(super) fn walk<T: Serialize>(value: &T, is_readable: bool, sink: &mut impl Sink) -> Result<bool, Error> {
    let mut walker =
        Walker { sink, is_readable, was_asked: Cell::new(false), levels_left: MAX_DEPTH.get(), declared: "" };
    walker.nested(value)?;
    Ok(walker.was_asked.get())
}

/// Whether a type is known to keep its elements in order. Serde presents lists and sets alike.
fn is_list(declared: &str) -> bool {
    let declared = declared.trim_start_matches('&');
    let lists = [type_name::<Vec<()>>(), type_name::<VecDeque<()>>(), type_name::<LinkedList<()>>()];
    lists.iter().filter_map(|list| list.strip_suffix("()>")).any(|list| declared.starts_with(list))
}

struct Walker<'s, S> {
    sink: &'s mut S,
    is_readable: bool,
    was_asked: Cell<bool>,
    levels_left: u32,
    /// The Rust type of the value that was begun last.
    declared: &'static str,
}

impl<'s, S: Sink> Walker<'s, S> {
    fn nested<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.levels_left = self.levels_left.checked_sub(1).ok_or_else(|| Error::TooDeep(MAX_DEPTH.get()))?;
        self.declared = type_name::<T>();
        let outcome = value.serialize(&mut *self);
        self.levels_left += 1;
        outcome
    }

    #[inline]
    fn put(&mut self, token: Token<'_>) -> &mut Self {
        self.sink.token(token);
        self
    }

    #[inline]
    fn leaf(&mut self, token: Token<'_>) -> Result<(), Error> {
        self.sink.token(token);
        Ok(())
    }

    fn open(&mut self, group: Group) -> Result<Items<'_, 's, S>, Error> {
        Ok(Items { frame: self.sink.open(group), walker: self })
    }
}

macro_rules! integers {
    ($token:ident: $($method:ident $type:ty),*) => {$(
        fn $method(self, number: $type) -> Result<(), Error> {
            self.leaf(Token::$token(number.into(), <$type>::BITS))
        }
    )*};
}

type Name = &'static str;

impl<'w, 's, S: Sink> ser::Serializer for &'w mut Walker<'s, S> {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Items<'w, 's, S>;
    type SerializeTuple = Items<'w, 's, S>;
    type SerializeTupleStruct = Items<'w, 's, S>;
    type SerializeTupleVariant = Items<'w, 's, S>;
    type SerializeMap = Items<'w, 's, S>;
    type SerializeStruct = Items<'w, 's, S>;
    type SerializeStructVariant = Items<'w, 's, S>;

    integers!(Unsigned: serialize_u8 u8, serialize_u16 u16, serialize_u32 u32, serialize_u64 u64, serialize_u128 u128);
    integers!(Signed: serialize_i8 i8, serialize_i16 i16, serialize_i32 i32, serialize_i64 i64, serialize_i128 i128);

    fn is_human_readable(&self) -> bool {
        self.was_asked.set(true);
        self.is_readable
    }

    fn serialize_bool(self, value: bool) -> Result<(), Error> {
        self.leaf(Token::Bool(value))
    }

    fn serialize_f32(self, number: f32) -> Result<(), Error> {
        self.leaf(Token::F32(number))
    }

    fn serialize_f64(self, number: f64) -> Result<(), Error> {
        self.leaf(Token::F64(number))
    }

    fn serialize_char(self, letter: char) -> Result<(), Error> {
        self.put(Token::Type("char")).leaf(Token::Text(letter.encode_utf8(&mut [0; 4])))
    }

    fn serialize_str(self, text: &str) -> Result<(), Error> {
        self.leaf(Token::Text(text))
    }

    fn serialize_bytes(self, bytes: &[u8]) -> Result<(), Error> {
        self.leaf(Token::Bytes(bytes))
    }

    fn serialize_none(self) -> Result<(), Error> {
        self.leaf(Token::None)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Error> {
        self.put(Token::Some).nested(value)
    }

    fn serialize_unit(self) -> Result<(), Error> {
        self.leaf(Token::Unit)
    }

    fn serialize_unit_struct(self, name: Name) -> Result<(), Error> {
        self.put(Token::Type(name)).leaf(Token::Unit)
    }

    fn serialize_unit_variant(self, name: Name, _: u32, variant: Name) -> Result<(), Error> {
        self.put(Token::Type(name)).leaf(Token::Text(variant))
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, name: Name, value: &T) -> Result<(), Error> {
        self.put(Token::Type(name)).nested(value)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: Name,
        _: u32,
        variant: Name,
        value: &T,
    ) -> Result<(), Error> {
        self.put(Token::Type(name)).put(Token::Variant(variant)).nested(value)
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Items<'w, 's, S>, Error> {
        self.open(if is_list(self.declared) { Group::List } else { Group::Bag })
    }

    fn serialize_tuple(self, _: usize) -> Result<Items<'w, 's, S>, Error> {
        self.open(Group::Tuple)
    }

    fn serialize_tuple_struct(self, name: Name, _: usize) -> Result<Items<'w, 's, S>, Error> {
        self.put(Token::Type(name)).open(Group::Tuple)
    }

    fn serialize_tuple_variant(
        self,
        name: Name,
        _: u32,
        variant: Name,
        _: usize,
    ) -> Result<Items<'w, 's, S>, Error> {
        self.put(Token::Type(name)).put(Token::Variant(variant)).open(Group::Tuple)
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Items<'w, 's, S>, Error> {
        self.open(Group::Map)
    }

    fn serialize_struct(self, name: Name, _: usize) -> Result<Items<'w, 's, S>, Error> {
        self.put(Token::Type(name)).open(Group::Map)
    }

    fn serialize_struct_variant(
        self,
        name: Name,
        _: u32,
        variant: Name,
        _: usize,
    ) -> Result<Items<'w, 's, S>, Error> {
        self.put(Token::Type(name)).put(Token::Variant(variant)).open(Group::Map)
    }
}

/// An open group.
struct Items<'w, 's, S: Sink> {
    walker: &'w mut Walker<'s, S>,
    frame: S::Frame,
}

impl<S: Sink> Items<'_, '_, S> {
    fn item<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.walker.nested(value)?;
        self.walker.sink.end_item(&mut self.frame);
        Ok(())
    }

    fn close(self) -> Result<(), Error> {
        self.walker.sink.close(self.frame);
        Ok(())
    }
}

macro_rules! sequences {
    ($($trait:ident $method:ident),*) => {$(
        impl<S: Sink> ser::$trait for Items<'_, '_, S> {
            type Ok = ();
            type Error = Error;

            fn $method<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
                self.item(value)
            }

            fn end(self) -> Result<(), Error> {
                self.close()
            }
        }
    )*};
}

sequences!(SerializeSeq serialize_element, SerializeTuple serialize_element);
sequences!(SerializeTupleStruct serialize_field, SerializeTupleVariant serialize_field);

macro_rules! structs {
    ($($trait:ident),*) => {$(
        impl<S: Sink> ser::$trait for Items<'_, '_, S> {
            type Ok = ();
            type Error = Error;

            fn serialize_field<T: Serialize + ?Sized>(&mut self, name: Name, value: &T) -> Result<(), Error> {
                self.walker.put(Token::Text(name));
                self.item(value)
            }

            fn skip_field(&mut self, name: Name) -> Result<(), Error> {
                self.walker.put(Token::Skipped(name)).sink.end_item(&mut self.frame);
                Ok(())
            }

            fn end(self) -> Result<(), Error> {
                self.close()
            }
        }
    )*};
}

structs!(SerializeStruct, SerializeStructVariant);

impl<S: Sink> ser::SerializeMap for Items<'_, '_, S> {
    type Ok = ();
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        self.walker.nested(key)
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.item(value)
    }

    fn end(self) -> Result<(), Error> {
        self.close()
    }
}
