//! The versions of the cluster's configuration: their differences, confirmation and rollback.

use std::time::Duration;

use askama::Template;
use axum::Form;
use axum::extract::{Path, Query};
use axum::http::StatusCode;
use axum::response::Response;
use sbc_files::time::unix_ms;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::versions_client::VersionsClient;
use sbc_proto::words::LOSSES_REFUSAL;
use serde::Deserialize;
use tonic::{Code, Status};

use super::refusal::{explanation, http_status};
use crate::ask::{Ask, rpc};
use crate::context::{Frame, RequestContext, SharedContext, back_to};
use crate::role::Role;
use crate::show::inline::{Inline, badge, link, prose, text};
use crate::show::table::{Choice, Choices, Facts, Note, Table};
use crate::show::time::Time;
use crate::show::tone::Tone;
use crate::show::{address, respond, words};

pub(super) const PATH: &str = "/versions";
const CHANGE: &str = "/change/version";
/// A rollback returns when every living node runs it.
const CHANGE_WITHIN: Duration = Duration::from_secs(60);
/// The most lines of one file's differences that a page shows.
const LINES_MAX: usize = 2_000;
/// The name of the provisioned trunks and groups among the differences.
const PROVISIONED: &str = "provisioned";
const PLAIN_FILES: &str = "each node runs its own file, so there are no versions and no forms for \
    trunks and routes. To turn them on, set `configuration = \"cluster\"` in `[node]` of each node, and run \
    `sbcctl config reload --cluster`. A single node needs a `[cluster]` section first";

/// The kept versions, the one in force first.
///
/// # Errors
/// `FailedPrecondition`, with the way to turn versions on, if there are none.
pub(super) async fn all(ask: &Ask) -> Result<pb::ListVersionsReply, Status> {
    match ask.read(rpc!(VersionsClient.list(pb::ListVersionsRequest {}))).await {
        Ok(reply) if !reply.versions.is_empty() => Ok(reply),
        Err(status) if status.code() != Code::FailedPrecondition => Err(status),
        Ok(_) | Err(_) => Err(Status::failed_precondition(PLAIN_FILES)),
    }
}

/// Whether the person may change the operator's document: a form for it needs the role, and versions.
pub(super) async fn may_edit(context: &RequestContext) -> bool {
    context.may(Role::Administer) && all(&context.ask).await.is_ok()
}

/// A note about the version that waits for its confirmation, for the overview and the alarms.
pub(super) async fn unconfirmed(context: &RequestContext, ask: &Ask) -> Option<Note> {
    let reply = ask.one(ask.here(), rpc!(VersionsClient.list(pb::ListVersionsRequest {}))).await?;
    Some(waiting(context, &reply.versions)?.in_cell(ask.cell()))
}

fn waiting(context: &RequestContext, versions: &[pb::ConfigVersion]) -> Option<Note> {
    let own = versions.iter().find(|version| version.confirm_by_ms > 0)?;
    let number = own.version.to_string();
    let left = words::span(own.confirm_by_ms.saturating_sub(unix_ms()));
    let what = link(PATH, format!("Version {number}"))
        + format!(" will be rolled back in {left}, unless it is confirmed.");
    let mut advice = text(format!("Made by {}; the deadline is ", own.author))
        + Time::short(own.confirm_by_ms)
        + ". ";
    if context.may(Role::Administer) {
        advice = advice
            + context.button(CHANGE, "Confirm", &[("action", "confirm"), ("version", &number)], "");
    }
    Some(Note::new(Tone::Warn, what).advice(advice))
}

pub(super) fn address_of(version: u64) -> String {
    format!("{PATH}/{version}")
}

#[derive(Template)]
#[template(path = "versions.html")]
struct ListPage {
    frame: Frame,
    notes: Vec<Note>,
    versions: Option<Table>,
    /// Empty for a person who may not download it.
    backup: Inline,
}

pub(crate) async fn list(context: SharedContext) -> Response {
    let (notes, versions) = match all(&context.ask).await {
        Ok(reply) => (notes(&context, &reply), Some(table(&context, &reply.versions))),
        Err(status) => (vec![explanation(&status)], None),
    };
    let question = "The backup has all passwords and private keys of the cluster. Download it?";
    let backup = match context.may(Role::Administer) {
        true => context.button("/export/backup", "Download a backup", &[], question),
        false => Inline::default(),
    };
    respond(
        StatusCode::OK,
        &ListPage { frame: context.frame(PATH, "Versions"), notes, versions, backup },
    )
}

