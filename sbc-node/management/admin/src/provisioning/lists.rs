//! Lists the provisioned trunks and groups, the numbers and the blocked callers.

use std::sync::Arc;

use sbc_config::provisioned::Kind;
use sbc_files::names::Filter;
use sbc_proto::admin::v1 as pb;
use sbc_proto::words::Provisionable;
use sbc_runtime::Context;
use sbc_runtime::missing::MissingSection;
use sbc_runtime::numbers::names_in;
use sbc_store::rows::bucket::{self, RowTable, Snapshot};
use tonic::Status;

use super::edits;
use crate::blocking::off_thread;
use crate::paging::page;

/// The most rows of a page.
pub(super) const ROWS_MAX: u32 = 10_000;

/// The refusal of a node that runs its own file.
pub(super) fn off() -> Status {
    MissingSection::Versions.refusal(
        "this node runs its own file: edit the file and reload, or set configuration = \"cluster\" \
         in [node] to provision trunks and groups",
    )
}

pub(crate) async fn list_provisioned(
    context: Arc<Context>,
    request: pb::ListProvisionedRequest,
) -> Result<pb::ListProvisionedReply, Status> {
    let kind = match edits::kind_of(&request.kind)? {
        Provisionable::Trunk => Kind::Trunk,
        Provisionable::Group => Kind::Group,
        Provisionable::Number | Provisionable::BlockedCaller => {
            return Err(Status::invalid_argument("the kind is trunk or group"));
        }
    };
    let versions = context.follower.followed_cluster().ok_or_else(off)?.versions.read();
    off_thread(move || {
        let bundle = versions.in_force().map(|last| sbc_versions::fetch(&versions, &last.manifest));
        let bundle = bundle.transpose().map_err(|error| Status::unavailable(error.to_string()))?;
        let bundle = bundle.unwrap_or_default();
        let all = edits::provisioned(&bundle)?;
        let entry = |name: &str| {
            Some(pb::Provisioned { name: name.to_owned(), json: all.get(kind, name)?.to_string() })
        };
        let entries = match &*request.name {
            "" => all.names(kind).filter_map(entry).collect(),
            name => vec![entry(name).ok_or_else(
                || match names_in(&bundle.document).contains(name) {
                    true => Status::not_found(edits::owned_by_operator(name)),
                    false => Status::not_found(format!("no {kind} {name:?}")),
                },
            )?],
        };
        Ok(pb::ListProvisionedReply { version: versions.number(), entries })
    })
    .await
}

pub(crate) async fn list_numbers(
    context: Arc<Context>,
    request: pb::ListRowsRequest,
) -> Result<pb::ListNumbersReply, Status> {
    let snapshot = context.cluster_rows()?.snapshot(RowTable::Numbers);
    off_thread(move || {
        let Page { total, rows, next, tag } = Page::of(&snapshot, RowTable::Numbers, &request)?;
        let numbers = rows.into_iter().map(|(number, value)| {
            let (to, fallback) = bucket::fields(value);
            pb::ProvisionedNumber {
                number: number.into(),
                to: to.into(),
                fallback: fallback.into(),
            }
        });
        Ok(pb::ListNumbersReply { total, numbers: numbers.collect(), next, tag })
    })
    .await
}

pub(crate) async fn list_blocked_callers(
    context: Arc<Context>,
    request: pb::ListRowsRequest,
) -> Result<pb::ListBlockedCallersReply, Status> {
    const TABLE: RowTable = RowTable::BlockedCallers;
    if !request.to.is_empty() {
        return Err(Status::invalid_argument("a blocked caller has no trunk or group"));
    }
    let snapshot = context.cluster_rows()?.snapshot(TABLE);
    off_thread(move || {
        let Page { total, rows, next, tag } = Page::of(&snapshot, TABLE, &request)?;
        let callers = rows.into_iter().map(|(number, value)| pb::BlockedCaller {
            number: number.into(),
            note: bucket::fields(value).0.into(),
        });
        Ok(pb::ListBlockedCallersReply { total, callers: callers.collect(), next, tag })
    })
    .await
}

struct Page<'a> {
    total: u64,
    rows: Vec<(&'a str, &'a str)>,
    next: String,
    tag: String,
}

impl<'a> Page<'a> {
    /// A page begins after a key, so rows that come and go meanwhile shift no other row.
    fn of(
        snapshot: &'a Snapshot,
        table: RowTable,
        request: &pb::ListRowsRequest,
    ) -> Result<Page<'a>, Status> {
        if !request.number.is_empty() {
            let missing = |what: &str| Status::not_found(format!("no {} {what}", table.noun()));
            let key = edits::key(table, &request.number).map_err(|e| missing(e.message()))?;
            let row = snapshot.get(&key).ok_or_else(|| missing(&key))?;
            let tag = bucket::tag(row.1);
            return Ok(Page { total: 1, rows: vec![row], next: String::new(), tag });
        }
        let spelt =
            |text: &str| edits::key(RowTable::Numbers, text).unwrap_or_else(|_| text.into());
        let (filter, after) = (Filter::new(&request.filter), spelt(&request.after));
        let number = spelt(&request.filter);
        let fits = |&(key, value): &(&str, &str)| {
            let (first, second) = bucket::fields(value);
            (request.to.is_empty() || first == request.to)
                && (key.contains(&number) || [key, first, second].iter().any(|f| filter.fits(f)))
        };
        let mut rows: Vec<_> = snapshot.rows().filter(fits).collect();
        let total = rows.len() as u64;
        rows.retain(|row| row.0 > &*after);
        let limit = match request.limit {
            sbc_proto::WHOLE_TABLE => usize::MAX,
            0 => ROWS_MAX as usize,
            limit => limit.min(ROWS_MAX) as usize,
        };
        let has_more = rows.len() > limit;
        let rows = page(rows, 0, limit, |row| row.0);
        let next = rows.last().filter(|_| has_more).map_or("", |row| row.0).to_owned();
        Ok(Page { total, rows, next, tag: String::new() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sbc_store::rows::plan::Import;

    #[test]
    fn the_pages_of_a_list_have_each_row_that_fits_once_and_in_order() {
        let mut import = Import::new(RowTable::Numbers, false);
        for n in 100..200 {
            let to = if n % 2 == 0 { "acme" } else { "beta" };
            import.add(format!("+4930{n}"), bucket::assignment(to, "")).unwrap();
        }
        let mut snapshot = Snapshot::default();
        let (plan, _) = import.batch(0, usize::MAX, |_, _| None).unwrap();
        plan.apply(RowTable::Numbers, &mut snapshot);
        let (filter, to) = ("0049 30 15".to_owned(), "acme".to_owned());
        let mut request = pb::ListRowsRequest { filter, to, limit: 2, ..Default::default() };
        let mut pages = Vec::new();
        while pages.is_empty() || !request.after.is_empty() {
            let page = Page::of(&snapshot, RowTable::Numbers, &request).unwrap();
            assert_eq!(page.total, 5);
            pages.push(page.rows.iter().map(|row| row.0).collect::<Vec<_>>().join(" "));
            request.after = page.next;
        }
        assert_eq!(pages, ["+4930150 +4930152", "+4930154 +4930156", "+4930158"]);
    }
}
