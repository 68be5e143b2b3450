//! The presence document and the message summary of a user, composed from its state.

use super::calls::CallPhase;
use super::composed::Composed;
use super::pidf::{self, Document, UserStatus};
use super::resource::Subject;
use super::{Presence, mwi};

/// The documents of the user's devices, merged with what the SBC itself observes.
pub(super) fn presence(_: &Presence, subject: &Subject<'_>) -> Composed {
    let Subject { resource, view, .. } = subject;
    let user_status = UserStatus {
        registered: resource.registered,
        on_the_phone: resource.calls.all().iter().any(|c| c.phase == CallPhase::Confirmed),
        do_not_disturb: resource.do_not_disturb,
    };
    let active = resource.publications.iter().filter(|p| !p.is_suspended);
    let mut shown: Vec<Document> = active.map(|p| p.document.clone()).collect();
    for tuple in shown.iter_mut().flat_map(|document| &mut document.tuples) {
        tuple.contact = view.address(&tuple.contact).into();
    }
    Composed::whole(
        pidf::TYPE,
        pidf::write(&view.name, user_status, &shown.iter().collect::<Vec<_>>()),
    )
}

pub(super) fn message_summary(_: &Presence, subject: &Subject<'_>) -> Composed {
    Composed::whole(mwi::TYPE, subject.resource.mailbox.waiting.write(&subject.view.name))
}
