//! A compiled script: its nodes, which refer to each other by index.

use std::time::Duration;

use sbc_sip::sip::UriRef;

use crate::locations::Location;
use crate::switch::{Condition, Variable};

/// The index of the next node; `None` for an empty output, which ends the script (RFC 3880 §10).
pub(crate) type Next = Option<usize>;

/// A node refers only to nodes before it, so every run ends.
#[derive(Debug, Default, PartialEq)]
pub struct Script {
    pub(crate) nodes: Vec<Node>,
    pub(crate) incoming: Next,
    pub(crate) outgoing: Next,
}

impl Script {
    /// The URIs of all `location` nodes.
    pub fn locations(&self) -> impl Iterator<Item = UriRef<'_>> {
        self.nodes.iter().filter_map(|node| match node {
            Node::Location { location, .. } => UriRef::parse(&location.uri).ok(),
            _ => None,
        })
    }
}

#[derive(Debug, PartialEq)]
pub(crate) enum Node {
    /// The first output whose condition holds is taken.
    Switch {
        variable: Variable,
        outputs: Vec<(Condition, Next)>,
    },
    Location {
        location: Location,
        clears: bool,
        next: Next,
    },
    Lookup {
        clears: bool,
        success: Next,
        not_found: Next,
    },
    /// Without a URI, all locations are removed.
    RemoveLocation {
        uri: Option<Box<str>>,
        next: Next,
    },
    Proxy(Box<Proxy>),
    Redirect {
        is_permanent: bool,
    },
    Reject {
        status: u16,
        reason: Box<str>,
    },
    Log {
        name: Box<str>,
        comment: Box<str>,
        next: Next,
    },
    Mail {
        url: Box<str>,
        next: Next,
    },
}

/// The outputs that the script leaves out have the value of its `default` output.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Proxy {
    pub(crate) timeout: Option<Duration>,
    pub(crate) recurses: bool,
    pub(crate) ordering: Ordering,
    pub(crate) busy: Next,
    pub(crate) no_answer: Next,
    pub(crate) redirection: Next,
    pub(crate) failure: Next,
}

impl Proxy {
    /// The node without attributes and outputs.
    pub(crate) const PLAIN: Proxy = Proxy {
        timeout: None,
        recurses: true,
        ordering: Ordering::Parallel,
        busy: None,
        no_answer: None,
        redirection: None,
        failure: None,
    };
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ordering {
    Parallel,
    Sequential,
    FirstOnly,
}
