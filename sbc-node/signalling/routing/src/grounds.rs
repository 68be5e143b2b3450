//! The facts behind a refusal, for CDRs and logs: the route, rule or limit as it was at that moment.

use std::fmt;
use std::sync::Arc;

/// A limit of the configuration that a call has met.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct LimitReached {
    /// The key in the configuration, such as `max-calls`.
    pub setting: &'static str,
    pub value: String,
    /// The part of the value that this node could use, if the cluster had given it less than all.
    pub share: Option<String>,
    /// The owner of the key, such as `trunk carrier`.
    pub of: String,
}

impl LimitReached {
    pub fn new(setting: &'static str, value: impl ToString, of: String) -> LimitReached {
        LimitReached { setting, value: value.to_string(), share: None, of }
    }
}

/// The reason why a trunk of a route cannot take a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unusable {
    Disabled,
    /// The trunk or its group is at its limit.
    Full,
    Down,
}

impl Unusable {
    pub const ALL: [Unusable; 3] = [Unusable::Disabled, Unusable::Full, Unusable::Down];

    /// The reason as a stable word for CDRs.
    pub fn as_str(self) -> &'static str {
        match self {
            Unusable::Disabled => "disabled",
            Unusable::Full => "full",
            Unusable::Down => "down",
        }
    }
}

/// The calls that a route blocks, if it takes only those of some callers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Barred {
    /// Their calls to any number.
    Caller,
    /// Their calls to some numbers.
    CallerAndNumber,
}

impl Barred {
    pub const ALL: [Barred; 2] = [Barred::Caller, Barred::CallerAndNumber];

    /// The kind as a stable word for CDRs.
    pub fn as_str(self) -> &'static str {
        match self {
            Barred::Caller => "caller",
            Barred::CallerAndNumber => "caller-and-number",
        }
    }
}

/// The facts behind a refusal. `Display` lists the route and the notes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Grounds {
    /// The route that took the call.
    pub route: Option<Arc<str>>,
    /// Phrases for operators: `trunk alpha is down`.
    pub notes: Vec<String>,
    pub limit: Option<LimitReached>,
    /// The trunks of the route, if none of them could take the call.
    pub unusable_trunks: Vec<(Arc<str>, Unusable)>,
    pub barred: Option<Barred>,
}

impl Grounds {
    pub(crate) fn of_route(route: &str) -> Box<Grounds> {
        Box::new(Grounds { route: Some(route.into()), ..Grounds::default() })
    }

    pub fn of_note(note: String) -> Box<Grounds> {
        let mut grounds = Box::<Grounds>::default();
        if !note.is_empty() {
            grounds.notes.push(note);
        }
        grounds
    }

    pub fn of_limit(note: String, limit: Option<LimitReached>) -> Box<Grounds> {
        Box::new(Grounds { notes: vec![note], limit, ..Grounds::default() })
    }

    /// Whether `Display` shows nothing.
    pub fn is_empty(&self) -> bool {
        self.route.is_none() && self.notes.is_empty()
    }
}

impl fmt::Display for Grounds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut separator = "";
        if let Some(route) = &self.route {
            write!(f, "route {route}")?;
            separator = ", ";
        }
        for note in &self.notes {
            write!(f, "{separator}{note}")?;
            separator = ", ";
        }
        Ok(())
    }
}
