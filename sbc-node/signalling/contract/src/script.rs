//! The script of the operator, as the core runs it.
//!
//! Each shard has a [`Script`] of its own, made by the configuration's [`Source`]. A hook gets a
//! [`Scene`]: a message that it may change as [`Draft`] allows, and the variables of the call. A hook
//! that looks something up waits, and goes on with [`Script::resume`]. No hook blocks the shard.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use crate::consult::{Decision, Findings, LookUp};
use crate::rules::Draft;

/// A function of the script.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Hook {
    /// For a new call, before it is routed.
    Request,
    /// For the INVITE to a target, before it leaves.
    Branch,
    /// For a response to such an INVITE, before the caller gets it.
    Reply,
    /// After a target has failed.
    Failure,
    /// For a request that the SBC makes itself.
    Local,
    /// For a message that the parser refused.
    Error,
    /// For a request outside dialogs that is not a call, before it is routed.
    Other,
}

impl Hook {
    pub const ALL: [Hook; 7] = [
        Hook::Request,
        Hook::Branch,
        Hook::Reply,
        Hook::Failure,
        Hook::Local,
        Hook::Error,
        Hook::Other,
    ];

    /// The name of the function.
    pub fn function(self) -> &'static str {
        match self {
            Hook::Request => "on_request",
            Hook::Branch => "on_branch",
            Hook::Reply => "on_reply",
            Hook::Failure => "on_failure",
            Hook::Local => "on_local",
            Hook::Error => "on_error",
            Hook::Other => "on_other_request",
        }
    }
}

/// Variables that a script keeps with a call.
pub type Vars = BTreeMap<Box<str>, Box<str>>;

/// The data that a hook works on.
#[derive(Clone, Debug)]
pub struct Scene {
    pub draft: Draft,
    /// The trunk that the message comes from or goes to.
    pub trunk: Arc<str>,
    /// The registered user that sent the request, if its password was verified.
    pub user: Option<Arc<str>>,
    /// The results of the look-ups about the call.
    pub findings: Findings,
    pub vars: Vars,
    /// The script's own fields of the CDR.
    pub fields: Vars,
    /// The status with which the last target failed, in [`Hook::Failure`].
    pub failure: Option<u16>,
    /// The targets that were tried before, the last one at the end.
    pub tried: Vec<Tried>,
}

/// A target that did not take a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tried {
    pub trunk: Arc<str>,
    pub peer: Option<SocketAddr>,
    pub status: u16,
    /// The reason why the call failed there, as a phrase.
    pub failure: Option<String>,
}

impl Scene {
    pub fn new(draft: Draft, trunk: &Arc<str>) -> Scene {
        Scene {
            draft,
            trunk: trunk.clone(),
            user: None,
            findings: Findings::default(),
            vars: Vars::new(),
            fields: Vars::new(),
            failure: None,
            tried: Vec::new(),
        }
    }
}

/// The result of a hook.
#[derive(Debug)]
pub enum HookResult {
    Done(Box<Scene>, Decision),
    /// The hook goes on with [`Script::resume`] and this ticket.
    Waits(u64, LookUp),
    /// The hook failed. Its changes are lost; the call is refused with this status, or goes on.
    Failed(Option<u16>),
}

/// A script on one shard.
pub trait Script: Send {
    fn has(&self, hook: Hook) -> bool;
    fn run(&mut self, hook: Hook, scene: Scene) -> HookResult;
    /// Continues a hook with the answer to its look-up.
    fn resume(&mut self, ticket: u64, found: Result<Option<Box<str>>, Box<str>>) -> HookResult;
    /// Ends a hook that waits: its call is gone.
    fn forget(&mut self, ticket: u64);
    /// Notifies the script of an event.
    fn event(&mut self, name: &str, facts: &[(&str, String)]);
    /// The time at which [`Script::tick`] is due.
    fn deadline(&self) -> Option<Instant>;
    fn tick(&mut self, now: Instant);
}

/// Makes the script of each shard.
pub trait Source: Send + Sync + fmt::Debug {
    /// # Errors
    /// The reason why the script does not start. The one before it then stays in use.
    fn begin(&self, now: Instant, shard: u32) -> Result<Box<dyn Script>, String>;
}
