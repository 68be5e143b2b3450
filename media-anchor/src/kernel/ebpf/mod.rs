//! The kernel relay with TC eBPF: a program at each device's ingress, and one hash map per address
//! family.
//!
//! ```text
//! relay.bpf.c    the program, compiled by build.rs; common.bpf.h has what it shares with intake.bpf.c
//! load_error.rs  why a program does not load
//! map.rs         access to the maps by bpf(2)
//! audio.rs       the part of an element that is for RTP with audio
//! clock.rs       the times that the program writes
//! ring.rs        the copies of recorded packets
//! intake.rs      the rings of the relay threads, which intake.bpf.c fills
//! backend.rs     the implementation of `Backend`: loading (with aya) and attaching
//! ```
//!
//! The program, its maps and its links belong to descriptors of this process, and end with it.

mod audio;
mod backend;
mod clock;
mod intake;
mod load_error;
mod map;
mod ring;

pub(crate) use backend::{Ebpf, PROGRAM};
pub(crate) use load_error::{LoadError, refused, rejected};
