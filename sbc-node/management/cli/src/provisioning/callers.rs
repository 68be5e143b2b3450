//! `sbcctl callers`: the callers whose calls the cluster refuses.

use std::path::PathBuf;

use clap::Subcommand;
use sbc_proto::admin::v1 as pb;
use sbc_proto::words::Provisionable;

use super::request::{self, Change, DryRun, Listing, Target};
use super::sheet;
use crate::output;
use crate::run::{Done, show};

#[derive(Subcommand)]
pub(crate) enum Callers {
    /// Reject calls from these numbers, written in any format. Only exact matches are blocked, not
    /// longer numbers.
    Block {
        #[arg(required = true, value_name = "NUMBER")]
        numbers: Vec<String>,
        /// A text to keep with them, such as the reason.
        #[arg(long)]
        note: Option<String>,
        #[command(flatten)]
        run: DryRun,
    },
    /// Accept calls from these numbers again.
    Unblock {
        #[arg(required = true, value_name = "NUMBER")]
        numbers: Vec<String>,
        #[command(flatten)]
        run: DryRun,
    },
    /// The blocked callers, in order.
    List(Listing),
    /// Block all callers of a list, or of a table with the columns number and note.
    Import {
        /// A CSV file, or - for standard input.
        file: PathBuf,
        /// Also unblock all callers that are not in the file.
        #[arg(long)]
        replace: bool,
        #[command(flatten)]
        run: DryRun,
    },
    /// Print the blocked callers as a table that `import` reads.
    Export,
}

pub(crate) async fn run(target: Target, command: Callers, json: bool) -> Done {
    let edit = |name| pb::ProvisionEdit {
        kind: Provisionable::BlockedCaller.into(),
        name,
        ..Default::default()
    };
    let (edits, run) = match command {
        Callers::Block { numbers, note, run } => {
            let note = note.unwrap_or_default();
            let block = |number| pb::ProvisionEdit { note: note.clone(), ..edit(number) };
            (numbers.into_iter().map(block).collect(), run)
        }
        Callers::Unblock { numbers, run } => {
            let unblock = |number| pb::ProvisionEdit { remove: true, ..edit(number) };
            (numbers.into_iter().map(unblock).collect(), run)
        }
        Callers::List(listing) => {
            let wanted = listing.request(String::new());
            let mut reply = request::reply(
                request::client(target.channel()?).list_blocked_callers(wanted).await,
            )?;
            listing.cut(&mut reply.callers, &mut reply.next, |row| &row.number);
            return show(json, &reply, table);
        }
        Callers::Import { file, replace, run } => {
            let callers = sheet::load(&file, sheet::callers)?.rows;
            let import = pb::ImportBlockedCallersRequest { callers, replace, dry_run: false };
            return target.change(Change::Callers(import), run, json).await;
        }
        Callers::Export => {
            let reply = request::reply(
                request::client(target.channel()?).list_blocked_callers(request::whole()).await,
            )?;
            return show(json, &reply, |reply| {
                crate::terminal::document(&sheet::of_callers(&reply.callers));
            });
        }
    };
    let change = pb::ProvisionRequest { edits, ..Default::default() };
    target.change(Change::Edits(change), run, json).await
}

fn table(reply: &pb::ListBlockedCallersReply) {
    let mut rows = output::table(&["number", "note"]);
    for row in &reply.callers {
        rows.add_row([&row.number, output::or_dash(&row.note)]);
    }
    rows.print();
    println!();
    println!("{} of {} blocked callers", reply.callers.len(), reply.total);
}
