//! The interpreter: one run of a script for one call.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use crate::locations::{Location, LocationSet};
use crate::request::Request;
use crate::tree::{Next, Node, Ordering, Proxy, Script};

/// The `log` and `mail` nodes that count in one run.
const NOTES_MAX: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    Incoming,
    Outgoing,
}

/// The decision of a script. Only `Proxy` lets the run go on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// The call is handled as if there were no script.
    Default,
    /// These locations ring at once.
    Proxy {
        locations: Vec<Location>,
        timeout: Option<Duration>,
        recurses: bool,
    },
    Redirect {
        locations: Vec<Location>,
        is_permanent: bool,
    },
    /// An empty reason stands for the usual phrase.
    Reject {
        status: u16,
        reason: Box<str>,
    },
    /// The caller gets the best response of all locations that were tried.
    BestResponse,
}

/// The end of an [`Action::Proxy`] that nobody has answered (RFC 3880 §6.1.1).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProxyResult {
    NoAnswer,
    /// A 3xx with these contacts.
    Redirected(Vec<Location>),
    Status(u16),
}

/// A node that the run has passed, and that only informs somebody. Its texts are printable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Note {
    Log { name: Box<str>, comment: Box<str> },
    Mail { url: Box<str> },
}

/// The outputs of a proxy node. If locations that were tried in turn differ, the last variant counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Output {
    Failure,
    Busy,
    NoAnswer,
    Redirection,
}

/// A proxy node whose locations are being tried.
#[derive(Debug)]
struct PendingProxy {
    node: Proxy,
    untried: VecDeque<Location>,
    output: Output,
}

/// Call [`Run::start`], and then [`Run::resume`] after each [`Action::Proxy`] that fails.
#[derive(Debug)]
pub struct Run {
    script: Arc<Script>,
    request: Request,
    direction: Direction,
    locations: LocationSet,
    has_changed_locations: bool,
    has_proxied: bool,
    pending: Option<PendingProxy>,
    notes: Vec<Note>,
    notes_left: usize,
}

impl Script {
    pub fn has_action(&self, direction: Direction) -> bool {
        self.first(direction).is_some()
    }

    fn first(&self, direction: Direction) -> Next {
        match direction {
            Direction::Incoming => self.incoming,
            Direction::Outgoing => self.outgoing,
        }
    }
}

impl Run {
    pub fn new(script: Arc<Script>, direction: Direction, request: Request) -> Run {
        let mut locations = LocationSet::default();
        // RFC 3880 §2.3
        if direction == Direction::Outgoing {
            locations.add(Location::new(request.destination.clone()));
        }
        Run {
            script,
            request,
            direction,
            locations,
            has_changed_locations: false,
            has_proxied: false,
            pending: None,
            notes: Vec::new(),
            notes_left: NOTES_MAX,
        }
    }

    pub fn request(&self) -> &Request {
        &self.request
    }

    pub fn start(&mut self, unix_s: u64) -> Action {
        self.walk(self.script.first(self.direction), unix_s)
    }

    pub fn resume(&mut self, unix_s: u64, result: ProxyResult) -> Action {
        let Some(mut pending) = self.pending.take() else { return Action::BestResponse };
        let output = match result {
            ProxyResult::NoAnswer | ProxyResult::Status(408) => Output::NoAnswer,
            ProxyResult::Status(486 | 600) => Output::Busy,
            // With recursion, this is a redirection that could not be followed.
            ProxyResult::Redirected(_) if pending.node.recurses => Output::Failure,
            ProxyResult::Redirected(ref contacts) => {
                contacts.iter().for_each(|contact| self.locations.add(contact.clone()));
                Output::Redirection
            }
            ProxyResult::Status(_) => Output::Failure,
        };
        // RFC 3261 §16.7: a 6xx ends the search, and is its best response.
        if matches!(result, ProxyResult::Status(600..)) {
            pending.untried.clear();
            pending.output = output;
        }
        pending.output = pending.output.max(output);
        let Some(location) = pending.untried.pop_front() else {
            let next = match pending.output {
                Output::Failure => pending.node.failure,
                Output::Busy => pending.node.busy,
                Output::NoAnswer => pending.node.no_answer,
                Output::Redirection => pending.node.redirection,
            };
            return self.walk(next, unix_s);
        };
        self.ring(pending, vec![location])
    }

