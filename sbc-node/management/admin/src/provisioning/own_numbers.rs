//! The numbers of a tenant. They are not rows, but the public aliases of its users, groups and queues. A
//! tenant's login may give each to another of its users.

use std::collections::BTreeMap;

use sbc_files::names::Filter;
use sbc_lists::users::Row;
use sbc_proto::admin::v1 as pb;
use sbc_proto::words::Provisionable;
use sbc_runtime::{UserChange, audit};
use sbc_store::journal::Origin;
use sbc_store::rows::bucket::{self, RowTable};
use sbc_store::rows::plan::Counts;
use tonic::Status;

use super::edits::{self, precondition};
use super::lists::ROWS_MAX;
use super::users::ONE_AT_A_TIME;
use crate::tenant::Tenant;
use crate::users::status;

const EDITS_MAX: usize = 100;

fn missing(number: &str) -> Status {
    Status::not_found(format!("no number {number:.40}"))
}

/// A number as the tenant has it, or else in its canonical spelling.
fn spelt(numbers: &BTreeMap<&str, &str>, number: &str) -> String {
    match numbers.contains_key(number) {
        true => number.to_owned(),
        false => edits::key(RowTable::Numbers, number).unwrap_or_else(|_| number.to_owned()),
    }
}

pub(super) async fn own_list_numbers(
    tenant: Tenant,
    request: pb::ListRowsRequest,
) -> Result<pb::ListNumbersReply, Status> {
    let all = tenant.numbers();
    let shown = |(number, to): (&&str, &&str)| pb::ProvisionedNumber {
        number: (*number).to_owned(),
        to: (*to).to_owned(),
        fallback: String::new(),
    };
    if !request.number.is_empty() {
        let row = all.get_key_value(&*spelt(&all, &request.number));
        let row = shown(row.ok_or_else(|| missing(&request.number))?);
        let tag = bucket::tag(&row.to);
        return Ok(pb::ListNumbersReply { total: 1, numbers: vec![row], next: String::new(), tag });
    }
    let filter = Filter::new(&request.filter);
    let mut numbers: Vec<_> = all.iter().map(shown).collect();
    numbers.retain(|row| request.to.is_empty() || row.to == request.to);
    numbers.retain(|row| filter.fits(&row.number) || filter.fits(&row.to));
    let total = numbers.len() as u64;
    numbers.retain(|row| row.number > request.after);
    let limit = if request.limit == 0 { ROWS_MAX } else { request.limit } as usize;
    let has_more = numbers.len() > limit;
    numbers.truncate(limit);
    let next = numbers.last().filter(|_| has_more).map(|row| row.number.clone());
    Ok(pb::ListNumbersReply { total, numbers, next: next.unwrap_or_default(), tag: String::new() })
}

pub(super) async fn own_provision(
    tenant: Tenant,
    request: pb::ProvisionRequest,
) -> Result<pb::ProvisionReply, Status> {
    if request
        .edits
        .iter()
        .any(|edit| Provisionable::named(&edit.kind) != Some(Provisionable::Number))
    {
        return Err(Status::permission_denied(
            "this is for the operator: a tenant has only numbers",
        ));
    }
    if request.edits.len() > EDITS_MAX {
        return Err(Status::invalid_argument(format!("a change has {EDITS_MAX} edits at most")));
    }
    let _turn = ONE_AT_A_TIME.lock().await;
    let context = tenant.context();
    let mut rows = context.users.user_rows().await.map_err(|e| status(&e))?;
    rows.retain(|row| row.realm == tenant.domain());
    let before = rows.clone();
    let counts = edit_aliases(&tenant.renewed()?, &request.edits, &mut rows)?;
    // The other users may change meanwhile, and must not be written back.
    let changed = rows.into_iter().zip(before).filter(|(new, old)| new != old);
    let rows: Vec<Row> = changed.map(|(new, _)| new).collect();
    let authorship =
        audit::authorship(Origin::Portal, format!("set numbers of {}", tenant.domain()));
    let mut change = if request.dry_run {
        UserChange::dry_run()
    } else {
        context.users.begin_change(&authorship)
    };
    context.users.replace_users(rows, &mut change).await.map_err(|e| status(&e))?;
    let Counts { added, changed, removed, unchanged } = counts;
    let warnings = change.findings().messages_for_tenant();
    Ok(pb::ProvisionReply { added, changed, removed, unchanged, warnings, ..Default::default() })
}

/// Makes the edits in the rows of the tenant's users.
fn edit_aliases(
    tenant: &Tenant,
    edits: &[pb::ProvisionEdit],
    rows: &mut [Row],
) -> Result<Counts, Status> {
    let (numbers, rule) = (tenant.numbers(), tenant.number_rule());
    let key = |row: &Row| format!("{}@{}", row.name, row.realm);
    let mut counts = Counts::default();
    for edit in edits {
        let number = spelt(&numbers, &edit.name);
        if !rule.has(&number) {
            return Err(missing(&edit.name));
        }
        if !edit.fallback.is_empty() {
            return Err(Status::permission_denied(
                "a fallback is for the operator: forward the user",
            ));
        }
        let is_it = |alias: &String| alias.split('@').next() == Some(&number);
        let holder = rows.iter_mut().find(|row| row.aliases.iter().any(is_it));
        let old = holder.as_deref().map(key);
        if old.is_none() && numbers.contains_key(&*number) {
            let why = format!("{number} is not an alias of a user that this login can change");
            return Err(Status::failed_precondition(why));
        }
        let condition = precondition(&edit.name, edit.only_new, &edit.only_if)?;
        if let Some(reason) = condition.failure_by_tag(old.as_deref().map(bucket::tag)) {
            return Err(Status::aborted(format!("the number {number} {reason}")));
        }
        let new = (!edit.remove).then(|| tenant.address(&edit.to)).transpose()?;
        if old.is_none() && new.is_none() {
            return Err(missing(&edit.name));
        }
        counts.note(old.as_ref(), new.as_ref());
        if old == new {
            continue;
        }
        if let Some(holder) = holder {
            holder.aliases.retain(|alias| !is_it(alias));
        }
        if let Some(new) = new {
            let user = rows.iter_mut().find(|row| key(row) == new);
            let unknown = || {
                Status::not_found(format!(
                    "\"{}\" is not a user that this login can change",
                    edit.to
                ))
            };
            user.ok_or_else(unknown)?.aliases.push(number);
        }
    }
    Ok(counts)
}
