//! The identity of a side of a call, and its transactions that are under way, in the call's record.

use sbc_contract::{
    EndCause, ReplicatedEnd, ReplicatedRequest, ReplicatedSide, ReplicatedTransfer,
};
use sbc_proto::record::v1 as wire;

use super::{RecordError, Stored, fields};

fields! {
    ReplicatedSide <=> wire::CallSide {
        asserted,
        from,
        shown,
        is_private as private,
        requests,
        offerless_seq,
        answered_offerless_seq,
        transfer,
        has_hung_up as hung_up,
        is_joining as joining,
    }
    write(side) {
        refers: side.refers.iter().map(|&(theirs, ours)| wire::PassedRefer { theirs, ours }).collect(),
        ended_ms: side.end.map(|end| end.at_ms),
        handed_over: side.end.is_some_and(ReplicatedEnd::is_handed_over),
        end_cause: side.end.and_then(cause_out),
    }
    read(stored) {
        refers: stored.refers.iter().map(|refer| (refer.theirs, refer.ours)).collect(),
        end: stored.ended_ms.map(|at_ms| ReplicatedEnd { at_ms, cause: cause_in(stored) }),
    }
}

fields! {
    ReplicatedRequest <=> wire::OpenRequest {
        head,
        transport,
        local: "destination of a request",
        remote: "source of a request",
        ok,
        is_answered as answered,
    }
}

fields! { ReplicatedTransfer <=> wire::Transfer { seq, is_silent as silent } }

/// The word for the cause of an end. A transfer has the flag `handed_over` instead.
fn cause_out(end: ReplicatedEnd) -> Option<String> {
    if end.is_handed_over() { None } else { Some(end.cause?.as_str().to_owned()) }
}

fn cause_in(side: &wire::CallSide) -> Option<EndCause> {
    if side.handed_over {
        return Some(EndCause::Transferred);
    }
    // A cause of a later release is unknown, but the call has ended all the same.
    Some(EndCause::named(side.end_cause.as_deref()?).unwrap_or(EndCause::InternalError))
}

#[cfg(test)]
pub(super) mod tests {
    use sbc_contract::net::Transport;

    use super::super::{take_or_default, unless_default};
    use super::*;

    fn to_wire(side: &ReplicatedSide) -> Option<wire::CallSide> {
        unless_default(side)
    }

    fn from_wire(mut side: Option<wire::CallSide>) -> Result<ReplicatedSide, RecordError> {
        take_or_default(&mut side)
    }

    /// A side with every field set.
    pub(crate) fn busy() -> ReplicatedSide {
        ReplicatedSide {
            asserted: Some("<sip:anna@example.com>\n".into()),
            from: Some("<sip:ben@example.com>".into()),
            shown: Some("<sip:cleo@example.com>".into()),
            is_private: true,
            requests: vec![ReplicatedRequest {
                head: "INVITE".into(),
                transport: Transport::Tcp,
                local: ([192, 0, 2, 1], 5060).into(),
                remote: ([192, 0, 2, 2], 40_000).into(),
                ok: Some("SIP/2.0 200 OK".into()),
                is_answered: true,
            }],
            offerless_seq: Some(7),
            answered_offerless_seq: Some(6),
            transfer: Some(ReplicatedTransfer { seq: 8, is_silent: true }),
            refers: vec![(9, 10)],
            has_hung_up: true,
            is_joining: true,
            end: Some(ReplicatedEnd::of_transfer(11)),
        }
    }

    #[test]
    fn an_empty_side_takes_no_room() {
        assert_eq!(to_wire(&ReplicatedSide::default()), None);
        assert_eq!(from_wire(None), Ok(ReplicatedSide::default()));
    }

    #[test]
    fn the_cause_of_an_end_comes_back() {
        for cause in EndCause::ALL.map(Some).into_iter().chain([None]) {
            let side = ReplicatedSide { end: Some(ReplicatedEnd { at_ms: 11, cause }), ..busy() };
            assert_eq!(from_wire(to_wire(&side)), Ok(side));
        }
    }

    #[test]
    fn a_request_without_its_source_is_an_error() {
        let mut side = to_wire(&busy()).expect("not empty");
        side.requests[0].remote.clear();
        assert_eq!(from_wire(Some(side)), Err(RecordError::Missing("source of a request")));
    }
}
