//! The facts behind a refusal, for CDRs and logs: the route, rule or limit as it was at that moment.

use std::fmt;
use std::sync::Arc;

pub use sbc_cdr_words::{Barred, LimitReached, Unusable};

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
