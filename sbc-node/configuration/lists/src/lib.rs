//! Lists that operators keep and that both the node and `sbcctl` read: users, numbers, bans and fingerprints
//! of scanners.

pub mod bans;
pub mod callers;
pub mod country_codes;
pub mod number;
#[cfg(test)]
mod properties;
pub mod scanners;
pub mod users;
