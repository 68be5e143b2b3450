//! The only deserializer that the raw form is read by, for documents and for the probes of the schema.
//!
//! serde compiles the code of each table again for each deserializer that can reach it. toml alone has
//! three: one for values, one for dates and one for the offsets of a `Spanned`. So tables and lists are
//! walked here, and toml reads only single values.

use std::fmt;
use std::ops::Range;

use serde::de::value::{self, BorrowedStrDeserializer};
use serde::de::{self, DeserializeSeed, Deserializer, Expected, MapAccess, SeqAccess, Visitor};
use toml::Spanned;
use toml::de::{DeValue, ValueDeserializer};

use crate::schema::probe::{Probe, Shape};

pub(crate) type Keys = &'static [&'static str];

/// The reason that reading has stopped.
#[derive(Debug)]
pub(crate) enum Finding {
    /// A table has this key, and knows only those.
    Unknown(String, Keys),
    /// A table lacks this key.
    Missing(&'static str),
    Other(String),
    /// A probe has found this value to be expected.
    Shape(Shape),
    /// A probe has found a table to have every key that it needs.
    Complete,
}

/// A [`Finding`] with its location in the document. The box keeps the code for each key small.
#[derive(Debug)]
pub(crate) struct ReadError(Box<(Finding, Option<Range<usize>>)>);

impl ReadError {
    pub(crate) fn finding(&self) -> &Finding {
        &self.0.0
    }

    pub(crate) fn span(&self) -> Option<Range<usize>> {
        self.0.1.clone()
    }

    /// Gives the error this location, unless it has a closer one.
    fn within(mut self, span: Option<Range<usize>>) -> ReadError {
        self.0.1 = self.span().or(span);
        self
    }
}

impl From<Finding> for ReadError {
    fn from(finding: Finding) -> ReadError {
        ReadError(Box::new((finding, None)))
    }
}

impl From<toml::de::Error> for ReadError {
    fn from(error: toml::de::Error) -> ReadError {
        ReadError::from(Finding::Other(error.message().to_owned())).within(error.span())
    }
}

impl fmt::Display for ReadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // `parse.rs` rewords serde's own messages.
        let said: value::Error = match self.finding() {
            Finding::Unknown(key, known) => de::Error::unknown_field(key, known),
            Finding::Missing(key) => de::Error::missing_field(key),
            Finding::Other(message) => return f.write_str(message),
            answer @ (Finding::Shape(_) | Finding::Complete) => return write!(f, "{answer:?}"),
        };
        write!(f, "{said}")
    }
}

impl std::error::Error for ReadError {}

impl de::Error for ReadError {
    fn custom<T: fmt::Display>(message: T) -> ReadError {
        Finding::Other(message.to_string()).into()
    }

    fn unknown_field(key: &str, known: Keys) -> ReadError {
        Finding::Unknown(key.to_owned(), known).into()
    }

    fn missing_field(key: &'static str) -> ReadError {
        Finding::Missing(key).into()
    }
}

/// The source of one value.
#[derive(Clone, Copy)]
pub(crate) enum Reader<'de> {
    Value(&'de Spanned<DeValue<'de>>),
    Probe(Probe<'de>),
    /// The start or the end of a `Spanned`.
    Offset(usize),
}

impl<'de> Reader<'de> {
    fn span(self) -> Option<Range<usize>> {
        match self {
            Reader::Value(value) => Some(value.span()),
            Reader::Probe(_) | Reader::Offset(_) => None,
        }
    }

    /// Gives an error the location of this value.
    fn placed<T>(self, result: Result<T, ReadError>) -> Result<T, ReadError> {
        match result {
            Err(error) => Err(error.within(self.span())),
            read => read,
        }
    }

    /// The entries of a table, or the error for another value.
    fn entries(self, expected: &dyn Expected) -> Result<Entries<'de>, ReadError> {
        if let Reader::Value(value) = self
            && let DeValue::Table(table) = value.get_ref()
        {
            let entries = table.iter().map(|(key, value)| Entry {
                key: key.get_ref(),
                key_span: Some(key.span()),
                value: Reader::Value(value),
            });
            return Ok(Entries::of(entries.collect()));
        }
        Err(self.wrong_type(expected))
    }

    /// The items of a list; `None` for another value.
    fn items(self) -> Option<Items<'de>> {
        let Reader::Value(value) = self else { return None };
        Some(Items::new(value.get_ref().as_array()?.iter().map(Reader::Value).collect()))
    }

    /// The error of a visitor that cannot take this value.
    fn wrong_type(self, expected: &dyn Expected) -> ReadError {
        let Reader::Value(value) = self else {
            return de::Error::invalid_type(de::Unexpected::Other("an offset"), expected);
        };
        let Err(error) = single(value).deserialize_any(Refusal(expected));
        error.into()
    }

    /// `toml::Spanned` asks for a table with the start of a value, its end, and the value.
    fn spanned(self, keys: Keys) -> Entries<'de> {
        let span = self.span().unwrap_or_default();
        let values = [Reader::Offset(span.start), Reader::Offset(span.end), self];
        Entries::new(keys.iter().copied().zip(values))
    }
}

fn single<'de>(value: &Spanned<DeValue<'de>>) -> ValueDeserializer<'de> {
    value.clone().into()
}

