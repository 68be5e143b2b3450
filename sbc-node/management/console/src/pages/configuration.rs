//! The configuration that a node runs with; the check of a new one, and its reload.

use askama::Template;
use axum::Form;
use axum::extract::Query;
use axum::http::StatusCode;
use axum::response::Response;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::config_client::ConfigClient;
use sbc_proto::admin::v1::versions_client::VersionsClient;
use serde::Deserialize;

use crate::ask::{Ask, rpc};
use crate::context::{Frame, RequestContext, SharedContext, back_to};
use crate::role::Role;
use crate::show::inline::{Inline, code, prose, text};
use crate::show::table::{Choice, Choices, Note, Table};
use crate::show::time::Time;
use crate::show::tone::Tone;
use crate::show::{address, respond, words};

const VIEWS: [(&str, &str); 3] = [("trunk", "/trunks"), ("route", "/routes"), ("user", "/users")];

#[derive(Template)]
#[template(path = "configuration.html")]
struct Page<'a> {
    frame: Frame,
    nodes: Choices,
    node: &'a str,
    may_reload: bool,
    /// The cluster keeps the shared sections, and the node's file has only the settings of its machine.
    has_versions: bool,
    /// The text that was checked instead of the node's file.
    draft: &'a str,
    check: Option<Check>,
    source: Inline,
    running: Option<Vec<Section>>,
}

/// Lines of the configuration that follow each other.
#[derive(Debug, PartialEq)]
struct Section {
    /// The noun and the view of tables that have a view of their own. They are folded.
    view: Option<(&'static str, &'static str)>,
    tables: u64,
    text: String,
}

impl Section {
    fn split(toml: &str) -> Vec<Section> {
        let mut sections: Vec<Section> = Vec::new();
        let mut view = None;
        for line in toml.split_inclusive('\n') {
            if let Some(header) = line.strip_prefix('[') {
                let name = header.trim_start_matches('[').split([']', '.']).next();
                view = VIEWS.into_iter().find(|(noun, _)| name == Some(*noun));
            }
            let starts_table =
                view.is_some_and(|(noun, _)| line.starts_with(&format!("[[{noun}]]")));
            let tables = u64::from(starts_table);
            match sections.last_mut() {
                Some(last) if last.view == view => {
                    last.tables += tables;
                    last.text.push_str(line);
                }
                Some(_) | None => sections.push(Section { view, tables, text: line.to_owned() }),
            }
        }
        sections
    }

    fn summary(&self) -> String {
        words::several(self.tables, self.view.map_or("table", |(noun, _)| noun))
    }
}

