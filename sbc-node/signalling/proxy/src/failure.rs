//! The failures of a request's branches, and the choice of the best one (RFC 3261 §16.7, steps 6 and 7).

use std::sync::Arc;

use bytes::Bytes;

use super::response::without_own_via;
use crate::net::SendError;
use crate::routing::FailoverPolicy;
use crate::sip::{HeaderName, Lines, Message};

const CHALLENGES: [HeaderName; 2] = [HeaderName::WwwAuthenticate, HeaderName::ProxyAuthenticate];

#[derive(Clone, Debug)]
pub(super) enum Failure {
    Response(Message),
    /// No response came at all.
    Silent,
    /// No final response came in time.
    Timeout,
    Unsent(SendError),
    /// The request was not sent, or its response is useless. The sender gets this status.
    Own(u16),
}

impl Failure {
    /// RFC 3261 §16.8 and §16.9.
    pub(super) fn status(&self) -> u16 {
        match self {
            Failure::Response(response) => response.status().unwrap_or(500),
            Failure::Silent | Failure::Timeout => 408,
            Failure::Unsent(_) => 503,
            Failure::Own(status) => *status,
        }
    }

    /// Whether another address of the same target may do better (RFC 3263 §4.3).
    pub(super) fn is_of_address(&self) -> bool {
        match self {
            Failure::Response(_) => self.status() == 503,
            Failure::Silent | Failure::Unsent(_) => true,
            Failure::Timeout | Failure::Own(_) => false,
        }
    }

    /// Whether the next target gets the request, by the policy of the trunk that has failed.
    pub(super) fn leads_on(&self, policy: &FailoverPolicy, has_rung: bool) -> bool {
        if has_rung && !policy.after_ringing {
            return false;
        }
        match self {
            Failure::Response(_) | Failure::Silent | Failure::Timeout => {
                policy.applies(self.status())
            }
            Failure::Unsent(_) | Failure::Own(_) => true,
        }
    }

    /// The lowest is the best: a 6xx, then the lowest class. Within a class, the statuses that tell the sender
    /// how to try again come first, and those that the proxy must make up last.
    fn rank(&self) -> (u16, u8) {
        let status = self.status();
        let within = match (self, status) {
            (Failure::Response(_), 401 | 407 | 415 | 420 | 484) => 0,
            (Failure::Response(_), 503) => 2,
            (Failure::Response(_), _) => 1,
            (Failure::Silent | Failure::Timeout | Failure::Unsent(_) | Failure::Own(_), _) => 2,
        };
        // The remainder turns class 6 into 0, the best rank.
        (status / 100 % 6, within)
    }
}

/// The final response that the sender gets if no branch succeeds.
pub(super) enum Verdict {
    /// A target's response without our Via, and as it came, with the name of its trunk.
    Forward {
        data: Bytes,
        response: Message,
        trunk: Option<Arc<str>>,
    },
    Own(u16),
}

#[derive(Debug, Default)]
pub(super) struct Failures {
    best: Option<(Failure, Option<Arc<str>>)>,
    /// The 401 and 407 other than the best. Each fork has one at most.
    challenges: Vec<Message>,
}

impl Failures {
    pub(super) fn is_empty(&self) -> bool {
        self.best.is_none()
    }

    pub(super) fn has_best(&self, status: u16) -> bool {
        self.best.as_ref().is_some_and(|(best, _)| best.status() == status)
    }

    /// Of two equal failures the later one wins: a search in turn has passed over the earlier one.
    pub(super) fn add(&mut self, failure: Failure, trunk: Option<Arc<str>>) {
        let is_best = self.best.as_ref().is_none_or(|(best, _)| failure.rank() <= best.rank());
        let worse = match is_best {
            true => self.best.replace((failure, trunk)).map(|(before, _)| before),
            false => Some(failure),
        };
        if let Some(Failure::Response(response)) = worse
            && is_challenge(&response)
        {
            self.challenges.push(response);
        }
    }

    pub(super) fn verdict(&mut self, is_invite: bool, is_front: bool) -> Verdict {
        let Some((best, trunk)) = self.best.take() else { return Verdict::Own(500) };
        match (best.status(), best) {
            // RFC 4320 §4.2 forbids a 408 to other requests.
            (408, _) if !is_invite => Verdict::Own(504),
            // A 503 would say that the proxy can serve no request at all. A front speaks for its cells.
            (503, Failure::Response(_) | Failure::Unsent(_)) if !is_front => Verdict::Own(500),
            (_, Failure::Response(response)) => {
                let mut edit = without_own_via(&response);
                if is_challenge(&response) {
                    let others = self.challenges.iter().flat_map(Message::headers);
                    for header in others.filter(|header| CHALLENGES.contains(&header.id)) {
                        edit.append(header.id, header.value);
                    }
                }
                Verdict::Forward { data: edit.finish(), response, trunk }
            }
            (status, _) => Verdict::Own(status),
        }
    }
}

/// The Reason for the other branches of one that has ended the search with this status (RFC 3326).
pub(super) fn reason_for_cancel(status: u16) -> Lines {
    match status {
        ..300 => Lines::reason("SIP;cause=200;text=\"Call completed elsewhere\""),
        300.. => Lines::reason(&format!("SIP;cause={status}")),
    }
}

fn is_challenge(response: &Message) -> bool {
    matches!(response.status(), Some(401 | 407))
}
