//! Tests of the kernel relays in network namespaces with real packets.

mod anchored;
mod bans;
mod bypass;
mod call;
mod changes;
mod frame;
mod moves;
mod netns;
mod privileges;
mod recorded;
mod renumbered;
mod rewrite;
mod takeover;
