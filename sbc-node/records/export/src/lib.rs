//! The formats in which people take data away. Nothing here does I/O.
//!
//! | Module | Job |
//! |---|---|
//! | `pcap` | the messages of a call for Wireshark and sngrep |
//! | `pcapng` | the same with the captured media of the call |
//! | `rungs` | a ladder with its retransmissions folded, also for the console and `sbcctl` |
//! | `text` | the messages of a call for people |
//! | `sheet` | CSV that is safe in a spreadsheet |
//! | `search` | the pages of a search as such CSV, with notes about the calls that it lacks |
//! | `queues` | the figures of queues and agents from the pages of a search, also as such CSV |

mod pages;
pub mod pcap;
pub mod pcapng;
pub mod peers;
pub mod queues;
pub mod rungs;
pub mod search;
pub mod sheet;
pub mod text;
