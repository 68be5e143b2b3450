//! The operator's script in Lua 5.4.
//!
//! Each shard has a Lua state of its own without files, processes and other modules. Memory, and
//! the time of a hook, are bounded. A hook that looks something up is a coroutine that waits, while
//! the shard goes on.

mod budget;
mod journal;
mod library;
mod pattern;
mod replicate;
mod request;
mod shared;
mod table;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use hashbrown::HashMap;
use mlua::state::{GcIncParams, GcMode};
use mlua::thread::ThreadStatus;
use mlua::{
    AnyUserData, Function, HookTriggers, IntoLua as _, Lua, LuaOptions, MultiValue, StdLib, Thread,
    Value, VmState,
};
use sbc_contract::consult::LookUp;
use sbc_contract::script::{Hook, HookResult, Scene, Script, Source};

use journal::{Change, Journal};
pub use replicate::replicate;
use request::Request;
pub use shared::Shared;

/// The number of Lua instructions between two checks of the time limit. It is small, because
/// a single instruction may copy or compare a long string.
const LOOK_EVERY: u32 = 100;
/// The size to which a state may grow before unused memory is freed, in percent of what is in use.
const GC_PAUSE_PERCENT: i32 = 800;
/// Hooks of one shard that may wait for a lookup.
const WAITING_MAX: usize = 16_384;
/// Most lookups of one hook.
const LOOKUPS_MAX: u32 = 16;
/// Shortest time between two log lines about failures.
const LOG_EVERY: Duration = Duration::from_secs(1);

/// `[script]`, with the text of the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScriptConfig {
    /// The file's name, for error messages.
    pub name: String,
    pub text: Arc<str>,
    /// Most CPU time of one hook.
    pub time: Duration,
    pub memory_bytes: usize,
    /// The status that a request gets when its hook fails; `None` lets it go on.
    pub on_error: Option<u16>,
    /// Time between two calls of `on_timer`.
    pub timer: Option<Duration>,
}

/// Makes the script of each shard.
#[derive(Debug)]
pub struct LuaSource {
    pub config: ScriptConfig,
    shared: Arc<Shared>,
}

/// Counts of all shards.
#[derive(Debug, Default)]
pub struct ScriptStats {
    /// Hooks that ran, in the order of [`Hook::ALL`].
    pub runs: [AtomicU64; Hook::ALL.len()],
    pub failures: [AtomicU64; Hook::ALL.len()],
}

impl LuaSource {
    pub fn new(config: ScriptConfig, shared: Arc<Shared>) -> LuaSource {
        LuaSource { config, shared }
    }

    /// Reads the script without starting it.
    ///
    /// # Errors
    /// File, line and cause.
    pub fn check(&self) -> Result<(), String> {
        self.load(Instant::now(), 0).map(drop).map_err(|error| one_line(&error))
    }

    fn load(&self, now: Instant, shard: u32) -> mlua::Result<LuaScript> {
        let libraries =
            StdLib::STRING | StdLib::TABLE | StdLib::MATH | StdLib::UTF8 | StdLib::COROUTINE;
        let options = LuaOptions::new().catch_rust_panics(false);
        let lua = Lua::new_with(libraries, options)?;
        lua.set_memory_limit(self.config.memory_bytes)?;
        // A Lua state is small, so it may grow to several times its size between garbage
        // collections.
        lua.gc_set_mode(GcMode::Incremental(GcIncParams::default().pause(GC_PAUSE_PERCENT)));
        let journal = Arc::default();
        lua.globals().set("sbc", shared::module(&lua, &self.shared, &journal)?)?;
        let expired = lua.create_function(|_, ()| Ok(budget::check().is_err()))?;
        lua.load(include_str!("prelude.lua")).set_name("=prelude").call::<()>(expired)?;
        library::limit(&lua)?;
        if self.shared.is_replay() {
            let shared = Arc::clone(&self.shared);
            let clock = lua.create_function(move |_, ()| Ok(shared.now_ms()))?;
            lua.load(include_str!("replay.lua")).set_name("=replay").call::<()>(clock)?;
        }
        let triggers = HookTriggers::new().every_nth_instruction(LOOK_EVERY);
        lua.set_global_hook(triggers, |_, location| {
            if budget::check().is_ok() {
                return Ok(VmState::Continue);
            }
            let file = location.source().short_src.unwrap_or_default().into_owned();
            let line = location.current_line().unwrap_or_default();
            Err(mlua::Error::runtime(format!("{file}:{line}: the time limit is over")))
        })?;
        let mut script = LuaScript {
            lua,
            hooks: Default::default(),
            on_event: None,
            on_timer: None,
            spare: None,
            waiting: HashMap::new(),
            next_ticket: rand::random::<u64>() >> 1,
            limit: self.config.time,
            on_error: self.config.on_error,
            timer: self.config.timer.filter(|_| shard == 0),
            timer_at: None,
            shared: Arc::clone(&self.shared),
            journal,
            logged: None,
        };
        script.begin_time();
        let name = format!("@{}", self.config.name);
        script.lua.load(&*self.config.text).set_name(name).exec()?;
        let globals = script.lua.globals();
        for (at, hook) in script.hooks.iter_mut().zip(Hook::ALL) {
            *at = globals.get(hook.function())?;
        }
        script.on_event = globals.get("on_event")?;
        script.on_timer = globals.get("on_timer")?;
        script.timer_at =
            script.timer.filter(|_| script.on_timer.is_some()).map(|every| now + every);
        Ok(script)
    }
}

