//! Declares once how a value is stored in a protobuf message, for writing and for reading.
//!
//! [`fields!`] maps a struct and [`variants!`] an enum. The types of a field on both sides choose
//! its conversion, an implementation of [`Stored`]; `conversions.rs` has the general ones.

use super::RecordError;

/// A value that is stored as the protobuf type `W`.
pub(crate) trait Stored<W>: Sized {
    fn to_wire(&self) -> W;

    /// Reads the value. It moves texts and bytes out of `wire`, and leaves numbers in place.
    /// An error calls the value `name`.
    fn take_from(wire: &mut W, name: &'static str) -> Result<Self, RecordError>;
}

/// Implements [`Stored`] for a struct and its protobuf message. The compiler refuses a table that
/// omits a field of the struct.
///
/// ```text
/// fields! {
///     ReplicatedFork <=> wire::Fork {
///         a_tag,                                // the same name on both sides
///         is_caller_unaware as caller_unaware,  // another name in the message
///         leg: "leg of a fork",                 // the name in errors, if not that of the field
///     }
///     // Only for fields that do not correspond one to one. Both parts are optional.
///     write(fork) { reliable: fork.reliable.map(|(a, b)| wire::Reliable { a, b }) }
///     read(stored) { reliable: stored.reliable.map(|it| (it.a, it.b)) }
/// }
/// ```
///
/// `write` and `read` are the rest of a struct expression. `read` runs after the listed fields have
/// been taken. The file must import `Stored` and `RecordError`.
///
/// Several structs can share one message: the inner one ends its `write` with
/// `..Default::default()`, and the outer one with `..outer.inner.to_wire()`.
macro_rules! fields {
    (
        $value:ident <=> $wire:ty { $($field:ident $(as $renamed:ident)? $(: $name:literal)?),+ $(,)? }
        $(write($source:pat) { $($write:tt)* })?
        $(read($stored:pat) { $($read:tt)* })?
    ) => {
        // Each optional part is followed by its default. The next rule uses the first of the two.
        fields! {
            @impl $value, $wire,
            [$(($field, $($renamed)? $field, [$($name,)? stringify!($field)][0]))*]
            ($($source)?) { $($($write)*)? }
            ($($stored)?) { $($($read)*)? }
        }
    };
    (
        @impl $value:ident, $wire:ty,
        [$(($field:ident, $wire_field:ident $($_default:ident)?, $name:expr))*]
        ($($source:pat)?) { $($write:tt)* }
        ($($stored:pat)?) { $($read:tt)* }
    ) => {
        impl Stored<$wire> for $value {
            fn to_wire(&self) -> $wire {
                type Wire = $wire;
                $(let $source = self;)?
                Wire { $($wire_field: Stored::to_wire(&self.$field),)* $($write)* }
            }

            fn take_from(wire: &mut $wire, _: &'static str) -> Result<Self, RecordError> {
                $(let $field = Stored::take_from(&mut wire.$wire_field, $name)?;)*
                $(let $stored = wire;)?
                Ok($value { $($field,)* $($read)* })
            }
        }

        /// As a field of another message, where it must be present.
        impl Stored<Option<$wire>> for $value {
            fn to_wire(&self) -> Option<$wire> {
                Some(Stored::<$wire>::to_wire(self))
            }

            fn take_from(wire: &mut Option<$wire>, name: &'static str) -> Result<Self, RecordError> {
                Stored::<$wire>::take_from(wire.as_mut().ok_or(RecordError::Missing(name))?, name)
            }
        }
    };
}
pub(crate) use fields;

/// Implements [`Stored`] for an enum whose variants have the same names in protobuf.
///
/// ```text
/// variants!(PlayMode <=> wire::PlayMode { Replace, Fill, Until } else Replace);
/// ```
///
/// A number that only a later release knows is read as the variant after `else`. Without `else` it
/// is an error.
macro_rules! variants {
    ($value:ident <=> $wire:ty { $($variant:ident),+ $(,)? } $(else $fallback:ident)?) => {
        impl Stored<i32> for $value {
            fn to_wire(&self) -> i32 {
                type Wire = $wire;
                match self {
                    $($value::$variant => Wire::$variant.into(),)+
                }
            }

            fn take_from(wire: &mut i32, name: &'static str) -> Result<Self, RecordError> {
                type Wire = $wire;
                match Wire::try_from(*wire) {
                    $(Ok(Wire::$variant) => Ok($value::$variant),)+
                    Err(_) => Err(RecordError::Bad(name))$(.or(Ok($value::$fallback)))?,
                }
            }
        }
    };
}
pub(crate) use variants;

/// Leaves a message out if its value is the default, so that it takes no room.
pub(super) fn unless_default<T: Stored<W> + Default + PartialEq, W>(value: &T) -> Option<W> {
    if *value == T::default() { None } else { Some(value.to_wire()) }
}

/// Reads an absent message like an empty one.
pub(super) fn take_or_default<T: Stored<W>, W: Default>(
    wire: &mut Option<W>,
) -> Result<T, RecordError> {
    T::take_from(wire.get_or_insert_default(), "message")
}
