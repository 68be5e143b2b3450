//! Files that operators keep and that both the node and `sbcctl` read: tables as spreadsheets save
//! them, users, bans, fingerprints of scanners, CDRs and certificates.

pub mod bans;
pub mod call_records;
pub mod certificate;
pub mod names;
pub mod owner;
pub mod printable;
#[cfg(test)]
mod properties;
pub mod scanners;
pub mod tables;
pub mod time;
pub mod tls;
pub mod users;
