//! MWI: the summary of messages in an external mailbox, `message-summary` (RFC 3842).

use std::time::{Duration, Instant};

use super::delivery::retry_delay;
use super::watchers::Reachability;
use super::{Due, Package, Presence, Value, uri_of};
use crate::net::Flow;
use crate::registrar::{Arrival, Phone};

pub(super) const TYPE: &str = "application/simple-message-summary";

/// A phone without a subscription that registers within this time learns that its mailbox was emptied.
const EMPTIED_FOR: Duration = Duration::from_secs(7 * 24 * 3_600);

/// The MWI state of one user.
#[derive(Debug, Default)]
pub(super) struct Mailbox {
    pub(super) waiting: Mwi,
    /// Until this time, a phone that was offline may still show messages that are gone.
    emptied_until: Option<Instant>,
    /// At most one for each phone. A new state drops them, because it goes to all phones.
    retries: Vec<Retry>,
}

/// The repetition of an unsolicited NOTIFY that got 500 or 503.
#[derive(Debug)]
struct Retry {
    flow: Flow,
    count: u8,
    at: Instant,
}

impl Mailbox {
    /// Whether no phone can show anything but an empty mailbox.
    pub(super) fn is_empty(&self) -> bool {
        self.waiting == Mwi::default() && self.emptied_until.is_none()
    }
}

/// Voice messages of a user, as the operator's mailbox reports them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Mwi {
    pub new: u32,
    pub old: u32,
}

impl Mwi {
    /// The summary as phones get it.
    pub fn write(self, aor: &str) -> String {
        let any = if self.new > 0 { "yes" } else { "no" };
        let Mwi { new, old } = self;
        let account = uri_of(aor);
        format!(
            "Messages-Waiting: {any}\r\nMessage-Account: {account}\r\nVoice-Message: {new}/{old} (0/0)\r\n"
        )
    }

    /// Reads the summary that a mailbox sends (RFC 3842 §5.2); `None` if it does not say whether
    /// messages wait.
    pub fn read(body: &[u8]) -> Option<Mwi> {
        let text = std::str::from_utf8(body).ok()?;
        let value = |name: &str| {
            let mut lines = text.lines().filter_map(|line| line.split_once(':'));
            let found = lines.find(|(line, _)| line.trim().eq_ignore_ascii_case(name));
            found.map(|(_, value)| value.trim())
        };
        let any = value("Messages-Waiting")?.eq_ignore_ascii_case("yes");
        let counts = value("Voice-Message").and_then(|counts| {
            let (new, rest) = counts.split_once('/')?;
            let old = rest.split(|c: char| !c.is_ascii_digit()).next()?;
            Some(Mwi { new: new.trim().parse().ok()?, old: old.parse().ok()? })
        });
        let counts = counts.unwrap_or_default();
        // Some mailboxes send no counts.
        Some(Mwi { new: if any { counts.new.max(1) } else { 0 }, ..counts })
    }
}

impl Presence {
    /// The mailbox of a user has reported its state.
    pub(super) fn mailbox_reported(&mut self, now: Instant, aor: &str, waiting: Mwi) {
        let before = self.known_mwi(aor);
        if before.unwrap_or_default() != waiting {
            self.store(&aor.into(), Value::Mwi(waiting), None);
        }
        // The first report is a change even without messages: phones may show those from before a restart.
        if before != Some(waiting) {
            self.set_mailbox(now, aor, waiting);
            self.due.push_back(Due::UnsolicitedMwi { aor: aor.into(), only: None, retries: 0 });
        }
    }

    /// Another node has written the state of a mailbox. The rows of a node that is `gone` are not a change.
    pub(super) fn mailbox_written(&mut self, now: Instant, aor: &str, waiting: Mwi, gone: bool) {
        if self.known_mwi(aor).unwrap_or_default() == waiting {
            return;
        }
        self.set_mailbox(now, aor, waiting);
        if !gone {
            self.due.push_back(Due::UnsolicitedMwi { aor: aor.into(), only: None, retries: 0 });
        }
    }

    /// `None` if the mailbox was never reported, or has been empty for long.
    fn known_mwi(&self, aor: &str) -> Option<Mwi> {
        let mailbox = &self.resources.get(aor)?.mailbox;
        (!mailbox.is_empty()).then_some(mailbox.waiting)
    }