struct Check {
    verdict: Note,
    problems: Table,
    changes: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Choosing {
    node: String,
    draft: String,
}

impl Choosing {
    fn node<'a>(&'a self, ask: &'a Ask) -> &'a str {
        if self.node.is_empty() { ask.here() } else { &self.node }
    }
}

pub(crate) async fn show(context: SharedContext, Query(chosen): Query<Choosing>) -> Response {
    page(&context, chosen.node(&context.ask), "", None).await
}

/// Says what a reload would change, with the node's file or with a pasted text. Changes nothing.
pub(crate) async fn check(context: SharedContext, Form(chosen): Form<Choosing>) -> Response {
    let node = chosen.node(&context.ask);
    let draft = if chosen.draft.trim().is_empty() { "" } else { &chosen.draft };
    // Browsers send the lines of a text area with CRLF.
    let request = pb::DiffConfigRequest { toml: draft.replace("\r\n", "\n"), ..Default::default() };
    let reply = context.ask.change(node, rpc!(ConfigClient.diff(request))).await;
    let subject = if draft.is_empty() { "The file" } else { "The text" };
    let verdict = match &reply {
        Err(why) => Note::new(Tone::Bad, why.as_str()),
        Ok(reply) if !reply.ok => {
            Note::new(Tone::Bad, format!("{subject} has errors. A reload would reject it."))
        }
        Ok(reply) => {
            let changes = words::several(reply.changes.len() as u64, "change");
            let valid = format!("{subject} is valid, and would make {changes}.");
            let warnings: Vec<_> = reply.warnings.iter().map(|it| words::sentence(it)).collect();
            match warnings.is_empty() {
                true => Note::new(Tone::Good, valid),
                false => Note::new(Tone::Warn, valid).advice(prose(&warnings.join(" "))),
            }
        }
    };
    let reply = reply.unwrap_or_default();
    let mut problems = Table::new(&["Line", "Error"], "").wide(1);
    for problem in &reply.problems {
        let line = if problem.line == 0 { String::new() } else { problem.line.to_string() };
        problems.row([text(line), prose(&problem.message)]);
    }
    page(&context, node, draft, Some(Check { verdict, problems, changes: reply.changes })).await
}

async fn page(context: &RequestContext, node: &str, draft: &str, check: Option<Check>) -> Response {
    let running = context.ask.one(node, rpc!(ConfigClient.show(pb::ShowConfigRequest {}))).await;
    let choices = context.ask.names().map(|name| Choice {
        label: name.to_owned(),
        address: address_of(name),
        is_current: name == node,
    });
    let source =
        running.as_ref().map(|own| code(&own.path) + ", loaded " + Time::short(own.loaded_ms));
    let versions =
        context.ask.one(node, rpc!(VersionsClient.list(pb::ListVersionsRequest {}))).await;
    let page = Page {
        frame: context.frame("/configuration", "Configuration").still(),
        nodes: Choices { name: "Node", choices: choices.collect() },
        node,
        may_reload: context.may(Role::Administer),
        has_versions: versions.is_some_and(|versions| versions.running > 0),
        draft,
        check,
        source: source.unwrap_or_default(),
        running: running.map(|running| Section::split(&running.toml)),
    };
    respond(StatusCode::OK, &page)
}

fn address_of(node: &str) -> String {
    address::with_query("/configuration", &[("node", node)])
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Reload {
    node: String,
    /// `all` for the whole cluster.
    scope: String,
}

pub(crate) async fn reload(context: SharedContext, Form(reload): Form<Reload>) -> Response {
    let node = &reload.node;
    let cluster = reload.scope == "all";
    let request = pb::ReloadConfigRequest { cluster };
    let reply = context.ask.change(node, rpc!(ConfigClient.reload(request))).await;
    back_to(&address_of(node), reply.and_then(|reply| reloaded(node, cluster, &reply)))
}

/// The result of a reload in words; an error unless each node that was meant has reloaded.
fn reloaded(node: &str, cluster: bool, reply: &pb::ReloadConfigReply) -> Result<String, String> {
    let refused = |node: &str, problems: &[pb::ConfigProblem]| {
        let first = problems.first().map_or("", |problem| problem.message.trim_end_matches('.'));
        format!("Node {node} rejected its file and keeps its previous configuration: {first}.")
    };
    if !reply.applied {
        return Err(refused(node, &reply.problems));
    }
    let changes = words::several(reply.changes.len() as u64, "change");
    let mut done = vec![format!("Node {node} has reloaded its file, with {changes}.")];
    done.extend(reply.warnings.iter().map(|warning| words::sentence(warning)));
    if cluster && reply.nodes.is_empty() {
        // A node of an earlier release does not wait for the others.
        done.push("The other nodes now reload theirs.".to_owned());
    }
    let mut failures = Vec::new();
    for other in reply.nodes.iter().filter(|other| other.node != node) {
        let name = &other.node;
        if other.applied {
            done.push(format!("Node {name} has reloaded too."));
        } else if other.unanswered.is_empty() {
            failures.push(refused(name, &other.problems));
        } else {
            failures.push(format!("Node {name} {}.", other.unanswered));
        }
    }
    if failures.is_empty() { Ok(done.join(" ")) } else { Err([failures, done].concat().join(" ")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_with_a_view_are_folded_and_no_line_is_lost() {
        let toml = "[node]\n[[route]]\n[route.announce]\nx = 1\n[[route]]\n[users]\n[[user]]";
        let sections = Section::split(toml);
        let kinds: Vec<_> = sections.iter().map(|own| (own.view, own.tables)).collect();
        assert_eq!(kinds, [(None, 0), (Some(VIEWS[1]), 2), (None, 0), (Some(VIEWS[2]), 1)]);
        assert_eq!(sections.into_iter().map(|own| own.text).collect::<String>(), toml);
    }
}