fn notes(context: &RequestContext, reply: &pb::ListVersionsReply) -> Vec<Note> {
    let mut notes: Vec<Note> = waiting(context, &reply.versions).into_iter().collect();
    if reply.versions.first().is_some_and(|latest| latest.version != reply.running) {
        let what = format!("Node {} does not run the active version.", context.ask.here());
        let advice = match reply.running {
            0 => prose("It runs its own file, until `[node]` has `configuration = \"cluster\"`."),
            _ => text("If this lasts, its ") + link("/alarms", "alarm") + " has the reason.",
        };
        notes.push(Note::new(Tone::Warn, what).advice(advice));
    }
    notes
}

fn table(context: &RequestContext, versions: &[pb::ConfigVersion]) -> Table {
    let titles = ["Version", "State", "Time", "Author", "Message"];
    let mut table = Table::new(&titles, "").wide(4).narrow(&[0, 1, 2], &[3, 4]);
    for (position, own) in versions.iter().enumerate() {
        let cells = [
            text(own.version.to_string()),
            state(own, position == 0),
            Time::short(own.at_ms).into(),
            text(&own.author),
            text(&own.message),
        ];
        // Only this role may see differences, because they show the operator's files.
        let address =
            if context.may(Role::Administer) { address_of(own.version) } else { String::new() };
        table.linked_row(address, cells);
    }
    table
}

fn state(version: &pb::ConfigVersion, is_in_force: bool) -> Inline {
    match (version.confirm_by_ms, is_in_force) {
        (1.., _) => badge(Tone::Warn, "unconfirmed"),
        (0, true) => badge(Tone::Good, "active"),
        (0, false) => Inline::default(),
    }
}

#[derive(Template)]
#[template(path = "version.html")]
struct VersionPage {
    frame: Frame,
    comparisons: Choices,
    notes: Vec<Note>,
    facts: Facts,
    rollback: Inline,
    /// Like `from version 41 to 42`.
    range: String,
    files: Vec<Difference>,
}