impl Source for LuaSource {
    fn begin(&self, now: Instant, shard: u32) -> Result<Box<dyn Script>, String> {
        let script = self.load(now, shard).map_err(|error| one_line(&error))?;
        let startup: Option<Function> =
            script.lua.globals().get("on_startup").map_err(|error| one_line(&error))?;
        if let Some(startup) = startup {
            script.begin_time();
            startup.call::<()>(()).map_err(|error| one_line(&error))?;
        }
        Ok(Box::new(script))
    }
}

/// The state of one shard.
struct LuaScript {
    lua: Lua,
    /// The functions of [`Hook::ALL`].
    hooks: [Option<Function>; Hook::ALL.len()],
    on_event: Option<Function>,
    on_timer: Option<Function>,
    /// The coroutine of a hook that has ended, for the next one.
    spare: Option<Thread>,
    /// Hooks that wait for a lookup, by ticket.
    waiting: HashMap<u64, SuspendedHook>,
    next_ticket: u64,
    limit: Duration,
    on_error: Option<u16>,
    timer: Option<Duration>,
    timer_at: Option<Instant>,
    shared: Arc<Shared>,
    journal: Arc<Journal>,
    logged: Option<Instant>,
}

/// A hook that has begun.
struct SuspendedHook {
    hook: Hook,
    thread: Thread,
    request: AnyUserData,
    lookups: u32,
    /// Its changes so far.
    changes: Vec<Change>,
}

impl LuaScript {
    fn begin_time(&self) {
        budget::begin(self.limit);
    }

    fn start(&mut self, hook: Hook, scene: Scene) -> mlua::Result<HookResult> {
        let Some(function) = self.hooks.get(location(hook)).and_then(Option::as_ref) else {
            return Err(mlua::Error::runtime("there is no such function"));
        };
        let thread = match self.spare.take() {
            Some(spare) => {
                spare.reset(function.clone())?;
                spare
            }
            None => self.lua.create_thread(function.clone())?,
        };
        let request = self.lua.create_userdata(Request::new(scene))?;
        let waiting = SuspendedHook {
            hook,
            thread,
            request: request.clone(),
            lookups: 0,
            changes: Vec::new(),
        };
        let arguments = MultiValue::from_iter([Value::UserData(request)]);
        self.go_on(waiting, arguments)
    }

    /// Runs a hook until it ends or looks something up.
    fn go_on(
        &mut self,
        mut waiting: SuspendedHook,
        arguments: MultiValue,
    ) -> mlua::Result<HookResult> {
        self.begin_time();
        self.journal.exchange(std::mem::take(&mut waiting.changes));
        let yielded: MultiValue = waiting.thread.resume(arguments)?;
        if waiting.thread.status() != ThreadStatus::Resumable {
            let request = waiting.request.take::<Request>()?;
            self.spare = Some(waiting.thread);
            if matches!(request.decision, sbc_contract::consult::Decision::Redirect(..))
                && waiting.hook != Hook::Request
            {
                return Err(mlua::Error::runtime("req:redirect works only in on_request"));
            }
            return Ok(HookResult::Done(request.scene, request.decision));
        }
        if !matches!(waiting.hook, Hook::Request | Hook::Failure) {
            let message = "sbc.lookup works only in on_request and on_failure";
            return Err(mlua::Error::runtime(message));
        }
        waiting.lookups += 1;
        if waiting.lookups > LOOKUPS_MAX || self.waiting.len() >= WAITING_MAX {
            return Err(mlua::Error::runtime("too many lookups"));
        }
        let mut texts = yielded.into_iter().map(|value| match value {
            Value::Nil => Ok("".into()),
            value => Ok(self
                .lua
                .coerce_string(value)?
                .map_or_else(|| Box::from(""), |text| Box::from(text.to_string_lossy().as_str()))),
        });
        let name = texts.next().unwrap_or(Ok("".into()))?;
        let arguments = texts.collect::<mlua::Result<_>>()?;
        self.next_ticket += 1;
        waiting.changes = self.journal.exchange(Vec::new());
        self.waiting.insert(self.next_ticket, waiting);
        Ok(HookResult::Waits(self.next_ticket, LookUp { name, arguments }))
    }

