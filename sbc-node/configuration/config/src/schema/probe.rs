//! Asks the raw form of the configuration what it expects at a location.

use serde::Deserialize;
use serde::de::value::BorrowedStrDeserializer;
use serde::de::{Deserializer, Error as _, Expected, Visitor};

use crate::raw;
use crate::reader::{Entries, Finding, Items, Keys, ReadError, Reader};
use crate::secret::Secrecy;
use crate::value::NONE_OR_TABLE;

/// One step from the whole file towards a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Key(&'static str),
    /// Into a list.
    Item,
}

/// The value that is expected at a location.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shape {
    Switch,
    /// A whole number, from 0 to this.
    Whole(u64),
    Number,
    Text,
    /// The name of a file or a directory.
    Path,
    /// A text that holds a secret, or may.
    Secret(Secrecy),
    /// One of these words.
    Choice(Keys),
    List,
    /// A list of this length.
    Fixed(usize),
    /// A table with these keys.
    Table(Keys),
    /// `true`, `false`, or a table with these keys.
    SwitchOrTable(Keys),
    /// `"none"`, or a table with these keys.
    NoneOrTable(Keys),
    /// A table whose keys are free.
    Names,
}

/// The value that is expected at the end of `path`.
///
/// # Panics
/// If a type of the raw form asks for something that no probe knows. The tests read every key.
pub(super) fn shape(path: &[Step]) -> Shape {
    let answer = ask(Probe { path, aim: Aim::Shape });
    match answer.finding() {
        Finding::Shape(shape) => *shape,
        _ => unreachable!("{path:?}: {answer}"),
    }
}

/// The keys that the table at the end of `path` needs.
pub(super) fn needed(path: &[Step]) -> Vec<&'static str> {
    let mut keys = Vec::new();
    while let Finding::Missing(key) = *ask(Probe { path, aim: Aim::Needed(&keys) }).finding() {
        keys.push(key);
    }
    keys
}

/// A probe gets its answer as serde's error.
fn ask(probe: Probe<'_>) -> ReadError {
    raw::File::deserialize(Reader::Probe(probe)).err().unwrap_or_else(|| Finding::Complete.into())
}

/// The question of a probe at the end of its path.
#[derive(Clone, Copy)]
enum Aim<'p> {
    Shape,
    /// The next key that a table needs besides these.
    Needed(&'p [&'static str]),
    /// Nothing: it stands for some good value.
    Sample,
}

/// A deserializer without data.
#[derive(Clone, Copy)]
pub(crate) struct Probe<'p> {
    path: &'p [Step],
    aim: Aim<'p>,
}

impl<'p> Probe<'p> {
    /// Answers with a shape, or gives the visitor a sample.
    fn leaf<T>(
        self,
        shape: Shape,
        sample: impl FnOnce() -> Result<T, ReadError>,
    ) -> Result<T, ReadError> {
        match self.aim {
            Aim::Sample => sample(),
            Aim::Shape | Aim::Needed(_) => Err(Finding::Shape(shape).into()),
        }
    }

    fn text<'de, V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadError> {
        let expected = (&visitor as &dyn Expected).to_string();
        let sample = match expected.as_str() {
            "IP address" => "192.0.2.1",
            "socket address" => "192.0.2.1:1",
            // Such as: a duration such as "200ms".
            other => other.split('"').nth(1).unwrap_or("x"),
        };
        let shape = if expected == "path string" { Shape::Path } else { Shape::Text };
        self.leaf(shape, || visitor.visit_str(sample))
    }

    /// A table in which each of these keys has this probe as its value.
    fn entries(self, keys: &[&'static str]) -> Entries<'p> {
        Entries::new(keys.iter().map(|key| (*key, Reader::Probe(self))))
    }

    /// Goes on within a table with the next step, or looks at the table itself.
    fn table<V: Visitor<'p>>(self, shape: Shape, visitor: V) -> Result<V::Value, ReadError> {
        let entries = match (self.path, self.aim) {
            ([Step::Key(key), path @ ..], aim) => Probe { path, aim }.entries(&[key]),
            ([], Aim::Needed(keys)) => Probe { path: &[], aim: Aim::Sample }.entries(keys),
            ([Step::Item, ..] | [], Aim::Shape | Aim::Sample | Aim::Needed(_)) => {
                return Err(Finding::Shape(shape).into());
            }
        };
        match visitor.visit_map(entries) {
            Ok(_) if self.path.is_empty() => Err(Finding::Complete.into()),
            read => read,
        }
    }
}

