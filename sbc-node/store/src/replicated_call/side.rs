//! The identity of a side of a call, and its transactions that are under way, in the call's record.

use sbc_contract::{
    EndCause, ReplicatedEnd, ReplicatedRequest, ReplicatedSide, ReplicatedTransfer,
};
use sbc_proto::record::v1 as wire;

use super::{RecordError, address_in, address_out, transport_in, transport_out};

/// `None` for an empty side, as in most calls.
pub(super) fn to_wire(side: &ReplicatedSide) -> Option<wire::CallSide> {
    if *side == ReplicatedSide::default() {
        return None;
    }
    let refers = side.refers.iter().map(|&(theirs, ours)| wire::PassedRefer { theirs, ours });
    let cause = side.end.filter(|end| !end.is_handed_over()).and_then(|end| end.cause);
    Some(wire::CallSide {
        asserted: side.asserted.as_deref().map(Into::into),
        from: side.from.as_deref().map(Into::into),
        shown: side.shown.as_deref().map(Into::into),
        private: side.is_private,
        requests: side.requests.iter().map(request_out).collect(),
        offerless_seq: side.offerless_seq,
        answered_offerless_seq: side.answered_offerless_seq,
        transfer: side.transfer.map(|t| wire::Transfer { seq: t.seq, silent: t.is_silent }),
        refers: refers.collect(),
        hung_up: side.has_hung_up,
        joining: side.is_joining.then_some(true),
        ended_ms: side.end.map(|end| end.at_ms),
        handed_over: side.end.is_some_and(ReplicatedEnd::is_handed_over),
        end_cause: cause.map(|cause| cause.as_str().to_owned()),
    })
}

pub(super) fn from_wire(side: Option<wire::CallSide>) -> Result<ReplicatedSide, RecordError> {
    let side = side.unwrap_or_default();
    let cause = side.handed_over.then_some(EndCause::Transferred);
    let cause = cause.or(side.end_cause.as_deref().map(cause_in));
    Ok(ReplicatedSide {
        asserted: side.asserted.map(Into::into),
        from: side.from.map(Into::into),
        shown: side.shown.map(Into::into),
        is_private: side.private,
        requests: side.requests.into_iter().map(request_in).collect::<Result<_, _>>()?,
        offerless_seq: side.offerless_seq,
        answered_offerless_seq: side.answered_offerless_seq,
        transfer: side.transfer.map(|t| ReplicatedTransfer { seq: t.seq, is_silent: t.silent }),
        refers: side.refers.iter().map(|refer| (refer.theirs, refer.ours)).collect(),
        has_hung_up: side.hung_up,
        is_joining: side.joining == Some(true),
        end: side.ended_ms.map(|at_ms| ReplicatedEnd { at_ms, cause }),
    })
}

/// A cause of a later release is unknown, but the call has ended all the same.
fn cause_in(word: &str) -> EndCause {
    EndCause::named(word).unwrap_or(EndCause::InternalError)
}

fn request_out(request: &ReplicatedRequest) -> wire::OpenRequest {
    wire::OpenRequest {
        head: request.head.clone(),
        transport: transport_out(request.transport).into(),
        local: address_out(Some(request.local)),
        remote: address_out(Some(request.remote)),
        ok: request.ok.clone(),
        answered: request.is_answered.then_some(true),
    }
}

fn request_in(request: wire::OpenRequest) -> Result<ReplicatedRequest, RecordError> {
    let address = |bytes, what| address_in(bytes, what)?.ok_or(RecordError::Missing(what));
    Ok(ReplicatedRequest {
        transport: transport_in(request.transport)?,
        local: address(&request.local, "destination of a request")?,
        remote: address(&request.remote, "source of a request")?,
        head: request.head,
        ok: request.ok,
        is_answered: request.answered == Some(true),
    })
}

#[cfg(test)]
pub(super) mod tests {
    use sbc_contract::net::Transport;

    use super::*;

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
