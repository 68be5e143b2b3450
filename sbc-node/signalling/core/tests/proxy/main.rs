//! The proxy on virtual time, through the core's public contract. Each test ends with empty tables.

mod bindings;
mod dialogs;
mod forgery;
mod forks;
mod header_rules;
mod inherited;
mod limits;
mod loops;
mod open_trunks;
mod path;
mod records;
mod relay;
mod requests;
mod stateless;
mod takeover;
mod text;
mod torture;
mod world;
