//! The tools that the tests of several crates share: a SIP phone, a node, other processes, HTTP,
//! certificates, waiting, free ports and other kernels.
//!
//! A fault of the product's parser must not hide itself, so messages are read and written here.
//! Only the digest comes from the product.

mod admin;
mod background;
pub mod certificates;
pub mod command;
pub mod dialog;
pub mod guest;
pub mod http;
pub mod mariadb;
pub mod message;
pub mod node;
mod noise;
pub mod phone;
pub mod ports;
pub mod proc;
mod wait;

pub use background::while_repeating;
pub use noise::{damaged, noise};
pub use wait::{PATIENCE, again, eventually, scaled, until, wait_for};
