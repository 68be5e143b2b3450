//! Finds calls by filters.
//!
//! Filters on properties with few values use the small table of shapes, so a day without a matching
//! shape is skipped without reading its calls. The other filters use the index of terms. The most
//! selective filter drives the query, and the rest are checked on its calls.
//!
//! SQL is put together from fixed pieces; every value of a request is a bound parameter.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::{ControlFlow, Range};
use std::time::Instant;

use prost::Message;
use rusqlite::types::Value;
use rusqlite::{Connection, params_from_iter};
use sbc_proto::admin::v1 as pb;

use super::{Reader, period, with_record};
use crate::Error;
use crate::day::DAY_MS;
use crate::key::Key;
use crate::pack::Unpacker;
use crate::record::{BAD_AUDIO, BAD_MOS, Record, hundredths};
use crate::term::{self, END, Party};
use crate::view::TenantView;

/// Up to this many calls of a day are counted to choose the filter that drives the query.
const FEW: u64 = 500;
/// A filter that fits more different numbers than this is read as one range of the index.
const WHOLE_TERMS_MAX: usize = 64;
/// Each name of a queue costs a query of its own.
const QUEUE_NAMES_MAX: usize = 32;

impl Reader {
    /// # Errors
    /// A filter has a mistake, or the directory cannot be read.
    pub fn search(
        &self,
        request: &pb::SearchCallsRequest,
        deadline: Instant,
    ) -> Result<pb::SearchCallsReply, Error> {
        let filters = Filters::new(request, self.tenant.clone())?;
        let keys = keys(request)?;
        let limit = crate::rows(request.limit);
        let mut unpacker = Unpacker::new()?;
        let mut reply = pb::SearchCallsReply::default();
        let period = keys.start.started_ms..keys.end.started_ms + 1;
        let coverage = self.each_day(&period, deadline, |day, file| {
            let mut rows = keys.start.row(day)..keys.end.row(day);
            // Read one extra row to learn whether there is another page.
            while reply.calls.len() <= limit {
                let wanted = limit + 1 - reply.calls.len();
                let ids = filters.find(file, &rows, wanted)?;
                for &id in &ids {
                    reply.calls.extend(with_record(file, &mut unpacker, id, |it| filters.row(it))?);
                }
                // A tenant does not see every call that the index finds.
                let Some(&last) = ids.get(wanted - 1) else { break };
                rows.end = last;
            }
            reply.sampled |= has_omitted_calls(file)?;
            let is_full = reply.calls.len() > limit;
            Ok(if is_full { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
        if reply.calls.len() > limit {
            reply.calls.truncate(limit);
            let last = reply.calls.last().map(|call| Key::new(call.started_ms, &call.id));
            reply.next_page = last.map(|key| key.to_string()).unwrap_or_default();
        } else if coverage.covered_from_ms > 0 {
            reply.next_page = Key::first_at(coverage.covered_from_ms).min(keys.end).to_string();
        }
        reply.coverage = Some(coverage);
        Ok(reply)
    }
}

/// The keys of the period that come after the previous page.
fn keys(request: &pb::SearchCallsRequest) -> Result<Range<Key>, Error> {
    let period = period(request.from_ms, request.to_ms);
    let mut end = Key::first_at(period.end);
    if !request.page.is_empty() {
        let mistake = || Error::Request(format!("{:?} is not the mark of a page", request.page));
        end = end.min(Key::parse(&request.page).ok_or_else(mistake)?);
    }
    Ok(Key::first_at(period.start)..end)
}

fn has_omitted_calls(file: &Connection) -> Result<bool, Error> {
    let mut totals = file.prepare("SELECT sums FROM sums WHERE trunk = '' AND step = ?")?;
    for sums in totals.query_map([DAY_MS], |row| row.get::<_, Vec<u8>>(0))? {
        if pb::CallSums::decode(sums?.as_slice())?.omitted > 0 {
            return Ok(true);
        }
    }
    Ok(false)
}

/// A statement with its parameters.
#[derive(Default)]
struct Sql {
    text: String,
    values: Vec<Value>,
}

impl Sql {
    fn push<const N: usize>(&mut self, text: &'static str, values: [Value; N]) {
        self.text.push_str(text);
        self.values.extend(values);
    }

    fn append(&mut self, more: &Sql) {
        self.text.push_str(&more.text);
        self.values.extend_from_slice(&more.values);
    }

    fn only(&mut self, shapes: &Shapes) {
        if let Some(shapes) = shapes {
            let list = serde_json::json!(shapes).to_string();
            self.push(" AND shape IN (SELECT value FROM json_each(?))", [list.into()]);
        }
    }

    fn numbers(&self, file: &Connection) -> Result<Vec<u64>, Error> {
        let mut statement = file.prepare_cached(&self.text)?;
        let rows = statement.query_map(params_from_iter(&self.values), |row| row.get(0))?;
        Ok(rows.collect::<Result<_, _>>()?)
    }

    /// The number of its rows, up to [`FEW`].
    fn count(&self, file: &Connection) -> Result<u64, Error> {
        let mut count = Sql::default();
        count.push("SELECT count(*) FROM (", []);
        count.append(self);
        count.push(" LIMIT ?)", [integer(FEW)]);
        Ok(count.numbers(file)?.into_iter().sum())
    }
}

fn integer(number: u64) -> Value {
    Value::Integer(i64::try_from(number).unwrap_or(i64::MAX))
}

/// The filters of a request.
struct Filters {
    /// Conditions for the table `shape`, each beginning with `AND`.
    shape: Sql,
    /// For each of the other filters, a list of prefixes. A call needs a term with one of them.
    terms: Vec<Vec<String>>,
    tenant: Option<TenantView>,
}

impl Filters {
    fn new(request: &pb::SearchCallsRequest, tenant: Option<TenantView>) -> Result<Filters, Error> {
        Ok(Filters { shape: shape_conditions(request)?, terms: term_filters(request)?, tenant })
    }

    /// The row for a call that the index has found. For a tenant, the terms must also fit the part of the
    /// record that it sees: otherwise searches would reveal the rest.
    fn row(&self, record: &Record<'_>) -> Option<pb::PastCall> {
        let Some(tenant) = &self.tenant else { return Some(record.summary()) };
        let shown = (tenant.show)(record.json)?;
        let shown = Record::parse(shown.as_bytes())?;
        let terms = shown.filter_terms();
        let is_met = |beginning: &String| terms.iter().any(|term| term.starts_with(beginning));
        self.terms.iter().all(|beginnings| beginnings.iter().any(is_met)).then(|| shown.summary())
    }

    /// The row ids of the last calls among `ids` that fit.
    fn find(&self, file: &Connection, ids: &Range<u64>, limit: usize) -> Result<Vec<u64>, Error> {
        let Some(plan) = self.plan(file, ids)? else { return Ok(Vec::new()) };
        let mut found = Vec::new();
        for mut select in plan.selects {
            for (at, beginnings) in self.terms.iter().enumerate() {
                if plan.answered == Some(at) {
                    continue;
                }
                // SQLite would make a join of EXISTS, and then read on after the page is full.
                select.push(" AND (SELECT 0", []);
                for beginning in beginnings {
                    select.push(" OR instr(terms, ?)", [format!("{END}{beginning}").into()]);
                }
                select.push(" FROM call WHERE id = found)", []);
            }
            if let Some(tenant) = &self.tenant {
                let ending = term::end_of_users(&tenant.domain).into();
                select.push(" AND (SELECT instr(terms, ?) FROM call WHERE id = found)", [ending]);
            }
            // Both forms of the called number of a call may fit.
            select.push(" ORDER BY found DESC LIMIT ?", [integer(2 * limit as u64)]);
            found.extend(select.numbers(file)?);
        }
        found.sort_unstable_by(|a, b| b.cmp(a));
        found.dedup();
        found.truncate(limit);
        Ok(found)
    }

    /// Chooses the filter that drives the query; `None` if no call of the day can match.
    fn plan(&self, file: &Connection, ids: &Range<u64>) -> Result<Option<Plan>, Error> {
        let mut shapes = self.fitting_shapes(file)?;
        let is_hopeless = |shapes: &Shapes| shapes.as_ref().is_some_and(BTreeSet::is_empty);
        if is_hopeless(&shapes) {
            return Ok(None);
        }
        let led_by = |at: usize, beginnings: &[String], shapes: &Shapes| Plan {
            selects: beginnings.iter().map(|beginning| by_term(beginning, shapes, ids)).collect(),
            answered: Some(at),
        };
        for (at, beginnings) in self.terms.iter().enumerate() {
            let counts = beginnings.iter().map(|b| by_term(b, &None, ids).count(file));
            if counts.sum::<Result<u64, Error>>()? < FEW {
                return Ok(Some(led_by(at, beginnings, &shapes)));
            }
        }
        // A busy number or address belongs to certain trunks, and so rules out most shapes.
        let mut busy = None;
        for (at, beginnings) in self.terms.iter().enumerate() {
            if let Some(terms) = whole_terms(file, beginnings)? {
                let mut own = shapes_of(file, &terms)?;
                own.retain(|shape| shapes.as_ref().is_none_or(|shapes| shapes.contains(shape)));
                shapes = Some(own);
                busy.get_or_insert((at, terms));
            }
        }
        if is_hopeless(&shapes) {
            return Ok(None);
        }
        if let Some((at, terms)) = busy {
            return Ok(Some(led_by(at, &terms, &shapes)));
        }
        let select = by_shape(&shapes, ids);
        match self.terms.first() {
            Some(beginnings) if select.count(file)? == FEW => {
                Ok(Some(led_by(0, beginnings, &shapes)))
            }
            _ => Ok(Some(Plan { selects: vec![select], answered: None })),
        }
    }

    fn fitting_shapes(&self, file: &Connection) -> Result<Shapes, Error> {
        if self.shape.text.is_empty() {
            return Ok(None);
        }
        let mut select = Sql::default();
        select.push("SELECT id FROM shape WHERE 1", []);
        select.append(&self.shape);
        Ok(Some(select.numbers(file)?.into_iter().collect()))
    }
}

/// The shapes that a call may have; `None` for all.
type Shapes = Option<BTreeSet<u64>>;

/// The plan for finding the calls of a day.
struct Plan {
    /// Together they give the candidates, in the column `found`.
    selects: Vec<Sql>,
    /// The filter among `terms` that all candidates fit.
    answered: Option<usize>,
}

/// An upper bound for all terms with this prefix.
fn after(beginning: &str) -> String {
    format!("{beginning}{}", char::MAX)
}

/// The terms with these beginnings; `None` if there are more than [`WHOLE_TERMS_MAX`].
fn whole_terms(file: &Connection, beginnings: &[String]) -> Result<Option<Vec<String>>, Error> {
    let mut first =
        file.prepare_cached("SELECT min(term) FROM term WHERE term >= ? AND term < ?")?;
    let mut terms = Vec::new();
    for beginning in beginnings {
        let end = after(beginning);
        let mut from = beginning.clone();
        while let Some(term) =
            first.query_row((&from, &end), |row| row.get::<_, Option<String>>(0))?
        {
            if terms.len() == WHOLE_TERMS_MAX {
                return Ok(None);
            }
            from = after(&term);
            terms.push(term);
        }
    }
    Ok(Some(terms))
}

/// The shapes of the calls that have one of these terms. It jumps from shape to shape in the index.
fn shapes_of(file: &Connection, terms: &[String]) -> Result<BTreeSet<u64>, Error> {
    let mut next =
        file.prepare_cached("SELECT min(shape) FROM term WHERE term = ? AND shape > ?")?;
    let mut shapes = BTreeSet::new();
    for term in terms {
        let mut last = 0;
        while let Some(shape) = next.query_row((term, last), |row| row.get::<_, Option<u64>>(0))? {
            shapes.insert(shape);
            last = shape;
        }
    }
    Ok(shapes)
}

fn by_shape(shapes: &Shapes, ids: &Range<u64>) -> Sql {
    let mut select = Sql::default();
    select.push("SELECT id AS found FROM call AS candidate", []);
    if shapes.is_some() {
        select.push(" INDEXED BY call_by_shape", []);
    }
    select.push(" WHERE id >= ? AND id < ?", [integer(ids.start), integer(ids.end)]);
    select.only(shapes);
    select
}

fn by_term(beginning: &str, shapes: &Shapes, ids: &Range<u64>) -> Sql {
    let mut select = Sql::default();
    select.push("SELECT call AS found FROM term", []);
    let first = Value::from(beginning.to_owned());
    if beginning.ends_with(END) {
        select.push(" WHERE term = ?", [first]);
    } else {
        select.push(" WHERE term >= ? AND term < ?", [first, after(beginning).into()]);
    }
    select.only(shapes);
    select.push(" AND call >= ? AND call < ?", [integer(ids.start), integer(ids.end)]);
    select
}

fn shape_conditions(request: &pb::SearchCallsRequest) -> Result<Sql, Error> {
    let mut sql = Sql::default();
    match request.outcome.as_str() {
        "" => {}
        "unanswered" => sql.push(" AND outcome IN ('failed', 'missed')", []),
        "answered" | "missed" | "failed" | "redirected" => {
            sql.push(" AND outcome = ?", [request.outcome.clone().into()]);
        }
        other => {
            return Err(Error::Request(format!(
                "the outcome {other:?} is none of answered, missed, failed, redirected and unanswered"
            )));
        }
    }
    match request.status {
        0 => {}
        class @ 1..=6 => sql.push(" AND status / 100 = ?", [class.into()]),
        status => sql.push(" AND status = ?", [status.into()]),
    }
    if request.score_below != 0.0 {
        let tenths = (hundredths(request.score_below) + 5) / 10;
        sql.push(" AND score > 0 AND score < ?", [integer(tenths)]);
    }
    if request.cause == BAD_AUDIO {
        // Earlier releases have stored only the MOS.
        let values = [term::list([BAD_AUDIO]).into(), integer(BAD_MOS / 10)];
        sql.push(" AND (instr(causes, ?) OR (score > 0 AND score < ?))", values);
    } else if !request.cause.is_empty() {
        sql.push(" AND instr(causes, ?)", [term::list([request.cause.as_str()]).into()]);
    }
    if !request.trunk.is_empty() {
        sql.push(" AND instr(trunks, ?)", [term::list([request.trunk.as_str()]).into()]);
    }
    Ok(sql)
}

/// The filters that terms answer, those that usually have the fewest calls first.
fn term_filters(request: &pb::SearchCallsRequest) -> Result<Vec<Vec<String>>, Error> {
    let mut filters = Vec::new();
    if !request.user.trim().is_empty() {
        filters.push(vec![term::user_search(request.user.trim())]);
    }
    if let Some(pb::QueueFilter { names, any }) = &request.queues {
        let names = names.iter().take(QUEUE_NAMES_MAX);
        let mut beginnings: Vec<String> = names.clone().map(|name| term::user(name)).collect();
        match any {
            true => beginnings.push(term::QUEUES.to_owned()),
            false => beginnings.extend(names.map(|name| term::queue(name))),
        }
        filters.push(beginnings);
    }
    let numbers: [(&str, &[Party]); 3] = [
        (request.called.trim(), &[Party::Called]),
        (request.caller.trim(), &[Party::Caller]),
        (request.number.trim(), &[Party::Caller, Party::Called]),
    ];
    for (text, parties) in numbers {
        if !text.is_empty() {
            let beginnings = parties.iter().flat_map(|party| term::party_search(*party, text));
            // An `origid` belongs to the call, and so only to the search for either party.
            let origid = if parties.len() > 1 { term::origid_search(text) } else { None };
            filters.push(beginnings.chain(origid).collect());
        }
    }
    let address = request.address.trim();
    if !address.is_empty() {
        let Ok(ip) = address.trim_matches(['[', ']']).parse::<IpAddr>() else {
            return Err(Error::Request(format!("{address:?} is not an IP address")));
        };
        filters.push(vec![term::address(ip)]);
    }
    Ok(filters)
}
