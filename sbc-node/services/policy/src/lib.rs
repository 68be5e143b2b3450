//! The operator's policy and the systems around the node: scripts, lookups, applications, signed
//! callers, rates, and users in databases.

pub mod decks;
mod failures;
mod file_watch;
pub mod fuzz;
pub mod screening_lists;
pub mod script;
pub mod services;
pub mod stir;
pub mod users;
