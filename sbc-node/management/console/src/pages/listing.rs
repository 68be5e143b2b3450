//! The parts that the long lists of one node share: routes, users and bans.

use askama::Template;
use serde::Deserialize;

use crate::ask::Ask;
use crate::context::Frame;
use crate::show::inline::Inline;
use crate::show::pager::Pager;
use crate::show::table::{Choice, Choices, Note, Table};
use crate::show::tone::Tone;
use crate::show::{address, words};

#[derive(Template)]
#[template(path = "list.html")]
pub(super) struct ListPage<'a> {
    pub(super) frame: Frame,
    pub(super) nodes: Choices,
    pub(super) listing: &'a Listing,
    /// Says what the filter looks at.
    pub(super) label: &'static str,
    pub(super) note: Option<Note>,
    pub(super) summary: String,
    /// A link to the form that adds a row.
    pub(super) add: Inline,
    pub(super) rows: Table,
    pub(super) pager: Pager,
}

/// The part of a list that an address asks for.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Listing {
    /// Empty for the node that serves the page.
    pub(super) node: String,
    pub(super) filter: String,
    page: String,
}

impl Listing {
    pub(super) fn node<'a>(&'a self, ask: &'a Ask) -> &'a str {
        if self.node.is_empty() { ask.here() } else { &self.node }
    }

    pub(super) fn filter(&self) -> String {
        self.filter.trim().to_owned()
    }

    pub(super) fn offset(&self) -> u32 {
        Pager::offset(&self.page)
    }

    pub(super) fn pager(&self, path: &str, total: u64) -> Pager {
        Pager::new(path, &[("node", &self.node), ("filter", &self.filter)], self.offset(), total)
    }

    /// Links to the same list on each node.
    pub(super) fn nodes(&self, ask: &Ask, path: &str) -> Choices {
        let choices = ask.names().map(|name| Choice {
            label: name.to_owned(),
            address: address::with_query(path, &[("node", name), ("filter", &self.filter)]),
            is_current: name == self.node(ask),
        });
        Choices { name: "Node", choices: choices.collect() }
    }

    /// The heading of the list. `total` counts the rows that fit, if the node has answered.
    pub(super) fn summary(&self, ask: &Ask, total: Option<u64>, noun: &str) -> String {
        let node = self.node(ask);
        match total.map(|total| words::several(total, noun)) {
            None => format!("The {noun}s of {node}"),
            Some(rows) if self.filter().is_empty() => format!("{rows} on {node}"),
            Some(rows) => format!("{rows} found on {node}"),
        }
    }

    /// A warning for the answer of a node that knows neither pages nor this filter.
    pub(super) fn unpaged(&self, ask: &Ask) -> Note {
        let what = format!("Node {} runs an earlier release.", self.node(ask));
        Note::new(Tone::Warn, what)
            .advice("It returns only its first page, and may ignore the filter.")
    }
}
