//! Users as `[[user]]`. Unlike a users file, they belong to a version of a cluster's configuration.

use sbc_lists::users as file;

use super::{Users, can_log_in};
use crate::plan::{Keys, Plan, is_literal};
use crate::report::{Report, RowLocation};

pub(super) fn add(users: &Users, plan: &mut Plan, report: &mut Report) {
    for row in &users.rows {
        let keys = keys(row, users.has_tenants());
        if row.name.contains(['"', '\\', ':']) || !is_literal(&keys.to_string()) {
            let location = RowLocation { table: "subscriber", id: row.name.clone() };
            let reason = "only a users file can hold this name or one of its aliases";
            report.skip(&location, "username", &row.name, reason);
        } else {
            plan.users.push(keys);
        }
    }
}

fn keys(row: &file::Row, has_tenants: bool) -> Keys {
    let texts = [
        ("name", Some(&*row.name)),
        ("domain", has_tenants.then_some(&*row.realm)),
        ("ha1-md5", row.md5.as_deref()),
        ("ha1-sha256", row.sha256.as_deref()),
        ("caller-id", row.caller_id.as_deref()),
        ("forward", row.settings.always.as_deref()),
    ];
    let texts = texts.into_iter().filter_map(|(key, text)| Some((key, text?)));
    let mut keys = texts.fold(Keys::new(), |keys, (key, text)| keys.with(key, text));
    if !can_log_in(row) && row.settings.always.is_none() {
        keys = keys.with("locked", true);
    }
    keys.with_list("addresses", &row.addresses).with_list("aliases", &row.aliases)
}
