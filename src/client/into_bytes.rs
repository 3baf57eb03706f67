//! The types that can be keys and values.

use bytes::Bytes;

/// A key or a value: everything that converts into a `Vec<u8>`, and references to a `String`, a `Vec<u8>` and `Bytes`.
///
/// The compiler infers `Kind`. It only keeps these two groups apart.
pub trait IntoBytes<Kind> {
    /// Returns the bytes.
    fn into_bytes(self) -> Bytes;
}

/// The kind of the types that convert into a `Vec<u8>`.
#[derive(Debug)]
pub enum Converted {}

/// The kind of the references whose bytes are copied.
#[derive(Debug)]
pub enum Copied {}

impl<T: Into<Vec<u8>>> IntoBytes<Converted> for T {
    fn into_bytes(self) -> Bytes {
        self.into().into()
    }
}

impl IntoBytes<Copied> for &String {
    fn into_bytes(self) -> Bytes {
        self.clone().into()
    }
}

impl IntoBytes<Copied> for &Vec<u8> {
    fn into_bytes(self) -> Bytes {
        self.clone().into()
    }
}

impl IntoBytes<Copied> for &Bytes {
    fn into_bytes(self) -> Bytes {
        self.clone()
    }
}
