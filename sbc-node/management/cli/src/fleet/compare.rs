//! Compares the configurations of the cells by their digests, and lists their documents side by side.

use std::cmp::Reverse;

use sbc_files::time::Utc;
use sbc_fleet::Cell;
use sbc_proto::admin::v1 as pb;
use serde::Serialize;

use super::ask::{self, Answers, CellReply, Silent};
use crate::run::{Done, show};
use crate::{output, versions};

/// A list shows this many digits of a digest.
const DIGITS_SHOWN: usize = 8;

type Digests = CellReply<pb::ConfigDigests>;

/// A part of the configuration that all cells have alike.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Part {
    Document,
    Provisioned,
    Numbers,
    BlockedCallers,
}

impl Part {
    pub(super) const ALL: [Part; 4] =
        [Part::Document, Part::Provisioned, Part::Numbers, Part::BlockedCallers];

    /// Empty if the cell has nothing of this part.
    pub(super) fn digest(self, cell: &pb::ConfigDigests) -> &str {
        match self {
            Part::Document => cell.documents.first().map_or("", |document| &document.digest),
            Part::Provisioned => &cell.provisioned,
            Part::Numbers => &cell.numbers,
            Part::BlockedCallers => &cell.blocked_callers,
        }
    }

    pub(super) fn noun(self) -> &'static str {
        match self {
            Part::Document => "document",
            Part::Provisioned => "provisioned trunks and groups",
            Part::Numbers => "numbers",
            Part::BlockedCallers => "blocked callers",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
enum Kind {
    Differs,
    /// The cell has nothing of a part that others have.
    Lacks,
    /// Its document will go back.
    Unconfirmed,
    Unknown,
}

#[derive(Debug, Serialize)]
pub(super) struct Difference {
    cell: String,
    kind: Kind,
    part: Option<Part>,
    text: String,
}

impl Difference {
    pub(super) fn unknown(cell: &str, reason: impl std::fmt::Display) -> Difference {
        let text = format!("its configuration cannot be compared: {reason}");
        Difference { cell: cell.to_owned(), kind: Kind::Unknown, part: None, text }
    }
}

/// The version that has put a cell's document in force.
pub(super) fn in_force(cell: &pb::ConfigDigests) -> Option<&pb::ConfigVersion> {
    cell.documents.first()?.version.as_ref()
}

/// The same, if it waits for its confirmation.
pub(super) fn waiting(cell: &pb::ConfigDigests) -> Option<&pb::ConfigVersion> {
    in_force(cell).filter(|version| version.confirm_by_ms > 0)
}

/// Names each cell that differs from most others; in a tie, from the first in the file.
pub(super) fn differences(cells: &[Digests]) -> Vec<Difference> {
    let mut found = Vec::new();
    for part in Part::ALL {
        let alike = |one: &Digests| {
            cells.iter().filter(|it| part.digest(&it.reply) == part.digest(&one.reply)).count()
        };
        let filled = cells.iter().filter(|cell| !part.digest(&cell.reply).is_empty());
        let Some(model) = filled.min_by_key(|cell| Reverse(alike(cell))) else { continue };
        let (noun, other) = (part.noun(), &model.cell);
        for CellReply { cell, reply } in cells {
            let (kind, text) = match part.digest(reply) {
                digest if digest == part.digest(&model.reply) => continue,
                "" => (
                    Kind::Lacks,
                    format!("its configuration differs: it lacks the {noun} of {other}"),
                ),
                _ => (
                    Kind::Differs,
                    format!("its configuration differs from that of {other} in the {noun}"),
                ),
            };
            found.push(Difference { cell: cell.clone(), kind, part: Some(part), text });
        }
    }
    for CellReply { cell, reply } in cells {
        let Some(version) = waiting(reply) else { continue };
        let (number, deadline) = (version.version, Utc(version.confirm_by_ms));
        let text =
            format!("version {number} is not confirmed, and will be rolled back at {deadline}");
        let (kind, part) = (Kind::Unconfirmed, Some(Part::Document));
        found.push(Difference { cell: cell.clone(), kind, part, text });
    }
    found
}

pub(super) async fn differences_now(cells: &[Cell]) -> Vec<Difference> {
    let Answers { replies, gaps } = ask::each_cell(cells, ask::digests).await;
    let mut found = differences(&replies);
    // Cells without versions are each managed alone.
    if replies.iter().any(|cell| !cell.reply.documents.is_empty()) {
        for cell in &gaps.missing {
            let silent = gaps.silent.iter().find(|node| node.cell == *cell);
            found.extend(silent.map(|node| Difference::unknown(cell, &node.reason)));
        }
    }
    found
}

pub(super) fn print(differences: &[Difference]) {
    for Difference { cell, text, .. } in differences {
        eprintln!("{cell}: {text}");
    }
}

#[derive(Serialize)]
struct Listed<'a> {
    cells: &'a [Digests],
    differences: &'a [Difference],
    silent: &'a [Silent],
}

/// `config versions`
pub(super) async fn versions(cells: &[Cell], json: bool) -> Done {
    let Answers { replies, gaps } = ask::each_cell(cells, ask::digests).await;
    let differences = differences(&replies);
    let listed = Listed { cells: &replies, differences: &differences, silent: &gaps.silent };
    show(json, &listed, |listed| print_documents(listed.cells))?;
    print(&differences);
    gaps.report()
}

/// A row for each document, the one that was last put in force first, with its version in each cell.
fn print_documents(cells: &[Digests]) {
    let all = cells.iter().flat_map(|cell| &cell.reply.documents);
    let mut all: Vec<_> = all.filter_map(|it| Some((&*it.digest, it.version.as_ref()?))).collect();
    all.sort_by_key(|(_, version)| Reverse(version.at_ms));
    let mut head = vec!["document", "time", "author", "message"];
    head.extend(cells.iter().map(|cell| &*cell.cell));
    let mut rows = output::table(&head);
    for (position, (digest, latest)) in all.iter().enumerate() {
        if all[..position].iter().any(|(shown, _)| shown == digest) {
            continue;
        }
        // The message of a later version only says that the cell has returned to this document.
        let first =
            all.iter().rfind(|(other, _)| other == digest).map_or(latest, |(_, first)| first);
        let row = [
            digest.chars().take(DIGITS_SHOWN).collect(),
            Utc(first.at_ms).to_string(),
            first.author.clone(),
            versions::short(&first.message),
        ];
        rows.add_row(
            row.into_iter().chain(cells.iter().map(|cell| version_of(digest, &cell.reply))),
        );
    }
    if rows.is_empty() { println!("no versions") } else { rows.print() }
}

fn version_of(digest: &str, cell: &pb::ConfigDigests) -> String {
    let found = cell.documents.iter().enumerate().find(|(_, document)| document.digest == digest);
    let Some((position, pb::DocumentDigest { version: Some(version), .. })) = found else {
        return "-".to_owned();
    };
    match (version.confirm_by_ms, position) {
        (1.., _) => format!("{} unconfirmed", version.version),
        (0, 0) => format!("{} in force", version.version),
        (0, _) => version.version.to_string(),
    }
}
