//! Facts that the records of earlier releases have only inside their sentences. No other code reads
//! a sentence of a CDR.

use sbc_cdr_words::read::{RejectCause, TlsFault};

use crate::record::{Attempt, CallRecord};

/// The route, trunks or rule behind a refusal. Earlier releases have them in parentheses at the end of
/// `hangup`.
pub(super) fn refusal_detail(record: &CallRecord) -> Option<&str> {
    if let Some(detail) = &record.refusal_detail {
        return Some(detail);
    }
    let (_, detail) = record.hangup.as_deref()?.split_once(" (")?;
    detail.strip_suffix(')')
}

/// The trunk whose limit has refused a call to it. Earlier releases name it only as the limit's owner.
pub(crate) fn full_target(record: &CallRecord) -> Option<&str> {
    if record.refusal != Some(RejectCause::NoTrunk) {
        return None;
    }
    record.limit.as_ref()?.of.strip_prefix("trunk ")
}

pub(super) fn tls_fault(attempt: &Attempt) -> Option<TlsFault> {
    if let Some(fault) = &attempt.tls_fault {
        return Some(fault.clone());
    }
    let failure = attempt.failure.as_deref()?;
    let phrases = [
        ("has expired", TlsFault::Expired),
        ("not valid yet", TlsFault::NotYetValid),
        ("for another name", TlsFault::OtherName),
        ("of an authority", TlsFault::UnknownAuthority),
        ("refuses our certificate", TlsFault::OurCertificate),
        ("does not speak TLS", TlsFault::NoTls),
        ("closed the connection", TlsFault::Closed),
        ("no `tls` listener", TlsFault::NotConfigured),
    ];
    phrases.into_iter().find(|(phrase, _)| failure.contains(phrase)).map(|(_, fault)| fault)
}
