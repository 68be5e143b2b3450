//! The findings of the routing check, and their summary in a bounded number of warnings.

use hashbrown::{HashMap, HashSet};
use sbc_base::printable;

use crate::Problem;

/// The most warnings of one check.
const WARNINGS_MAX: usize = 20;
/// The most subjects that one warning names.
const SUBJECTS_MAX: usize = 3;
const PARTIAL: &str =
    "the routing check has tried only a part of the calls, because the configuration is very large";

/// The sentence around the subjects that fail for the same reason.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Cause {
    pub(super) before_subjects: String,
    pub(super) after_subjects: String,
    /// The index of the route to look at.
    pub(super) route: Option<usize>,
}

#[derive(Clone, Debug)]
struct Finding {
    /// Identifies the finding across changes. It names no route, because unnamed routes are renumbered.
    key: String,
    subject: String,
    /// The index of its cause.
    cause: usize,
}

/// The result of a routing check.
#[derive(Clone, Debug, Default)]
pub struct Findings {
    all: Vec<Finding>,
    causes: HashMap<Cause, usize>,
    /// The check has reached its bound, so further findings may exist.
    pub(super) is_partial: bool,
}

impl Findings {
    pub(super) fn add(&mut self, key: String, subject: String, cause: Cause) {
        let next = self.causes.len();
        let cause = *self.causes.entry(cause).or_insert(next);
        self.all.push(Finding { key, subject, cause });
    }

    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// The findings that an earlier check did not have.
    pub fn without(mut self, earlier: &Findings) -> Findings {
        let known: HashSet<&str> = earlier.all.iter().map(|finding| &*finding.key).collect();
        self.all.retain(|finding| !known.contains(&*finding.key));
        self.is_partial &= !earlier.is_partial;
        self
    }

    /// One warning for each cause.
    pub fn messages(&self) -> Vec<String> {
        self.summary().into_iter().map(|(_, message)| message).collect()
    }

    /// The same with the lines of the routes in the configuration that was checked.
    pub fn located(&self, config: &crate::Config) -> Vec<Problem> {
        let locate = |(route, message): (Option<usize>, String)| match route
            .and_then(|route| config.route_lines.get(route))
        {
            Some(line) => Problem { message, ..line.clone() },
            None => Problem::general(message),
        };
        self.summary().into_iter().map(locate).collect()
    }

    /// The warning for a tenant that has added these subjects. It names none of the operator's routes and trunks.
    pub fn messages_for_tenant(&self) -> Vec<String> {
        if self.is_empty() {
            return Vec::new();
        }
        let subjects = some_of(self.all.iter().map(|finding| &*finding.subject).collect());
        let subjects = printable::line(&subjects);
        vec![format!(
            "the routes do not deliver all calls to {subjects}. Ask the operator for a route, or choose another number"
        )]
    }

    fn summary(&self) -> Vec<(Option<usize>, String)> {
        let mut subjects = vec![Vec::new(); self.causes.len()];
        for finding in &self.all {
            subjects[finding.cause].push(&*finding.subject);
        }
        let mut causes: Vec<_> = self.causes.iter().collect();
        causes.retain(|(_, index)| !subjects[**index].is_empty());
        causes.sort_by_key(|(_, index)| **index);
        let mut summary = Vec::new();
        for (cause, index) in causes.iter().take(WARNINGS_MAX) {
            let subjects = some_of(std::mem::take(&mut subjects[**index]));
            let message = format!("{}{subjects}{}", cause.before_subjects, cause.after_subjects);
            summary.push((cause.route, printable::line(&message).into_owned()));
        }
        if let more @ 1.. = causes.len().saturating_sub(WARNINGS_MAX) {
            summary.push((None, format!("the routing check has {more} more warnings")));
        }
        if self.is_partial {
            summary.push((None, PARTIAL.to_owned()));
        }
        summary
    }
}

fn some_of(mut subjects: Vec<&str>) -> String {
    subjects.sort_unstable();
    subjects.dedup();
    match subjects.split_at_checked(SUBJECTS_MAX) {
        Some((shown, rest @ [_, ..])) => format!("{} and {} more", shown.join(", "), rest.len()),
        Some(_) | None => subjects.join(", "),
    }
}
