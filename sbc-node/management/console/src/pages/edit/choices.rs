//! The values that a field offers: fixed words, or the names of trunks, routes and other things.

use std::collections::BTreeSet;

use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::node_client::NodeClient;
use sbc_proto::admin::v1::trunks_client::TrunksClient;

use super::{entry, group, route};
use crate::ask::{Ask, rpc};
use crate::pages::trunks::LISTED_MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Choices {
    Words(&'static [&'static str]),
    /// Values with their labels.
    Labelled(&'static [(&'static str, &'static str)]),
    Interfaces,
    Classes,
    Sounds,
    Trunks,
    /// Trunks and classes.
    Sources,
    /// Groups and trunks.
    Targets,
    /// The routes that have a target.
    Routes,
    /// The positions in the list of routes.
    Positions,
}

#[derive(Clone)]
pub(super) struct Choice {
    pub(super) value: String,
    pub(super) label: String,
}

impl Choice {
    pub(super) fn new(value: impl Into<String>, label: impl Into<String>) -> Choice {
        Choice { value: value.into(), label: label.into() }
    }

    pub(super) fn plain(value: &str) -> Choice {
        Choice::new(value, value)
    }
}

impl Choices {
    /// The choices in the form of the thing `own`, which is empty for a new one. Returns none if there
    /// are too many or the node does not answer. The field then takes any text.
    pub(super) async fn load(self, ask: &Ask, own: &str) -> Vec<Choice> {
        let all = match self {
            Choices::Words(words) => words.iter().map(|word| Choice::plain(word)).collect(),
            Choices::Labelled(pairs) => {
                pairs.iter().map(|(value, label)| Choice::new(*value, *label)).collect()
            }
            Choices::Interfaces => sorted(interfaces(ask).await, ""),
            Choices::Classes => sorted(classes(ask).await, ""),
            Choices::Sounds => sorted(entry::names(ask, "sound").await, ""),
            Choices::Trunks => sorted(trunk_names(ask).await, ""),
            Choices::Sources => {
                [sorted(trunk_names(ask).await, ""), sorted(classes(ask).await, " (class)")]
                    .concat()
            }
            Choices::Targets => {
                let groups = group::all(ask).await.into_iter().map(|(name, _)| name).collect();
                [sorted(groups, " (group)"), sorted(trunk_names(ask).await, "")].concat()
            }
            Choices::Routes => route::with_targets(ask, own).await,
            Choices::Positions => route::positions(ask, own).await,
        };
        if all.len() > LISTED_MAX { Vec::new() } else { all }
    }
}

/// Leaves out the node's internal trunk and interface, whose names are in parentheses.
fn sorted(names: Vec<String>, suffix: &str) -> Vec<Choice> {
    let names: BTreeSet<String> = names.into_iter().collect();
    let names = names.iter().filter(|name| !name.is_empty() && !name.starts_with('('));
    names.map(|name| Choice::new(name, format!("{name}{suffix}"))).collect()
}

pub(super) async fn trunks(ask: &Ask) -> Vec<pb::TrunkStatus> {
    ask.read(rpc!(TrunksClient.list(pb::ListTrunksRequest {}))).await.unwrap_or_default().trunks
}

async fn trunk_names(ask: &Ask) -> Vec<String> {
    trunks(ask).await.into_iter().map(|trunk| trunk.name).collect()
}

async fn classes(ask: &Ask) -> Vec<String> {
    let mut names = entry::names(ask, "class").await;
    names.extend(trunks(ask).await.into_iter().map(|trunk| trunk.class));
    names
}

async fn interfaces(ask: &Ask) -> Vec<String> {
    let status = ask.read(rpc!(NodeClient.status(pb::StatusRequest {}))).await;
    status.unwrap_or_default().listeners.into_iter().map(|own| own.interface).collect()
}
