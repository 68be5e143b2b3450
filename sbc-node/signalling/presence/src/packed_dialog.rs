//! The dialog of a subscription in one allocation. A node holds up to a million of them, and most
//! are idle for an hour.

use crate::dialog::Dialog;
use crate::sip::List;
use crate::user_id::UserId;

/// The texts of a dialog, in the order in which they are stored.
#[derive(Clone, Copy)]
enum Text {
    CallId,
    LocalTag,
    RemoteTag,
    Local,
    Remote,
    Target,
    Routes,
    Event,
    Subscriber,
}

const TEXTS: usize = Text::Subscriber as usize + 1;

/// A dialog, with the Event header and the user of its SUBSCRIBE.
#[derive(Debug)]
pub(super) struct PackedDialog {
    text: Box<str>,
    ends: [u16; TEXTS],
    pub(super) local_seq: u32,
    pub(super) remote_seq: Option<u32>,
    pub(super) secure: bool,
}

impl PackedDialog {
    /// `None` if the texts together exceed 65,535 bytes.
    pub(super) fn new(dialog: &Dialog, event: &str, subscriber: Option<&str>) -> Option<Self> {
        let routes = dialog.routes.join(",");
        let texts: [&str; TEXTS] = [
            &dialog.call_id,
            &dialog.local_tag,
            &dialog.remote_tag,
            &dialog.local,
            &dialog.remote,
            &dialog.target,
            &routes,
            event,
            subscriber.unwrap_or_default(),
        ];
        let mut ends = [0; TEXTS];
        let mut length = 0;
        for (end, text) in ends.iter_mut().zip(texts) {
            length += text.len();
            *end = u16::try_from(length).ok()?;
        }
        Some(PackedDialog {
            text: texts.concat().into(),
            ends,
            local_seq: dialog.local_seq,
            remote_seq: dialog.remote_seq,
            secure: dialog.secure,
        })
    }

    fn get(&self, text: Text) -> &str {
        let end_of = |at: usize| self.ends.get(at).copied().map_or(0, usize::from);
        let from = (text as usize).checked_sub(1).map_or(0, end_of);
        self.text.get(from..end_of(text as usize)).unwrap_or_default()
    }

    pub(super) fn unpack(&self) -> Dialog {
        let routes = List::new(self.get(Text::Routes)).filter(|route| !route.is_empty());
        Dialog {
            call_id: self.get(Text::CallId).into(),
            local_tag: self.local_tag().into(),
            remote_tag: self.get(Text::RemoteTag).into(),
            local: self.local().into(),
            remote: self.remote().into(),
            local_seq: self.local_seq,
            remote_seq: self.remote_seq,
            target: self.target().into(),
            routes: routes.map(Into::into).collect(),
            secure: self.secure,
        }
    }

    /// See [`Dialog::is`].
    pub(super) fn is(&self, call_id: &str, remote_tag: &str) -> bool {
        self.get(Text::CallId) == call_id && self.get(Text::RemoteTag) == remote_tag
    }

    pub(super) fn local_tag(&self) -> &str {
        self.get(Text::LocalTag)
    }

    /// The To of the SUBSCRIBE.
    pub(super) fn local(&self) -> &str {
        self.get(Text::Local)
    }

    /// The From of the SUBSCRIBE.
    pub(super) fn remote(&self) -> &str {
        self.get(Text::Remote)
    }

    pub(super) fn target(&self) -> &str {
        self.get(Text::Target)
    }

    pub(super) fn has_routes(&self) -> bool {
        !self.get(Text::Routes).is_empty()
    }

    pub(super) fn event(&self) -> &str {
        self.get(Text::Event)
    }

    /// The address of record of the user that has subscribed.
    pub(super) fn subscriber(&self) -> Option<&str> {
        Some(self.get(Text::Subscriber)).filter(|aor| !aor.is_empty())
    }

    pub(super) fn user(&self) -> Option<UserId> {
        self.subscriber().map(UserId::new)
    }

    /// Changes the remote target, and returns whether it was another. One that does not fit is ignored.
    pub(super) fn retarget(&mut self, target: &str) -> bool {
        if self.target() == target {
            return false;
        }
        let dialog = Dialog { target: target.into(), ..self.unpack() };
        let Some(packed) = PackedDialog::new(&dialog, self.event(), self.subscriber()) else {
            return false;
        };
        *self = packed;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dialog_comes_back_as_it_was_and_one_that_is_too_long_is_refused() {
        let mut dialog = Dialog {
            call_id: "call".into(),
            local_tag: "ours".into(),
            remote_tag: "".into(),
            local: "\"Zoë\" <sip:zoe@example.com>".into(),
            remote: "<sip:bob@example.com>".into(),
            local_seq: 3,
            remote_seq: Some(7),
            target: "sip:bob@192.0.2.1".into(),
            routes: vec!["\"a, b\" <sip:p1;lr>".into(), "<sip:x,y@p2;lr>".into()],
            secure: true,
        };
        let mut packed = PackedDialog::new(&dialog, "dialog;id=1", None).expect("fits");
        assert_eq!(packed.unpack(), dialog);
        assert_eq!((packed.event(), packed.subscriber()), ("dialog;id=1", None));
        assert!(packed.retarget("sip:bob@192.0.2.2:5062"));
        assert!(!packed.retarget(&"x".repeat(70_000)));
        dialog.target = "sip:bob@192.0.2.2:5062".into();
        assert_eq!(packed.unpack(), dialog);
        assert!(PackedDialog::new(&dialog, &"x".repeat(70_000), None).is_none());
    }
}
