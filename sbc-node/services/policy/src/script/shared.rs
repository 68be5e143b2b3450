//! The state that the scripts of all shards share: a table with expiring entries, and counters.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use hashbrown::HashMap;
use mlua::{Lua, Table, Value, Variadic};
use parking_lot::Mutex;
use sbc_base::metrics::{Sample, Source, samples};
use sbc_contract::script::Hook;
use sbc_files::time::unix_ms;

use super::ScriptStats;
use super::journal::{Change, Journal};
use super::table::SharedTable;

/// Maximum number of counters.
const COUNTERS_MAX: usize = 1_000;
/// Maximum number of errors that are kept.
const ERRORS_MAX: usize = 16;

#[derive(Debug, Default)]
pub struct Shared {
    pub stats: ScriptStats,
    pub(super) table: SharedTable,
    counters: Mutex<HashMap<Box<str>, f64>>,
    /// The last errors, the latest at the end.
    errors: Mutex<VecDeque<String>>,
    /// In a replay, the time of the call that is played.
    replay_ms: Option<AtomicU64>,
}

impl Shared {
    /// A state for a replay, which writes no log and has a clock of its own. It has a copy of the
    /// entries that never expire; the others did not exist at the time of the past calls.
    pub fn for_replay(&self) -> Shared {
        let replay_ms = Some(AtomicU64::new(0));
        Shared { table: self.table.lasting_copy(), replay_ms, ..Shared::default() }
    }

    /// Sets the clock of a replay.
    pub fn set_time(&self, unix_ms: u64) {
        if let Some(clock) = &self.replay_ms {
            clock.store(unix_ms, Ordering::Relaxed);
        }
    }

    /// Removes the entries of a replay that would expire.
    pub fn forget_expiring(&self) {
        if self.is_replay() {
            self.table.forget_expiring();
        }
    }

    pub(super) fn is_replay(&self) -> bool {
        self.replay_ms.is_some()
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.replay_ms.as_ref().map_or_else(unix_ms, |clock| clock.load(Ordering::Relaxed))
    }

    /// The clock by which entries expire.
    pub(super) fn table_ms(&self) -> u64 {
        if self.is_replay() { self.now_ms() } else { self.table.now_ms() }
    }

    /// The expiry of an entry that lasts for so many seconds; 0 for ever.
    fn until(&self, seconds: Option<f64>) -> u64 {
        let seconds = seconds.and_then(|s| std::time::Duration::try_from_secs_f64(s).ok());
        let ms = seconds.map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX));
        ms.map_or(0, |ms| self.table_ms().saturating_add(ms))
    }

    /// Keeps an error for [`Shared::errors`].
    pub(super) fn note(&self, error: String) {
        let mut errors = self.errors.lock();
        if errors.len() >= ERRORS_MAX {
            errors.pop_front();
        }
        errors.push_back(error);
    }

    /// The last errors of the script, each with function and line.
    pub fn errors(&self) -> Vec<String> {
        let errors = self.errors.lock();
        errors.iter().cloned().collect()
    }

    /// Takes back what was counted.
    pub(super) fn uncount(&self, name: &str, more: f64) {
        let mut counters = self.counters.lock();
        if let Some(count) = counters.get_mut(name) {
            *count -= more.max(0.0);
        }
    }

    fn count(&self, name: String, more: f64) {
        let mut counters = self.counters.lock();
        if counters.len() < COUNTERS_MAX || counters.contains_key(&*name) {
            *counters.entry(name.into()).or_insert(0.0) += more.max(0.0);
        }
    }
}

/// The functions in `sbc`. The journal gets what they change.
pub(super) fn module(
    lua: &Lua,
    shared: &Arc<Shared>,
    journal: &Arc<Journal>,
) -> mlua::Result<Table> {
    let module = lua.create_table()?;
    let of = || Arc::clone(shared);
    let noted = || Arc::clone(journal);
    let is_replay = shared.is_replay();
    module.set(
        "log",
        lua.create_function(move |lua, words: Variadic<Value>| {
            if is_replay {
                return Ok(());
            }
            let mut line = String::new();
            for word in words.iter() {
                let text = lua.coerce_string(word.clone())?;
                let text =
                    text.map_or_else(|| word.type_name().to_owned(), |t| t.to_string_lossy());
                line.push_str(if line.is_empty() { "" } else { " " });
                line.push_str(&text);
            }
            tracing::info!(target: "script", "{}", line.escape_debug());
            Ok(())
        })?,
    )?;
    let shared = of();
    let get = move |_: &Lua, key: String| Ok(shared.table.get(&key, shared.table_ms()));
    module.set("get", lua.create_function(get)?)?;
    let (shared, journal) = (of(), noted());
    module.set(
        "set",
        lua.create_function(
            move |_, (key, value, seconds): (String, Option<String>, Option<f64>)| {
                let before = shared.table.before(&key, shared.table_ms());
                let done = shared.table.set(
                    &key,
                    value.as_deref(),
                    shared.until(seconds),
                    shared.table_ms(),
                );
                if done {
                    journal.note(Change::Written { key, value, before });
                }
                Ok(done)
            },
        )?,
    )?;
    let (shared, journal) = (of(), noted());
    module.set(
        "add",
        lua.create_function(move |_, (key, more, seconds): (String, Option<f64>, Option<f64>)| {
            let more = more.unwrap_or(1.0);
            let before = shared.table.before(&key, shared.table_ms());
            let sum = shared.table.add(&key, more, shared.until(seconds), shared.table_ms());
            if sum.is_some() {
                journal.note(Change::Added { key, more, before });
            }
            Ok(sum)
        })?,
    )?;
    let (counters, journal) = (of(), noted());
    module.set(
        "count",
        lua.create_function(move |_, (name, more): (String, Option<f64>)| {
            let more = more.unwrap_or(1.0);
            counters.count(name.clone(), more);
            journal.note(Change::Counted { name, more });
            Ok(())
        })?,
    )?;
    let shared = of();
    module.set("time", lua.create_function(move |_, ()| Ok(shared.now_ms() / 1_000))?)?;
    Ok(module)
}

impl Source for Shared {
    fn samples(&self, out: &mut Vec<Sample>) {
        for ((hook, runs), failures) in
            Hook::ALL.iter().zip(&self.stats.runs).zip(&self.stats.failures)
        {
            let function = hook.function();
            samples! { out;
                /// Script hooks that completed.
                counter "sbc_script_runs" {function} = runs;
                /// Script hooks that raised an error or exceeded a limit.
                counter "sbc_script_failures" {function} = failures;
            }
        }
        for (name, value) in &*self.counters.lock() {
            samples! { out;
                /// Counters of the script (`sbc.count`).
                counter "sbc_script_counters" {name} = *value;
            }
        }
    }
}