/// Methods for whole numbers, which differ in their highest value.
macro_rules! whole {
    ($($method:ident $type:ty,)+) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadError> {
            self.leaf(Shape::Whole(<$type>::MAX.into()), || visitor.visit_u8(1))
        }
    )+};
}

impl<'de> Deserializer<'de> for Probe<'de> {
    type Error = ReadError;

    whole! { deserialize_u8 u8, deserialize_u16 u16, deserialize_u32 u32, }

    fn deserialize_u64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadError> {
        // TOML has no greater numbers.
        self.leaf(Shape::Whole(i64::MAX.unsigned_abs()), || visitor.visit_u8(1))
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadError> {
        self.leaf(Shape::Switch, || visitor.visit_bool(true))
    }

    fn deserialize_f64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadError> {
        self.leaf(Shape::Number, || visitor.visit_f64(1.0))
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadError> {
        self.text(visitor)
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadError> {
        self.text(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadError> {
        visitor.visit_some(Reader::Probe(self))
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, ReadError> {
        match Secrecy::of_type(name) {
            Some(secrecy) => self
                .leaf(Shape::Secret(secrecy), || visitor.visit_newtype_struct(Reader::Probe(self))),
            None => visitor.visit_newtype_struct(Reader::Probe(self)),
        }
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadError> {
        match self.path {
            [Step::Item, path @ ..] => {
                visitor.visit_seq(Items::new(vec![Reader::Probe(Probe { path, ..self })]))
            }
            _ => self.leaf(Shape::List, || visitor.visit_seq(Items::new(Vec::new()))),
        }
    }

    fn deserialize_tuple<V: Visitor<'de>>(
        self,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, ReadError> {
        match self.path {
            [Step::Item, ..] => self.deserialize_seq(visitor),
            _ => Err(Finding::Shape(Shape::Fixed(length)).into()),
        }
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadError> {
        self.table(Shape::Names, visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        keys: Keys,
        visitor: V,
    ) -> Result<V::Value, ReadError> {
        self.table(Shape::Table(keys), visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        words: Keys,
        visitor: V,
    ) -> Result<V::Value, ReadError> {
        let word = words.first().copied().unwrap_or_default();
        self.leaf(Shape::Choice(words), || visitor.visit_enum(BorrowedStrDeserializer::new(word)))
    }

    /// Only a switch or `"none"` that may be a table leaves the type to the data.
    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadError> {
        let takes_none = (&visitor as &dyn Expected).to_string() == NONE_OR_TABLE;
        if !matches!((self.path, self.aim), ([], Aim::Shape)) {
            return self.table(Shape::Names, visitor);
        }
        let Err(error) = visitor.visit_map(self.entries(&["?"])) else {
            return Err(ReadError::custom("a table that takes every key"));
        };
        let shape = match *error.finding() {
            Finding::Unknown(_, keys) if takes_none => Shape::NoneOrTable(keys),
            Finding::Unknown(_, keys) => Shape::SwitchOrTable(keys),
            _ => return Err(error),
        };
        Err(Finding::Shape(shape).into())
    }

    serde::forward_to_deserialize_any! {
        i8 i16 i32 i64 i128 u128 f32 char bytes byte_buf unit unit_struct tuple_struct identifier
        ignored_any
    }
}
