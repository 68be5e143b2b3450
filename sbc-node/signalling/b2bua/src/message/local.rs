//! The script's hook for requests that the SBC makes itself.

use std::sync::Arc;

use bytes::Bytes;

use crate::consult::Decision;
use crate::rules::{self, Draft, Rules};
use crate::script::{Hook, HookResult, Scene, Script};
use crate::sip::{Limits, parse};

/// The script of a shard, if there is one.
pub type Running = Option<Box<dyn Script>>;

/// Runs a hook that cannot wait. `None` if the script lacks the hook or the hook has failed; the
/// message then goes on unchanged.
pub(crate) fn run(
    script: &mut Running,
    hook: Hook,
    scene: impl FnOnce() -> Option<Scene>,
) -> Option<(Box<Scene>, Decision)> {
    let script = script.as_mut().filter(|script| script.has(hook))?;
    match script.run(hook, scene()?) {
        HookResult::Done(scene, decision) => Some((scene, decision)),
        HookResult::Waits(ticket, _) => {
            script.forget(ticket);
            None
        }
        HookResult::Failed(_) => None,
    }
}

/// Finishes a request that the SBC makes itself: the script may change it, then the trunk's rules do.
pub fn finish_local(script: &mut Running, rules: &Rules, trunk: &Arc<str>, data: Bytes) -> Bytes {
    rules::finish(rules, trunk, on_local(script, trunk, data))
}

/// Lets the script change a request that the SBC makes itself.
pub(crate) fn on_local(script: &mut Running, trunk: &Arc<str>, data: Bytes) -> Bytes {
    let scene = || {
        let draft = Draft::of(&parse(data.clone(), &Limits::NONE).ok()?);
        Some(Scene::new(draft, trunk))
    };
    let changed = run(script, Hook::Local, scene);
    changed.and_then(|(scene, _)| scene.draft.finish()).unwrap_or(data)
}