/// A visitor that takes nothing, and expects what another one does.
struct Refusal<'a>(&'a dyn Expected);

impl Visitor<'_> for Refusal<'_> {
    type Value = std::convert::Infallible;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Methods whose visitors have little code.
macro_rules! by_toml {
    ($($method:ident($($argument:ident: $type:ty),*))+) => {$(
        fn $method<V: Visitor<'de>>(
            self,
            $($argument: $type,)*
            visitor: V,
        ) -> Result<V::Value, ReadError> {
            match self {
                Reader::Value(value) => Ok(single(value).$method($($argument,)* visitor)?),
                Reader::Probe(probe) => probe.$method($($argument,)* visitor),
                Reader::Offset(offset) => visitor.visit_u64(offset as u64),
            }
        }
    )+};
}

impl<'de> Deserializer<'de> for Reader<'de> {
    type Error = ReadError;

    by_toml! {
        deserialize_any() deserialize_bool() deserialize_f64() deserialize_str() deserialize_string()
        deserialize_u8() deserialize_u16() deserialize_u32() deserialize_u64()
        deserialize_enum(name: &'static str, words: Keys)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadError> {
        self.placed(visitor.visit_some(self))
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, ReadError> {
        match self {
            Reader::Probe(probe) => probe.deserialize_newtype_struct(name, visitor),
            Reader::Value(_) | Reader::Offset(_) => self.placed(visitor.visit_newtype_struct(self)),
        }
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadError> {
        if let Reader::Probe(probe) = self {
            return probe.deserialize_seq(visitor);
        }
        match self.items() {
            Some(items) => self.placed(visitor.visit_seq(items)),
            None => Err(self.wrong_type(&visitor)),
        }
    }

    fn deserialize_tuple<V: Visitor<'de>>(
        self,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, ReadError> {
        match self {
            Reader::Probe(probe) => probe.deserialize_tuple(length, visitor),
            Reader::Value(_) | Reader::Offset(_) => self.deserialize_seq(visitor),
        }
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadError> {
        if let Reader::Probe(probe) = self {
            return probe.deserialize_map(visitor);
        }
        let entries = self.entries(&visitor)?;
        self.placed(visitor.visit_map(entries))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        keys: Keys,
        visitor: V,
    ) -> Result<V::Value, ReadError> {
        if name.starts_with("$__serde_spanned") {
            return visitor.visit_map(self.spanned(keys));
        }
        if let Reader::Probe(probe) = self {
            return probe.deserialize_struct(name, keys, visitor);
        }
        // Like toml, take a list as the values of the keys in their order.
        let read = match self.items() {
            Some(items) => visitor.visit_seq(items),
            None => {
                let entries = self.entries(&visitor)?;
                visitor.visit_map(entries)
            }
        };
        self.placed(read)
    }

    serde::forward_to_deserialize_any! {
        i8 i16 i32 i64 i128 u128 f32 char bytes byte_buf unit unit_struct tuple_struct identifier
        ignored_any
    }
}

/// The rest of a list.
pub(crate) struct Items<'de>(std::vec::IntoIter<Reader<'de>>);

impl<'de> Items<'de> {
    pub(crate) fn new(items: Vec<Reader<'de>>) -> Items<'de> {
        Items(items.into_iter())
    }
}

impl<'de> SeqAccess<'de> for Items<'de> {
    type Error = ReadError;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, ReadError> {
        match self.0.next() {
            Some(item) => Ok(Some(seed.deserialize(item)?)),
            None => Ok(None),
        }
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.0.len())
    }
}

struct Entry<'de> {
    key: &'de str,
    /// `None` if the entry stands in no document.
    key_span: Option<Range<usize>>,
    value: Reader<'de>,
}

/// The rest of a table.
pub(crate) struct Entries<'de> {
    rest: std::vec::IntoIter<Entry<'de>>,
    /// The entry whose key was read last.
    current: Option<Entry<'de>>,
}

impl<'de> Entries<'de> {
    /// A table that stands in no document.
    pub(crate) fn new(entries: impl Iterator<Item = (&'de str, Reader<'de>)>) -> Entries<'de> {
        Entries::of(entries.map(|(key, value)| Entry { key, key_span: None, value }).collect())
    }

    fn of(entries: Vec<Entry<'de>>) -> Entries<'de> {
        Entries { rest: entries.into_iter(), current: None }
    }

    /// The value of the key that was read last, and the location of its errors.
    fn value(&self) -> (Reader<'de>, Option<Range<usize>>) {
        let entry = self.current.as_ref().expect("serde reads a key before its value");
        (entry.value, entry.key_span.as_ref().and(entry.value.span()))
    }
}

impl<'de> MapAccess<'de> for Entries<'de> {
    type Error = ReadError;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, ReadError> {
        self.current = self.rest.next();
        let Some(entry) = &self.current else { return Ok(None) };
        match seed.deserialize(BorrowedStrDeserializer::<ReadError>::new(entry.key)) {
            Ok(key) => Ok(Some(key)),
            Err(error) => Err(error.within(entry.key_span.clone())),
        }
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, ReadError> {
        let (value, span) = self.value();
        match seed.deserialize(value) {
            Err(error) => Err(error.within(span)),
            read => read,
        }
    }
}
