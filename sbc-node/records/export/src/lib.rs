//! The formats in which people take data away. Nothing here does I/O.
//!
//! | Module | Job |
//! |---|---|
//! | `pcap` | the messages of a call for Wireshark and sngrep |
//! | `rungs` | a ladder with its retransmissions folded, also for the console and `sbcctl` |
//! | `text` | the messages of a call for people |
//! | `sheet` | CSV that is safe in a spreadsheet |
//! | `search` | the pages of a search as such CSV, with notes about the calls that it lacks |

pub mod pcap;
pub mod peers;
pub mod rungs;
pub mod search;
pub mod sheet;
pub mod text;
