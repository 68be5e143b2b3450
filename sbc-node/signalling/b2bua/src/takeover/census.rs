//! Lists the calls of a shard, so that the node can compare them with the replicated state.

use crate::call::Phase;
use crate::contract::{Census, Written};
use crate::env::Env;
use crate::view::CallViews;

pub fn census(calls: &impl CallViews, env: &Env) -> Census {
    let mut census = Census { is_draining: env.node.is_draining, ..Census::default() };
    for call in calls.iter() {
        match call.phase {
            Phase::Setup(_) | Phase::Up(_) => {
                census.living.push((call.key.id, call.facts.written()));
            }
            // A call that went to another node stays for its last transaction, without its id.
            Phase::Ending(_) if calls.key_of(call.key.id).is_none() => {}
            Phase::Ending(_) => census.ending.push(call.key.id),
        }
    }
    census.living.extend(env.node.gate.adoptions.keys().map(|id| (*id, Written::Committed)));
    census
}
