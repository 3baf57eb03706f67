//! Writes values as JSON.

use std::collections::BTreeMap;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use serde_json::Value;

use super::Named;

/// The position of a field in its message, and its name.
pub(crate) type Field = (u32, &'static str);

/// The text of each field of a message.
pub(crate) type Fields = BTreeMap<Field, String>;

/// A message that the port sends.
pub(crate) trait Response {
    fn write_fields(&self, object: &mut Writer);

    fn fields(&self) -> Fields {
        let mut writer = Writer::default();
        self.write_fields(&mut writer);
        writer.fields
    }
}

/// The type of a field of a response.
pub(super) trait ToJson {
    /// Returns the text. As a [`Value`], a short record would take a kilobyte.
    fn text(&self) -> String;
}

/// Collects the fields of an object, without those that have their default value.
#[derive(Default)]
pub(crate) struct Writer {
    fields: Fields,
    /// Counts omitted fields too, so that a field has the same position in each piece of a long message.
    position: u32,
}

impl Writer {
    pub(super) fn field<T: ToJson + Default + PartialEq>(&mut self, name: &'static str, value: &T) {
        self.push(name, (*value != T::default()).then(|| value.text()));
    }

    /// Adds the alternative of a `oneof`, even if it is empty.
    pub(super) fn alternative(&mut self, name: &'static str, value: &impl ToJson) {
        self.push(name, Some(value.text()));
    }

    pub(super) fn enumeration<E: Named>(&mut self, name: &'static str, number: i32) {
        let text = match E::NAMES.get(number as usize) {
            _ if number == 0 => None,
            Some(variant) => Some(format!("\"{variant}\"")),
            None => Some(number.to_string()),
        };
        self.push(name, text);
    }

    fn push(&mut self, name: &'static str, text: Option<String>) {
        if let Some(text) = text {
            self.fields.insert((self.position, name), text);
        }
        self.position += 1;
    }
}

/// Returns the text of an object.
pub(crate) fn object(fields: Fields) -> String {
    enclose('{', fields.into_iter().map(|((_, name), text)| ["\"", name, "\":", &text].concat()), '}')
}

fn enclose(open: char, items: impl Iterator<Item = String>, close: char) -> String {
    let mut text = String::from(open);
    for (position, item) in items.enumerate() {
        text.extend((position > 0).then_some(','));
        text.reserve(item.len() + 1);
        text += &item;
    }
    text.push(close);
    text
}

impl<M: Response> ToJson for M {
    fn text(&self) -> String {
        object(self.fields())
    }
}

impl ToJson for i64 {
    fn text(&self) -> String {
        format!("\"{self}\"")
    }
}

impl ToJson for u64 {
    fn text(&self) -> String {
        format!("\"{self}\"")
    }
}

impl ToJson for u32 {
    fn text(&self) -> String {
        self.to_string()
    }
}

impl ToJson for bool {
    fn text(&self) -> String {
        self.to_string()
    }
}

impl ToJson for String {
    fn text(&self) -> String {
        Value::from(self.as_str()).to_string()
    }
}

impl ToJson for Bytes {
    fn text(&self) -> String {
        ["\"", &BASE64_STANDARD.encode(self), "\""].concat()
    }
}

impl<T: ToJson> ToJson for Option<T> {
    fn text(&self) -> String {
        self.as_ref().map_or_else(|| "null".to_owned(), T::text)
    }
}

impl<T: ToJson> ToJson for Vec<T> {
    fn text(&self) -> String {
        enclose('[', self.iter().map(T::text), ']')
    }
}
