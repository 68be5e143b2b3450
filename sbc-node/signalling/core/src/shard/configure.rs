//! Puts a new configuration in force in a shard.

use std::sync::Arc;
use std::time::Instant;

use crate::b2bua::{Cx, Env, Settings, service};
use crate::contract::Config;
use crate::script;

/// Starts a changed script. The previous script stays in use if the new one fails to start.
pub(super) fn start_script(env: &mut Env, now: Instant, source: Option<&Arc<dyn script::Source>>) {
    match source.map(|source| source.begin(now, env.node.shard())) {
        None => env.script = None,
        Some(Ok(script)) => env.script = Some(script),
        Some(Err(error)) => tracing::error!(error, "the script does not start"),
    }
}

pub(super) fn configure(cx: &mut Cx<'_>, config: Arc<Config>) {
    let is_same = match (&cx.env.config.script, &config.script) {
        (Some(old), Some(new)) => Arc::ptr_eq(old, new),
        (None, None) => true,
        (Some(_), None) | (None, Some(_)) => false,
    };
    if !is_same {
        start_script(cx.env, cx.now, config.script.as_ref());
    }
    cx.env.routing.reload(config.routing.clone());
    cx.env.txn.set_config(config.transactions);
    cx.env.txn.share_servers(config.routing.servers().clone());
    super::users::configure(cx, &config);
    service::configure(cx, &config);
    cx.env.config = Settings::new(config);
}
