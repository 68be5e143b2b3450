//! The calls of the gateway: finds the one of a SIP message, and drops those whose dialogs have left the node.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use sbc_sip::sip::{Message, Method};
use tokio::sync::{mpsc, watch};

use crate::sbc::Path;
use crate::session::Note;

/// Each WebSocket has a file descriptor.
const CALLS_MAX: usize = 10_000;
/// The mail that waits for one call. Its sender repeats a request or a note that is dropped.
const INBOX_MAX: usize = 32;

pub(crate) enum Mail {
    Sip(Path, Box<Message>),
    Note(Box<Note>),
}

/// It closes when the call is dropped.
pub(crate) struct Inbox {
    pub(crate) mail: mpsc::Receiver<Mail>,
    /// The id of the core's call that has the dialog. It changes with the first report, and with each transfer.
    pub(crate) call: watch::Receiver<String>,
}

type Sender = mpsc::Sender<Mail>;

#[derive(Default)]
pub(crate) struct Calls {
    /// A call has the core's tag as its key, or the Call-ID if the gateway has begun it.
    all: HashMap<Arc<str>, Call>,
    /// The key of each call by the core's tag.
    keys: HashMap<Arc<str>, Arc<str>>,
}

struct Call {
    sender: Sender,
    id: watch::Sender<String>,
    /// The core's tag. An outgoing call has none before its answer.
    tag: Option<Arc<str>>,
    dialog: Dialog,
}

/// The place of the core's side of a dialog.
enum Dialog {
    Unreported,
    On(usize),
    AbsentSince(Instant),
}

impl Calls {
    /// Enters a call to a bot; `None` if the table is full.
    pub(crate) fn admit_incoming(&mut self, tag: &Arc<str>) -> Option<Inbox> {
        let inbox = self.admit(tag, Some(Arc::clone(tag)))?;
        self.keys.insert(Arc::clone(tag), Arc::clone(tag));
        self.assert_indexed(tag);
        Some(inbox)
    }

    pub(crate) fn admit_outgoing(&mut self, call_id: &Arc<str>) -> Option<Inbox> {
        self.admit(call_id, None)
    }

    fn admit(&mut self, key: &Arc<str>, tag: Option<Arc<str>>) -> Option<Inbox> {
        if self.all.len() >= CALLS_MAX {
            return None;
        }
        let (sender, mail) = mpsc::channel(INBOX_MAX);
        let (id, call) = watch::channel(String::new());
        self.all.insert(Arc::clone(key), Call { sender, id, tag, dialog: Dialog::Unreported });
        Some(Inbox { mail, call })
    }

    /// The queue of a message's call, and the core's tag if the shard must be asked to watch that dialog.
    pub(crate) fn find(&mut self, message: &Message) -> Option<(Sender, Option<Arc<str>>)> {
        let tag = if message.is_request() { Some(message.from_tag()) } else { message.to_tag() };
        let key = tag.and_then(|tag| self.keys.get(tag)).map(|key| &**key);
        let key = key.or_else(|| message.call_id().ok())?;
        self.assert_indexed(key);
        let call = self.all.get_mut(key)?;
        let is_answer = matches!(message.status(), Some(200..300))
            && message.cseq().is_ok_and(|cseq| cseq.method == "INVITE");
        if let (None, true, Some(tag)) = (&call.tag, is_answer, tag) {
            call.tag = Some(tag.into());
            let key = key.into();
            self.keys.insert(tag.into(), key);
            return Some((call.sender.clone(), call.tag.clone()));
        }
        // The call has left this node and come back.
        let is_back = matches!(call.dialog, Dialog::AbsentSince(_))
            && message.method() == Some(&Method::Invite);
        if is_back {
            call.dialog = Dialog::Unreported;
        }
        Some((call.sender.clone(), call.tag.clone().filter(|_| is_back)))
    }

    /// Passes a note on, or tells its sender that no call has its address.
    pub(crate) fn pass_on(&self, note: Box<Note>) {
        let key = self.keys.get(note.to.as_str()).map_or(note.to.as_str(), |key| &**key);
        match (self.all.get(key), note.returned()) {
            (Some(call), _) => _ = call.sender.try_send(Mail::Note(note)),
            (None, Some(returned)) => self.pass_on(Box::new(returned)),
            (None, None) => {}
        }
    }