    /// Counts a hook that has ended, and turns an error into the answer that the operator wants.
    fn ended(&mut self, hook: Hook, outcome: mlua::Result<HookResult>) -> HookResult {
        let stats = &self.shared.stats;
        match outcome {
            Ok(HookResult::Waits(ticket, look_up)) => HookResult::Waits(ticket, look_up),
            Ok(outcome) => {
                stats.runs[location(hook)].fetch_add(1, Ordering::Relaxed);
                // In a replay every target fails, which the calls after this one must not notice.
                if hook == Hook::Failure && self.shared.is_replay() {
                    self.journal.undo(&self.shared, self.shared.table_ms());
                }
                self.journal.keep();
                outcome
            }
            Err(error) => {
                stats.failures[location(hook)].fetch_add(1, Ordering::Relaxed);
                self.journal.undo(&self.shared, self.shared.table_ms());
                self.log(hook.function(), &error);
                HookResult::Failed(self.on_error)
            }
        }
    }

    /// Keeps or undoes the changes of a function that ran without a message.
    fn settle(&mut self, function: &str, result: mlua::Result<()>) {
        match result {
            Ok(()) => self.journal.keep(),
            Err(error) => {
                self.journal.undo(&self.shared, self.shared.table_ms());
                self.log(function, &error);
            }
        }
    }

    fn log(&mut self, function: &str, error: &mlua::Error) {
        self.shared.note(format!("{function}: {}", one_line(error)));
        if !self.shared.is_replay() && self.logged.is_none_or(|at| at.elapsed() >= LOG_EVERY) {
            self.logged = Some(Instant::now());
            tracing::error!(function, error = one_line(error), "the script has failed");
        }
    }
}

impl Script for LuaScript {
    fn has(&self, hook: Hook) -> bool {
        self.hooks.get(location(hook)).is_some_and(Option::is_some)
    }

    fn run(&mut self, hook: Hook, scene: Scene) -> HookResult {
        let outcome = self.start(hook, scene);
        self.ended(hook, outcome)
    }

    fn resume(&mut self, ticket: u64, found: Result<Option<Box<str>>, Box<str>>) -> HookResult {
        // The hook cannot resume if the script was replaced while it waited.
        let Some(waiting) = self.waiting.remove(&ticket) else {
            return HookResult::Failed(self.on_error);
        };
        let hook = waiting.hook;
        let values = match found {
            Ok(found) => found.map(|text| text.into_string()).into_lua(&self.lua).map(|v| vec![v]),
            Err(why) => (why.into_string().into_lua(&self.lua)).map(|why| vec![Value::Nil, why]),
        };
        let outcome = values.and_then(|values| self.go_on(waiting, values.into_iter().collect()));
        self.ended(hook, outcome)
    }

    fn forget(&mut self, ticket: u64) {
        self.waiting.remove(&ticket);
    }

    fn event(&mut self, name: &str, facts: &[(&str, String)]) {
        let Some(on_event) = self.on_event.clone() else { return };
        self.begin_time();
        let result = self.lua.create_table().and_then(|table| {
            for (key, value) in facts {
                table.set(*key, value.as_str())?;
            }
            on_event.call::<()>((name, table))
        });
        self.settle("on_event", result);
    }

    fn deadline(&self) -> Option<Instant> {
        self.timer_at
    }

    fn tick(&mut self, now: Instant) {
        let (Some(every), Some(on_timer)) = (self.timer, self.on_timer.clone()) else { return };
        self.timer_at = Some(now + every);
        self.begin_time();
        let result = on_timer.call::<()>(());
        self.settle("on_timer", result);
    }
}

fn location(hook: Hook) -> usize {
    Hook::ALL.iter().position(|one| *one == hook).unwrap_or(0)
}

/// An error with its location, without the stack.
fn one_line(error: &mlua::Error) -> String {
    let mlua::Error::CallbackError { traceback, cause } = error else {
        return first_line(&error.to_string());
    };
    let text = one_line(cause);
    // A function of the SBC has refused something: the stack has the line that called it.
    let location = traceback.lines().filter_map(location_of).next();
    match location.filter(|location| !text.starts_with(location)) {
        Some(location) => format!("{location} {text}"),
        None => text,
    }
}

fn first_line(text: &str) -> String {
    let line = text.lines().next().unwrap_or_default();
    line.trim_start_matches("runtime error: ").trim_start_matches("syntax error: ").to_owned()
}

/// `policy.lua:3:` of a line such as `policy.lua:3: in function 'on_request'`.
fn location_of(line: &str) -> Option<&str> {
    let line = line.trim();
    let (file, rest) = line.split_once(':')?;
    let (number, _) = rest.split_once(':')?;
    let is_location =
        !file.starts_with(['[', '=']) && file != "prelude" && number.parse::<u32>().is_ok();
    is_location.then(|| line.get(..file.len() + number.len() + 2)).flatten()
}

/// The name under which errors show a script.
pub fn shown_name(path: &Path) -> String {
    path.file_name().map_or_else(String::new, |name| name.to_string_lossy().into_owned())
}

#[cfg(test)]
mod tests;
