//! The proxy on virtual time, through the core's public contract. Each test ends with empty tables.

mod dialogs;
mod forgery;
mod forks;
mod inherited;
mod limits;
mod loops;
mod open_trunks;
mod path;
mod requests;
mod stateless;
mod takeover;
mod text;
mod torture;
mod world;