    /// Takes the report of a shard. Returns whether the dialog is absent from `now` on.
    pub(crate) fn follow_dialog(
        &mut self,
        now: Instant,
        shard: usize,
        tag: &str,
        id: Option<String>,
    ) -> bool {
        let Some(call) = self.keys.get(tag).and_then(|key| self.all.get_mut(key)) else {
            return false;
        };
        // The shard to which a transfer has moved the dialog may report before the former one.
        if id.is_none() && matches!(call.dialog, Dialog::On(other) if other != shard) {
            return false;
        }
        call.dialog = if id.is_some() { Dialog::On(shard) } else { Dialog::AbsentSince(now) };
        let Some(id) = id else { return true };
        call.id.send_replace(id);
        false
    }

    /// Drops the call of a dialog, unless that has been reported again after `since`.
    pub(crate) fn drop_absent(&mut self, tag: &str, since: Instant) {
        if let Some(key) = self.keys.get(tag).cloned() {
            self.remove_if(
                &key,
                |call| matches!(call.dialog, Dialog::AbsentSince(at) if at == since),
            );
        }
    }

    /// A call that has left and come back has another task by now, and stays.
    pub(crate) fn task_ended(&mut self, key: &str) {
        self.remove_if(key, |call| call.sender.is_closed());
    }

    fn remove_if(&mut self, key: &str, is_over: impl Fn(&Call) -> bool) {
        if self.all.get(key).is_some_and(is_over)
            && let Some(Call { tag: Some(tag), .. }) = self.all.remove(key)
        {
            self.keys.remove(&tag);
        }
        self.assert_indexed(key);
    }

    /// Checks in debug builds that the index of tags agrees with the call that has this key.
    fn assert_indexed(&self, key: &str) {
        debug_assert!(self.keys.len() <= self.all.len(), "a tag has outlasted its call");
        debug_assert!(
            match self.all.get(key).and_then(|call| call.tag.as_ref()) {
                Some(tag) => self.keys.get(tag).is_some_and(|indexed| **indexed == *key),
                None => true,
            },
            "the tag of a call does not lead to that call"
        );
    }
}

#[cfg(test)]
mod tests {
    use sbc_sip::sip::{Limits, parse};

    use super::*;

    fn message(first_line: &str, [from, to]: [&str; 2]) -> Message {
        let text = format!(
            "{first_line}\r\nVia: SIP/2.0/UDP 192.0.2.1;branch=z9hG4bK1\r\nMax-Forwards: 70\r\n\
             From: <sip:a@192.0.2.1>;tag={from}\r\nTo: <sip:b@192.0.2.2>;tag={to}\r\nCall-ID: id\r\n\
             CSeq: 1 INVITE\r\nContact: <sip:192.0.2.1>\r\nContent-Length: 0\r\n\r\n"
        );
        parse(text.into(), &Limits::default()).unwrap()
    }

    #[test]
    fn a_call_stays_while_any_shard_has_its_dialog_in_either_order_of_the_reports() {
        for reports in [[(0, None), (1, Some("next"))], [(1, Some("next")), (0, None)]] {
            let (mut calls, now) = (Calls::default(), Instant::now());
            let inbox = calls.admit_incoming(&"core".into()).unwrap();
            calls.follow_dialog(now, 0, "core", Some("first".to_owned()));
            assert_eq!(*inbox.call.borrow(), "first");
            for (shard, call) in reports {
                calls.follow_dialog(now, shard, "core", call.map(str::to_owned));
            }
            calls.drop_absent("core", now);
            assert!(!inbox.mail.is_closed());
            assert_eq!(*inbox.call.borrow(), "next");

            assert!(calls.follow_dialog(now, 1, "core", None));
            calls.drop_absent("core", now);
            assert!(inbox.mail.is_closed() && calls.keys.is_empty());
        }
    }

    #[test]
    fn an_outgoing_call_is_watched_from_its_answer_and_again_when_it_comes_back() {
        let (mut calls, now) = (Calls::default(), Instant::now());
        let inbox = calls.admit_outgoing(&"id".into()).unwrap();
        let mut unwatched = |message: Message| calls.find(&message).unwrap().1;
        assert_eq!(unwatched(message("SIP/2.0 180 Ringing", ["bot", "core"])), None);
        assert_eq!(unwatched(message("SIP/2.0 200 OK", ["bot", "core"])), Some("core".into()));
        assert_eq!(unwatched(message("SIP/2.0 200 OK", ["bot", "core"])), None);

        calls.follow_dialog(now, 0, "core", None);
        let again = message("INVITE sip:192.0.2.2 SIP/2.0", ["core", "bot"]);
        assert_eq!(calls.find(&again).unwrap().1, Some("core".into()));
        calls.drop_absent("core", now);
        assert!(!inbox.mail.is_closed());
    }
}
