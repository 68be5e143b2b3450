//! The story of the run on this thread: faults, SIP messages, the nodes' log lines and panics.

use std::cell::{Cell, RefCell};
use std::fmt::{self, Write as _};
use std::sync::Once;
use std::time::Duration;

use tracing::field::Field;
use tracing::level_filters::LevelFilter;
use tracing::{Event, Metadata, Subscriber, span};

use crate::clock::now;

#[derive(Debug, PartialEq, Eq)]
struct Line {
    at: Duration,
    /// `None` for a line about the cluster.
    call: Option<usize>,
    text: String,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Story {
    lines: Vec<Line>,
    /// The first panic, also if a task or a core has contained it.
    pub(crate) panic: Option<String>,
}

thread_local! {
    static STORY: RefCell<Option<Story>> = const { RefCell::new(None) };
    /// The number of the node whose code runs.
    static NODE: Cell<u64> = const { Cell::new(0) };
}

pub(crate) fn begin() {
    static HOOKS: Once = Once::new();
    HOOKS.call_once(|| {
        tracing::subscriber::set_global_default(Log).expect("the only subscriber");
        let usual = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            STORY.with_borrow_mut(|story| match story {
                Some(story) => _ = story.panic.get_or_insert(panic.to_string()),
                None => usual(panic),
            });
        }));
    });
    STORY.set(Some(Story::default()));
}

/// Leaves out the name of the run's `directory`, which differs each time.
pub(crate) fn end(directory: &str) -> Story {
    let mut story = STORY.take().expect("a story has begun");
    story.lines.iter_mut().for_each(|line| line.text = line.text.replace(directory, ""));
    story
}

pub(crate) fn tell(call: Option<usize>, text: String) {
    STORY.with_borrow_mut(|story| {
        if let Some(story) = story {
            story.lines.push(Line { at: now(), call, text });
        }
    });
}

/// Ascribes the log lines that follow to a node.
pub(crate) fn enter_node(number: u64) {
    NODE.set(number);
}

impl Story {
    /// The lines about the cluster, and about the calls that `shows` selects.
    pub(crate) fn text(&self, shows: impl Fn(usize) -> bool) -> String {
        let lines = self.lines.iter().filter(|line| line.call.is_none_or(&shows));
        let lines = lines.map(|line| format!("{:8.4} {}", line.at.as_secs_f64(), line.text));
        lines.collect::<Vec<_>>().join("\n")
    }
}

struct Log;

impl Subscriber for Log {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && *metadata.level() <= LevelFilter::INFO
    }

    fn event(&self, event: &Event<'_>) {
        let mut text = format!("    n{} logs:", NODE.get());
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
            // Writing to a String cannot fail.
            let _ = match field.name() {
                "message" => write!(text, " {value:?}"),
                name => write!(text, " {name}={value:?}"),
            };
        });
        // Each start lists all members.
        if !text.contains("a node is up") {
            tell(None, text);
        }
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

    fn enter(&self, _: &span::Id) {}

    fn exit(&self, _: &span::Id) {}
}
