//! Lists each source with the rows that let it in and with its set of routes.

use std::io::{self, Write as _};

use sbc_export::sheet::{self, Cell};

use super::claims::Roles;
use super::sources::Sender;
use crate::options::{Grant, Options};
use crate::plan::{Plan, create_private};

pub(super) const FILE: &str = "callers.csv";

/// The first `--route` that names one of a caller's roles.
pub(super) fn grant<'o>(options: &'o Options, roles: &Roles) -> Option<&'o Grant> {
    options.route.iter().find(|grant| roles.contains(&grant.role))
}

pub(super) fn write(plan: &Plan, senders: &[Sender], options: &Options) -> io::Result<()> {
    let lines = sheet::lines(senders.iter().map(|Sender { text, locations, roles }| {
        let rows: Vec<_> =
            locations.iter().map(|row| format!("{} {}", row.table, row.id)).collect();
        let lists: Vec<_> = roles.iter().map(String::as_str).collect();
        let set = grant(options, roles).map_or("", |grant| grant.set.as_str());
        [text.as_str(), &rows.join(", "), &lists.join(", "), set].map(Cell::text)
    }));
    let mut file = create_private(&plan.path(FILE))?;
    write!(file, "{}source,rows,callers,set\n{lines}", sheet::BYTE_ORDER_MARK)
}
