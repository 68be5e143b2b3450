//! Audits the changes that no node has audited: the console has refused them, or they have not
//! arrived. A node audits each change that reaches it.

use std::collections::BTreeMap;
use std::net::IpAddr;

use axum::http::request::Parts;
use axum::response::Response;

use super::cells::Chosen;
use crate::ask::Ask;
use crate::cluster::{Cluster, Shortfall, UnauditedChange};
use crate::context::ChangeNotice;

/// A request that may be a change.
pub(super) struct Attempt<'a> {
    /// `None` if the request is not a change.
    cluster: Option<&'a dyn Cluster>,
    /// `None` until its session is found.
    pub(super) account: Option<String>,
    source: IpAddr,
    action: String,
    pub(super) form: BTreeMap<String, String>,
}

impl<'a> Attempt<'a> {
    pub(super) fn new(
        cluster: Option<&'a dyn Cluster>,
        parts: &Parts,
        source: IpAddr,
    ) -> Attempt<'a> {
        let cell = parts.extensions.get::<Chosen>().map_or("", |Chosen(prefix)| prefix.as_str());
        let action = format!("{} {cell}{}", parts.method, parts.uri.path());
        Attempt { cluster, account: None, source, action, form: BTreeMap::new() }
    }

    pub(super) fn refused(&self, reason: &str) {
        self.audit(Shortfall::Refused(reason.to_owned()));
    }

    /// Audits what the handler of a change has not passed to a node.
    pub(super) fn handled(&self, ask: &Ask, response: &Response) {
        match (ask.unaudited_changes(), response.extensions().get::<ChangeNotice>()) {
            (Some(shortfalls), _) => shortfalls.into_iter().for_each(|own| self.audit(own)),
            (None, Some(notice)) => self.refused(&notice.text),
            (None, None) => self.refused(&response.status().to_string()),
        }
    }

    fn audit(&self, shortfall: Shortfall) {
        let Some(cluster) = self.cluster else { return };
        cluster.audit(UnauditedChange {
            account: self.account.clone(),
            source: self.source,
            action: self.action.clone(),
            form: self.form.clone(),
            shortfall,
        });
    }
}