    /// The notes since the last call.
    pub fn take_notes(&mut self) -> Vec<Note> {
        std::mem::take(&mut self.notes)
    }

    /// Follows the nodes up to the next signalling operation.
    fn walk(&mut self, mut next: Next, unix_s: u64) -> Action {
        let script = Arc::clone(&self.script);
        while let Some(node) = next.and_then(|index| script.nodes.get(index)) {
            next = match node {
                Node::Switch { variable, outputs } => {
                    let conditions = outputs.iter().map(|(condition, _)| condition);
                    let chosen = variable.choose(conditions, &self.request, unix_s);
                    chosen.and_then(|index| outputs.get(index)?.1)
                }
                Node::Location { location, clears, next } => {
                    self.add(vec![location.clone()], *clears);
                    *next
                }
                Node::Lookup { clears, success, not_found } => {
                    self.add(self.request.registrations.clone(), *clears);
                    if self.request.registrations.is_empty() { *not_found } else { *success }
                }
                Node::RemoveLocation { uri, next } => {
                    match uri {
                        Some(uri) => self.locations.remove(uri),
                        None => self.locations.clear(),
                    }
                    self.has_changed_locations = true;
                    *next
                }
                Node::Proxy(proxy) if self.locations.is_empty() => {
                    self.has_proxied = true;
                    proxy.failure
                }
                Node::Proxy(proxy) => return self.proxy(**proxy),
                Node::Redirect { is_permanent } => return self.redirect(*is_permanent),
                Node::Reject { status, reason } => {
                    return Action::Reject { status: *status, reason: reason.clone() };
                }
                Node::Log { name, comment, next } => {
                    self.note(Note::Log { name: name.clone(), comment: comment.clone() });
                    *next
                }
                Node::Mail { url, next } => {
                    self.note(Note::Mail { url: url.clone() });
                    *next
                }
            };
        }
        self.default_action()
    }

    /// RFC 3880 §10
    fn default_action(&mut self) -> Action {
        if self.has_proxied {
            Action::BestResponse
        } else if !self.has_changed_locations {
            Action::Default
        } else if self.locations.is_empty() {
            not_found()
        } else {
            self.proxy(Proxy::PLAIN)
        }
    }

    fn add(&mut self, locations: Vec<Location>, clears: bool) {
        self.has_changed_locations |=
            !locations.is_empty() || (clears && !self.locations.is_empty());
        if clears {
            self.locations.clear();
        }
        locations.into_iter().for_each(|location| self.locations.add(location));
    }

    fn proxy(&mut self, node: Proxy) -> Action {
        // An outgoing call to the dialled destination, without any terms, is an ordinary call.
        if node == Proxy::PLAIN && !self.has_changed_locations && !self.has_proxied {
            return Action::Default;
        }
        self.has_proxied = true;
        let locations = match node.ordering {
            Ordering::Parallel => self.locations.take_all(),
            Ordering::Sequential | Ordering::FirstOnly => self.locations.take_first(),
        };
        let untried = match node.ordering {
            Ordering::Sequential => self.locations.take_all().into(),
            Ordering::Parallel | Ordering::FirstOnly => VecDeque::new(),
        };
        self.ring(PendingProxy { node, untried, output: Output::Failure }, locations)
    }

    fn ring(&mut self, pending: PendingProxy, locations: Vec<Location>) -> Action {
        let Proxy { timeout, recurses, .. } = pending.node;
        self.pending = Some(pending);
        Action::Proxy { locations, timeout, recurses }
    }

    fn redirect(&mut self, is_permanent: bool) -> Action {
        if self.locations.is_empty() {
            return not_found();
        }
        Action::Redirect { locations: self.locations.take_all(), is_permanent }
    }

    fn note(&mut self, note: Note) {
        if self.notes_left > 0 {
            self.notes_left -= 1;
            self.notes.push(note);
        }
    }
}

fn not_found() -> Action {
    Action::Reject { status: 404, reason: "".into() }
}