/// The differences of one document or file.
struct Difference {
    name: String,
    /// Each line of a unified diff, with the class that colours it.
    lines: Vec<(&'static str, String)>,
    left_out: usize,
}

impl Difference {
    fn new(file: pb::FileDifference) -> Difference {
        let class = |line: &str| match line.chars().next() {
            Some('+') => "good",
            Some('-') => "bad",
            Some('@') => "info",
            _ => "",
        };
        let lines = file.text.lines().take(LINES_MAX).map(|line| (class(line), line.to_owned()));
        let left_out = file.text.lines().count().saturating_sub(LINES_MAX);
        Difference { lines: lines.collect(), left_out, name: file.name }
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Comparison {
    /// The version to compare with; empty for the one before.
    from: String,
}

pub(crate) async fn show(
    context: SharedContext,
    Path(version): Path<String>,
    Query(comparison): Query<Comparison>,
) -> Response {
    match version_page(&context, &version, comparison.from.parse().unwrap_or(0)).await {
        Ok(page) => respond(StatusCode::OK, &page),
        Err(status) => {
            context.problem(http_status(&status), "No such version", explanation(&status))
        }
    }
}

async fn version_page(
    context: &RequestContext,
    version: &str,
    from: u64,
) -> Result<VersionPage, Status> {
    let versions = all(&context.ask).await?.versions;
    let own = versions.iter().find(|own| own.version.to_string() == version);
    let (Some(own), Some(latest)) = (own, versions.first()) else {
        return Err(Status::not_found(format!("version {version} is not kept")));
    };
    let (to, in_force) = (own.version, latest.version);
    let reply =
        context.ask.read(rpc!(VersionsClient.diff(pb::DiffVersionsRequest { from, to }))).await;
    let mut notes: Vec<Note> = waiting(context, &versions).into_iter().collect();
    // The version before the oldest one is not kept any more.
    notes.extend(reply.as_ref().err().map(explanation));
    let reply = reply.unwrap_or_default();
    let mut facts = Facts::default();
    facts.add("State", state(own, to == in_force));
    facts.add("Time", Time::full(own.at_ms));
    facts.add("Author", own.author.as_str());
    facts.add("Message", own.message.as_str());
    Ok(VersionPage {
        comparisons: comparisons(to, from, in_force),
        rollback: if to == in_force {
            Inline::default()
        } else {
            rollback_button(context, to, in_force)
        },
        range: match (reply.from, reply.to) {
            (_, 0) => "are not known".to_owned(),
            (0, _) => "from nothing".to_owned(),
            (from, to) => format!("from version {from} to {to}"),
        },
        files: reply.files.into_iter().map(Difference::new).collect(),
        frame: context.frame(PATH, format!("Version {to}")).still(),
        notes,
        facts,
    })
}

fn comparisons(version: u64, from: u64, in_force: u64) -> Choices {
    let mut choices = vec![Choice {
        label: "From the previous version".to_owned(),
        address: address_of(version),
        is_current: from == 0,
    }];
    if version != in_force {
        choices.push(Choice {
            label: "From the active version".to_owned(),
            address: address::with_query(&address_of(version), &[("from", &in_force.to_string())]),
            is_current: from == in_force,
        });
    }
    Choices { name: "Differences", choices }
}

fn rollback_button(context: &RequestContext, version: u64, in_force: u64) -> Inline {
    let question = format!(
        "Return all nodes to the shared configuration and files of version {version}? Provisioned \
         trunks, numbers and users stay as they are."
    );
    let (version, parent) = (version.to_string(), in_force.to_string());
    let fields = [("action", "rollback"), ("version", &version), ("parent", &parent)];
    context.button(CHANGE, "Roll back to this version", &fields, &question)
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Change {
    back: String,
    action: String,
    version: String,
    /// The version that was in force when the page was made.
    parent: String,
    /// Not empty once the person has seen the losses of a rollback, and accepts them.
    losses: String,
}

pub(crate) async fn change(context: SharedContext, Form(change): Form<Change>) -> Response {
    let ask = &context.ask;
    let (page, result) =
        match (change.action.as_str(), change.version.parse(), change.parent.parse()) {
            ("confirm", Ok(version @ 1..), _) => {
                (change.back.as_str(), confirm(ask, version).await)
            }
            ("rollback", Ok(version), Ok(parent)) => {
                match roll_back(ask, version, parent, !change.losses.is_empty()).await {
                    Ok(reply) if reply.refusal.starts_with(LOSSES_REFUSAL) => {
                        return losses_page(&context, &change, &reply.refusal);
                    }
                    reply => (PATH, reply.and_then(|reply| rolled_back(version, &reply))),
                }
            }
            _ => (PATH, Err("The form names no action and version.".to_owned())),
        };
    back_to(page, result)
}

async fn confirm(ask: &Ask, version: u64) -> Result<String, String> {
    let request = pb::ConfirmVersionRequest { version };
    ask.change(ask.here(), rpc!(VersionsClient.confirm(request))).await?;
    Ok(format!("Version {version} is confirmed, and stays."))
}

/// Asks whether to roll back although calls would be lost.
fn losses_page(context: &RequestContext, change: &Change, refusal: &str) -> Response {
    let losses = words::sentence(refusal.trim_start_matches(LOSSES_REFUSAL));
    let fields = [
        ("action", "rollback"),
        ("version", &change.version),
        ("parent", &change.parent),
        ("losses", "accepted"),
    ];
    let button = context.button(CHANGE, "Roll back despite the effect on calls", &fields, "");
    let note = Note::new(Tone::Bad, format!("Nothing has been changed yet. {losses}"));
    context.problem(
        StatusCode::OK,
        "The rollback would reject or reroute calls",
        note.advice(button),
    )
}

async fn roll_back(
    ask: &Ask,
    version: u64,
    seen: u64,
    accept_losses: bool,
) -> Result<pb::ConfigChange, String> {
    let failed = |status: Status| words::sentence(status.message());
    let request = |parent| pb::RollbackRequest {
        version,
        parent: Some(parent),
        accept_losses,
        ..Default::default()
    };
    let mut reply =
        ask.patiently(rpc!(VersionsClient.rollback(request(seen))), CHANGE_WITHIN).await;
    if reply.as_ref().is_err_and(|status| status.code() == Code::Aborted) {
        // Provisioning makes versions all the time, and a rollback leaves its changes alone.
        let since = pb::DiffVersionsRequest { from: seen, to: 0 };
        let since = ask.read(rpc!(VersionsClient.diff(since))).await.map_err(failed)?;
        if since.files.iter().any(|file| file.name != PROVISIONED) {
            return Err(format!(
                "Nothing was changed: somebody has changed the configuration since version {seen}."
            ));
        }
        reply =
            ask.patiently(rpc!(VersionsClient.rollback(request(since.to))), CHANGE_WITHIN).await;
    }
    reply.map_err(failed)
}

fn rolled_back(version: u64, reply: &pb::ConfigChange) -> Result<String, String> {
    if !reply.refusal.is_empty() {
        let problem = reply.nodes.iter().find_map(|own| Some((&own.node, own.problems.first()?)));
        let problem = problem.map(|(node, problem)| format!(" Node {node}: {}.", problem.message));
        let refusal = words::sentence(&reply.refusal);
        return Err(format!("Nothing was changed. {refusal}{}", problem.unwrap_or_default()));
    }
    match reply.shortfall() {
        Some(shortfall) => Err(words::sentence(&shortfall)),
        None if !reply.changed => {
            Ok(format!("The configuration of version {version} is already active."))
        }
        None => Ok(format!(
            "Version {} is active, with the configuration of version {version}.",
            reply.version
        )),
    }
}
