//! Lists that operators keep and that both the node and `sbcctl` read: users, bans and fingerprints of scanners.

pub mod bans;
#[cfg(test)]
mod properties;
pub mod scanners;
pub mod users;
