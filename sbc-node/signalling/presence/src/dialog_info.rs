//! The calls of a user as a document for BLF: `application/dialog-info+xml` (RFC 4235).

use std::cmp::Reverse;
use std::sync::Arc;

use super::calls::UserCall;
use super::composed::{Composed, fingerprint};
use super::resource::Subject;
use super::view::View;
use super::{Presence, xml};

pub(super) const TYPE: &str = "application/dialog-info+xml";

/// The BLF document for a watcher: the user's current calls, and as `terminated` the calls that were in the
/// watcher's last NOTIFY and have ended since.
pub(super) fn document(_: &Presence, subject: &Subject<'_>) -> Composed {
    let Subject { resource, view, version, .. } = subject;
    let do_not_disturb = resource.do_not_disturb.then(UserCall::do_not_disturb);
    let mut calls = resource.calls.all();
    calls.extend(&do_not_disturb);
    // A call that moves between nodes keeps its place.
    calls.sort_by_key(|call| &call.id);
    let now = calls.iter().map(|call| (Arc::from(&*call.id), fingerprint(call))).collect();
    let before = subject.notified().into_iter().flatten().map(|(id, _)| &**id);
    let ended = before.filter(|id| !calls.iter().any(|call| *call.id == **id)).collect();
    Composed::new(TYPE, DialogInfo { view, version: *version, calls, ended }.write(), now)
}

/// The content of a document. It always has the full state: many phones keep no table of dialogs
/// (RFC 4235 §4.3), and show the first dialog of each document.
pub(super) struct DialogInfo<'a> {
    pub(super) view: &'a View<'a>,
    pub(super) version: u32,
    pub(super) calls: Vec<&'a UserCall>,
    /// Calls that have ended since the last document.
    pub(super) ended: Vec<&'a str>,
}

impl DialogInfo<'_> {
    pub(super) fn write(mut self) -> String {
        let mut out = String::with_capacity(256 + 512 * self.calls.len());
        out.push_str("<?xml version=\"1.0\"?>\n");
        out.push_str("<dialog-info xmlns=\"urn:ietf:params:xml:ns:dialog-info\"");
        xml::attribute(&mut out, "version", &self.version.to_string());
        xml::attribute(&mut out, "state", "full");
        xml::attribute(&mut out, "entity", &self.view.entity);
        out.push_str(">\n");
        // The call that has come furthest tells the state of the user.
        self.calls.sort_by_key(|call| Reverse(call.phase));
        for call in &self.calls {
            push_call(&mut out, self.view, call);
        }
        if self.calls.is_empty() && self.ended.is_empty() {
            // Some phones clear their BLF only for a dialog that has ended.
            self.ended.push("none");
        }
        for id in &self.ended {
            out.push_str("<dialog");
            xml::attribute(&mut out, "id", id);
            out.push_str("><state>terminated</state></dialog>\n");
        }
        out.push_str("</dialog-info>\n");
        out
    }
}

fn push_call(out: &mut String, view: &View<'_>, call: &UserCall) {
    out.push_str("<dialog");
    xml::attribute(out, "id", &call.id);
    if !call.call_id.is_empty() {
        xml::attribute(out, "call-id", &view.call_id(&call.call_id));
    }
    for (name, tag) in [("local-tag", &call.local_tag), ("remote-tag", &call.remote_tag)] {
        if !tag.is_empty() {
            xml::attribute(out, name, tag);
        }
    }
    xml::attribute(out, "direction", if call.initiator { "initiator" } else { "recipient" });
    out.push('>');
    xml::element(out, "state", call.phase.as_str());
    push_party(out, "local", "", &view.entity);
    let party = view.address(&call.party);
    if !party.is_empty() {
        push_party(out, "remote", &call.party_name, &party);
    }
    out.push_str("</dialog>\n");
}

fn push_party(out: &mut String, side: &str, display: &str, uri: &str) {
    out.push_str(&format!("<{side}><identity"));
    if !display.is_empty() {
        xml::attribute(out, "display", display);
    }
    out.push('>');
    xml::push(out, uri);
    out.push_str("</identity><target");
    xml::attribute(out, "uri", uri);
    out.push_str(&format!("/></{side}>"));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::CallPhase;
    use crate::ids::HintKey;
    use crate::view::Outside;

    #[test]
    fn rfc4235_a_ringing_phone_and_a_call_that_is_over() {
        let call = UserCall {
            id: "c1b".into(),
            phase: CallPhase::Early,
            initiator: false,
            call_id: "a&b".into(),
            local_tag: "bobtag".into(),
            remote_tag: "ours".into(),
            party_name: "\"Al\" <ice>".into(),
            party: "sip:alice@example.com".into(),
        };
        let outside = Outside { domains: [].into(), hints: HintKey::default() };
        let document = DialogInfo {
            view: &View::of_member("b b@example.com", &outside),
            version: 3,
            calls: vec![&call],
            ended: vec!["c0a"],
        };
        let wanted = "<?xml version=\"1.0\"?>
<dialog-info xmlns=\"urn:ietf:params:xml:ns:dialog-info\" version=\"3\" state=\"full\" entity=\"sip:b%20b@example.com\">
<dialog id=\"c1b\" call-id=\"a&amp;b\" local-tag=\"bobtag\" remote-tag=\"ours\" direction=\"recipient\"><state>early</state>\
<local><identity>sip:b%20b@example.com</identity><target uri=\"sip:b%20b@example.com\"/></local>\
<remote><identity display=\"&quot;Al&quot; &lt;ice&gt;\">sip:alice@example.com</identity><target uri=\"sip:alice@example.com\"/></remote></dialog>
<dialog id=\"c0a\"><state>terminated</state></dialog>
</dialog-info>
";
        assert_eq!(document.write(), wanted);
    }
}
