//! Tests of the kernel relays in network namespaces with real packets.

mod anchored;
mod bans;
mod bypass;
mod call;
mod changes;
mod differential;
mod frame;
mod kernels;
mod moves;
mod netns;
mod privileges;
mod recorded;
mod renumbered;
mod rewrite;
mod rules;
mod stacked;
mod takeover;
