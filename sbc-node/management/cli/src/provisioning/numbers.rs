//! `sbcctl numbers`: the trunk or group that has each number.

use std::path::PathBuf;

use clap::Subcommand;
use sbc_proto::admin::v1 as pb;
use sbc_proto::words::Provisionable;

use super::request::{self, Change, DryRun, Listing, Target};
use super::sheet;
use crate::output;
use crate::run::{Done, show};

#[derive(Subcommand)]
pub(crate) enum Numbers {
    /// List DIDs and DID ranges, sorted.
    List {
        #[command(flatten)]
        listing: Listing,
        /// Only the DIDs assigned to this trunk or group.
        #[arg(long, value_name = "NAME")]
        to: Option<String>,
    },
    /// Assign DIDs, or DID ranges such as '+4930555*', to a trunk or group.
    Set {
        #[arg(required = true, value_name = "NUMBER")]
        numbers: Vec<String>,
        /// The trunk or group that receives the calls.
        #[arg(long, value_name = "NAME")]
        to: String,
        /// The number to call when that trunk or group fails.
        #[arg(long, value_name = "NUMBER")]
        fallback: Option<String>,
        #[command(flatten)]
        run: DryRun,
    },
    /// Remove DIDs or DID ranges.
    Remove {
        #[arg(required = true, value_name = "NUMBER")]
        numbers: Vec<String>,
        #[command(flatten)]
        run: DryRun,
    },
    /// Import DIDs from a CSV file with the columns number, to and fallback.
    Import {
        /// A CSV file, or - for standard input.
        file: PathBuf,
        /// The trunk or group for rows that do not name one.
        #[arg(long, value_name = "NAME")]
        to: Option<String>,
        /// Also remove all DIDs that are not in the file.
        #[arg(long)]
        replace: bool,
        #[command(flatten)]
        run: DryRun,
    },
    /// Print all DIDs as CSV that `import` reads.
    Export {
        /// Only the DIDs assigned to this trunk or group.
        #[arg(long, value_name = "NAME")]
        to: Option<String>,
    },
}

pub(crate) async fn run(target: Target, command: Numbers, json: bool) -> Done {
    let edit =
        |name| pb::ProvisionEdit { kind: Provisionable::Number.into(), name, ..Default::default() };
    let (edits, run) = match command {
        Numbers::Set { numbers, to, fallback, run } => {
            let fallback = fallback.unwrap_or_default();
            let set = |number| pb::ProvisionEdit {
                to: to.clone(),
                fallback: fallback.clone(),
                ..edit(number)
            };
            (numbers.into_iter().map(set).collect(), run)
        }
        Numbers::Remove { numbers, run } => {
            let remove = |number| pb::ProvisionEdit { remove: true, ..edit(number) };
            (numbers.into_iter().map(remove).collect(), run)
        }
        Numbers::List { listing, to } => {
            let wanted = listing.request(to.unwrap_or_default());
            let mut reply =
                request::reply(request::client(target.channel()?).list_numbers(wanted).await)?;
            listing.cut(&mut reply.numbers, &mut reply.next, |row| &row.number);
            return show(json, &reply, table);
        }
        Numbers::Import { file, to, replace, run } => {
            let sheet::Sheet { rows: numbers, lines, .. } =
                sheet::load(&file, |text| sheet::numbers(text, to.as_deref()))?;
            let import = pb::ImportNumbersRequest { numbers, replace, lines, dry_run: false };
            return target.change(Change::Numbers(import), run, json).await;
        }
        Numbers::Export { to } => {
            let wanted = pb::ListRowsRequest { to: to.unwrap_or_default(), ..request::whole() };
            let reply =
                request::reply(request::client(target.channel()?).list_numbers(wanted).await)?;
            return show(json, &reply, |reply| {
                crate::terminal::document(&sheet::of_numbers(&reply.numbers));
            });
        }
    };
    let change = pb::ProvisionRequest { edits, ..Default::default() };
    target.change(Change::Edits(change), run, json).await
}

fn table(reply: &pb::ListNumbersReply) {
    let mut rows = output::table(&["number", "to", "fallback"]);
    for row in &reply.numbers {
        rows.add_row([&row.number, &row.to, output::or_dash(&row.fallback)]);
    }
    rows.print();
    println!();
    println!("{} of {} numbers", reply.numbers.len(), reply.total);
}
