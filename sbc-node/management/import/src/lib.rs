//! Turns the tables of a Kamailio or OpenSIPS installation into a configuration and its lists.
//!
//! ```text
//! source ── rows ──▶ converters ──▶ plan ──▶ output ──▶ sbc.toml, users, lists
//!                        └──▶ report ──▶ report.csv, summary
//! ```
//!
//! A converter streams the rows of its tables, and adds to the plan. Whatever it leaves out or does
//! not look at goes into the report.

pub mod columns;
mod destination;
mod edits;
pub mod import;
mod installation;
mod modules;
pub mod options;
mod output;
mod peers;
pub mod plan;
mod private;
mod proxy;
pub mod report;
pub mod routing;
pub mod row;
mod secret;
mod server;
pub mod source;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
pub mod text;
pub mod uri;
mod users;

use std::io::Write as _;
use std::path::Path;

use anyhow::{bail, ensure};
use sbc_base::printable;

use self::destination::Draft;
use self::import::Import;
use self::installation::Installation;

pub use self::options::Args;
use self::options::Options;
use self::source::Source;

/// Runs `sbc-node import`, and prints the summary.
///
/// # Errors
/// A message for the terminal; nothing was written.
pub fn run(arguments: &Args) -> Result<(), String> {
    let summary = destination::clean_up_at_signal(&arguments.output)
        .and_then(|()| Installation::open(&arguments.tables))
        .and_then(|mut tables| convert(&mut tables, &arguments.options, &arguments.output))
        .map_err(|error| printable::document(&format!("{error:#}")))?;
    // The reader may have closed the pipe.
    let _ = std::io::stdout().write_all(summary.as_bytes());
    Ok(())
}

/// Converts the tables of `source` into the new directory `output`, and returns the summary.
fn convert(source: &mut dyn Source, options: &Options, output: &Path) -> anyhow::Result<String> {
    let draft = Draft::begin(output)?;
    let mut import = Import::new(source, options.server, draft.path())?;
    ensure!(
        server::has_known_table(&import),
        "the account sees no table of Kamailio or OpenSIPS in this database; for tables with other \
         names, give --table or --table-prefix"
    );
    peers::convert(&mut import, options)?;
    let mut users = users::read(&mut import, options)?;
    peers::registrations::convert(&mut import, &mut users)?;
    if options.registrations {
        users::location::convert(&mut import, &users)?;
    }
    users::write(users, &mut import, options)?;
    routing::convert(&mut import, &options.routing)?;
    peers::conclude(&mut import, options)?;
    proxy::adapt_or_offer(&mut import, options)?;
    server::check_versions(&mut import);
    import.report_other_tables();
    import.plan.tasks.extend(modules::tasks(&options.script)?);
    let Import { server, plan, mut report, .. } = import;
    let advice = output::write(plan, &mut report, server, options)?;
    let tables = report.finish()?;
    if let Some(edits) = &options.edits {
        edits::apply(edits, &draft.path().join(output::FILE))?;
    }
    check(&draft.path().join(output::FILE))?;
    draft.keep()?;
    let [file, report] = [output::FILE, report::FILE].map(|name| output.join(name));
    Ok(format!(
        "A database of {}\n\n{tables}\n{advice}\n{}: ok\n{} lists what was not carried over.\n",
        server.name(),
        file.display(),
        report.display()
    ))
}

/// Fails for a result that `sbc-node check` would refuse.
fn check(file: &Path) -> anyhow::Result<()> {
    let problems = sbc_config::load(file).map_or_else(|problems| problems, |read| read.mistakes);
    if problems.is_empty() {
        return Ok(());
    }
    let lines: Vec<_> = problems.iter().map(|problem| problem.message.as_str()).collect();
    bail!("the result does not pass the check, so nothing was written:\n{}", lines.join("\n"))
}
