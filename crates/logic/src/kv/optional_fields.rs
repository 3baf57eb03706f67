//! Serializes structs that have several optional fields.
//!
//! The log and the snapshots store a struct as an array, which identifies a field by its position. With serde's
//! `skip_serializing_if`, an omitted field would move the later ones into its place. So that attribute is safe only on
//! the last field, and a struct with more optional fields uses [`serialize_with_optional_fields`].

/// Implements `Serialize` for a struct. The lists must name all fields, in the order of their declaration. A field with
/// `as` is serialized in that wrapper.
///
/// A readable format omits each optional field that has its default value. MessagePack omits only those at the end.
macro_rules! serialize_with_optional_fields {
    ($name:ident { required: $($required:ident $(as $wrapper:path)?),+; optional: $($optional:ident),+; }) => {
        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                use serde::ser::SerializeStruct;

                let $name { $($required,)+ $($optional,)+ } = self;
                let mut is_written = [$(!crate::is_default($optional)),+];
                if !serializer.is_human_readable()
                    && let Some(last) = is_written.iter().rposition(|is_set| *is_set)
                {
                    is_written[..last].fill(true);
                }
                let optional = is_written.iter().filter(|is_written| **is_written).count();
                let count = [$(stringify!($required)),+].len() + optional;
                let mut fields = serializer.serialize_struct(stringify!($name), count)?;
                $(
                    $(let $required = &$wrapper($required);)?
                    fields.serialize_field(stringify!($required), $required)?;
                )+
                let mut is_written = is_written.into_iter();
                $(
                    if is_written.next() == Some(true) {
                        fields.serialize_field(stringify!($optional), $optional)?;
                    }
                )+
                fields.end()
            }
        }
    };
}

pub(super) use serialize_with_optional_fields;