    /// Sets the state of a mailbox, and notifies its subscribers.
    fn set_mailbox(&mut self, now: Instant, aor: &str, waiting: Mwi) {
        let aor = self.name_of(aor);
        let emptied_until = (waiting == Mwi::default()).then_some(now + EMPTIED_FOR);
        let mailbox = &mut self.resources.entry(aor.clone()).or_default().mailbox;
        let before =
            std::mem::replace(mailbox, Mailbox { waiting, emptied_until, retries: Vec::new() });
        if let Some(until) = before.emptied_until {
            self.expiries.remove(&(until, aor.clone()));
        }
        if let Some(until) = emptied_until {
            self.expires_at(until, &aor);
        }
        self.changed(now, &aor, Package::Summary);
    }

    /// Empties the mailbox of a removed user on all nodes, and leaves no trace of it on this one.
    pub(super) fn drop_mailbox(&mut self, aor: &str) {
        let Some(resource) = self.resources.get_mut(aor) else { return };
        if std::mem::take(&mut resource.mailbox).waiting != Mwi::default() {
            self.store(&aor.into(), Value::Mwi(Mwi::default()), None);
        }
    }

    pub(super) fn expire_mailbox(&mut self, now: Instant, aor: &str) {
        if let Some(resource) = self.resources.get_mut(aor) {
            resource.mailbox.emptied_until.take_if(|until| *until <= now);
        }
    }

    /// The phone on a flow has answered an unsolicited NOTIFY with 500 or 503, after this many `retries`.
    pub fn mwi_refused(
        &mut self,
        now: Instant,
        aor: &str,
        (flow, retries): (Flow, u8),
        retry_after: Option<Duration>,
    ) {
        let Some(delay) = retry_delay(retries, retry_after) else { return };
        let aor = self.name_of(aor);
        let Some(resource) = self.resources.get_mut(&*aor) else { return };
        resource.mailbox.retries.retain(|retry| retry.flow != flow);
        resource.mailbox.retries.push(Retry { flow, count: retries + 1, at: now + delay });
        self.expires_at(now + delay, &aor);
    }

    pub(super) fn retry_mwi(&mut self, now: Instant, aor: &str) {
        let Some(resource) = self.resources.get_mut(aor) else { return };
        for retry in resource.mailbox.retries.extract_if(.., |retry| retry.at <= now) {
            let only = Some(Box::new(retry.flow));
            self.due.push_back(Due::UnsolicitedMwi { aor: aor.into(), only, retries: retry.count });
        }
    }

    /// Queues the state of its mailbox for a phone that has started or moved.
    pub fn greet(&mut self, arrival: &Arrival) {
        if self.resources.get(&*arrival.aor).is_some_and(|resource| !resource.mailbox.is_empty()) {
            let only = Some(Box::new(arrival.flow));
            self.due.push_back(Due::UnsolicitedMwi { aor: arrival.aor.clone(), only, retries: 0 });
        }
    }

    /// The state for an unsolicited NOTIFY to a phone of the user. `None` if the phone has a
    /// subscription, or cannot be wrong about the mailbox.
    pub fn unsolicited_mwi(&self, aor: &str, phone: &Phone) -> Option<Mwi> {
        let resource = self.resources.get(aor).filter(|resource| !resource.mailbox.is_empty())?;
        let mut watchers = resource.watchers.iter().filter_map(|at| self.watchers.get(*at));
        let has_subscribed = watchers.any(|w| {
            w.package == Package::Summary && w.reachability != Reachability::Lost && w.is_of(phone)
        });
        (!has_subscribed).then_some(resource.mailbox.waiting)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rfc3842_summaries_are_read_and_written() {
        let summary = Mwi { new: 2, old: 8 }.write("alice@example.com");
        let wanted = "Messages-Waiting: yes\r\nMessage-Account: sip:alice@example.com\r\n\
                      Voice-Message: 2/8 (0/0)\r\n";
        assert_eq!(summary, wanted);
        for (text, waiting) in [
            (&*summary, Some(Mwi { new: 2, old: 8 })),
            ("Messages-Waiting: yes\n", Some(Mwi { new: 1, old: 0 })),
            ("messages-waiting : no\r\nvoice-message: 3/4", Some(Mwi { new: 0, old: 4 })),
            ("Voice-Message: 1/0", None),
        ] {
            assert_eq!(Mwi::read(text.as_bytes()), waiting, "{text}");
        }
    }
}
