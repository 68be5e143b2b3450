//! The driver for PostgreSQL.

mod address;
mod client;
mod reader;
mod session;
mod table;
mod text;

pub(crate) use client::{Client, answer, check, is_about_argument, is_about_data};
pub(crate) use reader::Reader;
pub(crate) use text::Row;
