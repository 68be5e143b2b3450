//! The value of an item as a type.

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::item_kinds::Kind;

pub trait Row: Sized {
    const KIND: &'static Kind;

    /// Never empty, because no bytes stand for no row in a compare-and-set.
    fn encode(&self) -> Bytes;

    /// A value that cannot be read counts as no row, and may be overwritten.
    fn decode(value: &[u8]) -> Option<Self>;
}

/// Declares a row that is a text: `text_row!(Line, ACCOUNTS)`.
#[macro_export]
macro_rules! text_row {
    ($(#[$doc:meta])* $row:ident, $kind:ident) => {
        $(#[$doc])*
        struct $row(String);

        impl $crate::Row for $row {
            const KIND: &'static $crate::Kind = &$crate::item_kinds::$kind;

            fn encode(&self) -> bytes::Bytes {
                self.0.clone().into()
            }

            fn decode(value: &[u8]) -> Option<$row> {
                String::from_utf8(value.to_vec()).ok().map($row)
            }
        }
    };
}

/// A row in JSON. Its fields are only added, because nodes of two releases share it.
pub trait JsonRow: Serialize + DeserializeOwned {
    const KIND: &'static Kind;
}

impl<R: JsonRow> Row for R {
    const KIND: &'static Kind = <R as JsonRow>::KIND;

    fn encode(&self) -> Bytes {
        serde_json::to_vec(self).unwrap_or_default().into()
    }

    fn decode(value: &[u8]) -> Option<R> {
        serde_json::from_slice(value).ok()
    }
}
