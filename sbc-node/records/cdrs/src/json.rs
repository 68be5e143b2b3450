//! A call detail record as one JSON object, written straight into the buffer of the file.
//!
//! `fields.rs` of `sbc-record` has the keys and their values, and `writer.rs` decides when and where
//! records are written.
//!
//! It does without serde: every answered call needs two of these texts, and with serde they took
//! more CPU time than parsing the call's messages. Only text that needs escapes goes through
//! serde_json.

use std::io::Write as _;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use data_encoding::HEXLOWER;
use sbc_contract::call_id::CallId;
use sbc_contract::grounds::{LimitReached, Unusable};
use sbc_contract::media::{FaxReport, Mos, Side, SideStats, StreamStats};
use sbc_contract::passport::Signature;
use sbc_contract::script::Vars;
use sbc_contract::text::Dotted;
use sbc_contract::{
    AttemptCause, Cdr, CdrAttempt, CdrBot, CdrContact, CdrIdentity, CdrLeg, CdrText, Gap,
    RecordingFailure, RecordingPart, SupervisionEntry,
};
use sbc_contract::{QueueEntry, QueueOutcome};
use sbc_files::names;
use sbc_files::time::Utc;

/// Appends a record, without a line end. `objects` is the beginning of the URLs of moved recordings.
pub fn write(out: &mut Vec<u8>, cdr: &Cdr, node: &str, objects: Option<&str>) {
    (cdr, node, objects).write_to(out);
}

/// A value that has a JSON form.
trait Json {
    /// Whether an object leaves the value out, with its key.
    #[inline]
    fn is_absent(&self) -> bool {
        false
    }

    fn write_to(&self, out: &mut Vec<u8>);
}

macro_rules! writers {
    ($($(#[$about:meta])+ $name:ident($source:pat in $from:ty) {
        $($(#[$meaning:meta])+ $([$section:ident])? $key:ident: $read:ty = $value:expr,)+
    })+) => {$(
        impl Json for $from {
            fn write_to(&self, out: &mut Vec<u8>) {
                let $source = self;
                let start = out.len();
                $(
                    let value = &$value;
                    if !value.is_absent() {
                        out.extend_from_slice(concat!(",\"", stringify!($key), "\":").as_bytes());
                        value.write_to(out);
                    }
                )+
                close(out, start, *b"{}");
            }
        }
    )+};
}

sbc_record::cdr_fields!(writers);

/// Puts brackets around the members from `start` on, each of which begins with a comma.
#[inline]
fn close(out: &mut Vec<u8>, start: usize, [opening, closing]: [u8; 2]) {
    match out.get_mut(start) {
        Some(comma) => *comma = opening,
        None => out.push(opening),
    }
    out.push(closing);
}

/// Appends text that needs no escapes.
#[inline]
fn quote(out: &mut Vec<u8>, text: &[u8]) {
    out.reserve(text.len() + 2);
    out.push(b'"');
    out.extend_from_slice(text);
    out.push(b'"');
}

fn known(text: &str) -> Option<&str> {
    (!text.is_empty()).then_some(text)
}

fn filled<T>(items: &[T]) -> Option<&[T]> {
    (!items.is_empty()).then_some(items)
}

/// A field that is absent, and not `null`, without a value.
struct IfAny<T>(Option<T>);

impl<T: Json> Json for IfAny<T> {
    fn is_absent(&self) -> bool {
        self.0.is_none()
    }

    fn write_to(&self, out: &mut Vec<u8>) {
        self.0.write_to(out);
    }
}

impl<T: Json> Json for Option<T> {
    fn write_to(&self, out: &mut Vec<u8>) {
        match self {
            Some(value) => value.write_to(out),
            None => out.extend_from_slice(b"null"),
        }
    }
}

/// An array of the items of an iterator.
struct List<I>(I);

impl<I: Iterator<Item: Json> + Clone> Json for List<I> {
    fn write_to(&self, out: &mut Vec<u8>) {
        let start = out.len();
        for item in self.0.clone() {
            out.push(b',');
            item.write_to(out);
        }
        close(out, start, *b"[]");
    }
}

impl<T: Json> Json for [T] {
    fn write_to(&self, out: &mut Vec<u8>) {
        List(self.iter()).write_to(out);
    }
}

impl Json for Vars {
    fn write_to(&self, out: &mut Vec<u8>) {
        let start = out.len();
        for (name, value) in self {
            out.push(b',');
            name.write_to(out);
            out.push(b':');
            value.write_to(out);
        }
        close(out, start, *b"{}");
    }
}

/// Writes each of these types as the value that it points to.
macro_rules! pointers {
    ($([$($generics:tt)*] $pointer:ty,)+) => {$(
        impl<$($generics)*> Json for $pointer {
            #[inline]
            fn write_to(&self, out: &mut Vec<u8>) {
                Json::write_to(&**self, out);
            }
        }
    )+};
}

pointers! {
    [T: Json + ?Sized] &T,
    [T: Json + ?Sized] Box<T>,
    [T: Json + ?Sized] Arc<T>,
    [T: Json] Vec<T>,
    [] String,
}

macro_rules! numbers {
    ($($number:ty),+) => {$(
        impl Json for $number {
            fn write_to(&self, out: &mut Vec<u8>) {
                out.extend_from_slice(itoa::Buffer::new().format(*self).as_bytes());
            }
        }
    )+};
}

numbers!(u16, u32, u64);

impl Json for bool {
    fn write_to(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(if *self { b"true" } else { b"false" });
    }
}

impl Json for str {
    fn write_to(&self, out: &mut Vec<u8>) {
        // The loop has no early exit, so that it can check many bytes at a time.
        let escapes =
            |found, byte: &u8| found | (*byte < b' ') | (*byte == b'"') | (*byte == b'\\');
        if self.as_bytes().iter().fold(false, escapes) {
            // This cannot fail: a vector takes every write, and any text has a JSON form.
            let _ = serde_json::to_writer(out, self);
        } else {
            quote(out, self.as_bytes());
        }
    }
}

impl Json for Utc {
    fn write_to(&self, out: &mut Vec<u8>) {
        quote(out, &self.text());
    }
}

impl Json for CallId {
    fn write_to(&self, out: &mut Vec<u8>) {
        quote(out, &self.text());
    }
}

impl Json for Mos {
    fn write_to(&self, out: &mut Vec<u8>) {
        let Mos(hundredths) = *self;
        (hundredths / 100).write_to(out);
        out.extend_from_slice(if hundredths % 100 < 10 { b".0" } else { b"." });
        (hundredths % 100).write_to(out);
    }
}

impl Json for IpAddr {
    fn write_to(&self, out: &mut Vec<u8>) {
        match self {
            IpAddr::V4(v4) => quote(out, Dotted::new(*v4).as_bytes()),
            // Writing to a vector cannot fail.
            IpAddr::V6(v6) => drop(write!(out, "\"{v6}\"")),
        }
    }
}

impl Json for SocketAddr {
    fn write_to(&self, out: &mut Vec<u8>) {
        match self {
            SocketAddr::V4(v4) => {
                out.push(b'"');
                out.extend_from_slice(Dotted::new(*v4.ip()).as_bytes());
                out.push(b':');
                v4.port().write_to(out);
                out.push(b'"');
            }
            // Writing to a vector cannot fail.
            SocketAddr::V6(v6) => drop(write!(out, "\"{v6}\"")),
        }
    }
}

#[cfg(test)]
mod read_back;
#[cfg(test)]
mod stable;
