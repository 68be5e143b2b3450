//! Reads past alarms, changes of registrations and audit entries.

use std::ops::{ControlFlow, Range};
use std::time::Instant;

use rusqlite::params;
use sbc_files::names::Filter;
use sbc_proto::admin::v1 as pb;

use super::{Reader, period};
use crate::Error;
use crate::day::END_OF_TIME_MS;
use crate::event::Event;

/// The events that a request asks for.
struct EventFilter<'a> {
    began: Range<u64>,
    /// Events that have not ended always pass.
    ended_from_ms: u64,
    words: &'a str,
    /// The end that the words of an event must have.
    ending: String,
    limit: u32,
}

impl<'a> From<&'a pb::PastEventsRequest> for EventFilter<'a> {
    fn from(request: &'a pb::PastEventsRequest) -> EventFilter<'a> {
        let began = period(request.from_ms, request.to_ms);
        EventFilter {
            began,
            ended_from_ms: 0,
            words: &request.filter,
            ending: String::new(),
            limit: request.limit,
        }
    }
}

impl Reader {
    /// # Errors
    /// The directory cannot be read.
    pub fn alarms(
        &self,
        request: &pb::AlarmsRequest,
        deadline: Instant,
    ) -> Result<pb::AlarmsReply, Error> {
        let period = period(request.from_ms, request.to_ms);
        let wanted = |ended_from_ms| EventFilter {
            began: 0..period.end,
            ended_from_ms,
            words: "",
            ending: String::new(),
            limit: request.limit,
        };
        // Active alarms come first, however many have begun and ended since.
        let (mut alarms, mut coverage) = self.events(&wanted(END_OF_TIME_MS), deadline)?;
        if !request.current {
            let (all, covered) = self.events::<pb::AlarmEntry>(&wanted(period.start), deadline)?;
            alarms.extend(all.into_iter().filter(|alarm| alarm.ended_ms > 0));
            coverage = covered;
        }
        Ok(pb::AlarmsReply { alarms, coverage: Some(coverage) })
    }

    /// # Errors
    /// The directory cannot be read.
    pub fn registrations(
        &self,
        request: &pb::PastEventsRequest,
        deadline: Instant,
    ) -> Result<pb::RegistrationChangesReply, Error> {
        let ending = self.tenant.as_ref().map(|tenant| format!("@{}", tenant.domain));
        let wanted = EventFilter { ending: ending.unwrap_or_default(), ..request.into() };
        let (changes, coverage) = self.events(&wanted, deadline)?;
        Ok(pb::RegistrationChangesReply { changes, coverage: Some(coverage) })
    }

    /// # Errors
    /// The directory cannot be read.
    pub fn audit(
        &self,
        request: &pb::PastEventsRequest,
        deadline: Instant,
    ) -> Result<pb::AuditReply, Error> {
        let (entries, coverage) = self.events(&request.into(), deadline)?;
        Ok(pb::AuditReply { entries, coverage: Some(coverage) })
    }

    /// The last events of a kind, the latest first.
    fn events<E: Event>(
        &self,
        wanted: &EventFilter<'_>,
        deadline: Instant,
    ) -> Result<(Vec<E>, pb::Coverage), Error> {
        let EventFilter { began, ended_from_ms, .. } = wanted;
        let limit = crate::rows(wanted.limit);
        let filter = Filter::new(wanted.words);
        let mut events = Vec::new();
        let coverage = self.each_day(began, deadline, |_, file| {
            let mut select = file.prepare(
                "SELECT words, body FROM event WHERE kind = ? AND at >= ? AND at < ?
                 AND (ended = 0 OR ended >= ?) ORDER BY at DESC, id DESC",
            )?;
            let mut rows = select.query(params![E::KIND, began.start, began.end, ended_from_ms])?;
            while events.len() < limit
                && let Some(row) = rows.next()?
            {
                let words: String = row.get(0)?;
                if words.ends_with(&wanted.ending) && filter.fits(&words) {
                    events.push(E::decode(row.get::<_, Vec<u8>>(1)?.as_slice())?);
                }
            }
            let is_full = events.len() == limit;
            Ok(if is_full { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
        Ok((events, coverage))
    }
}
