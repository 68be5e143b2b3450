//! The internal peers of a call on their way from the node, which knows their names, to a view.

use sbc_proto::admin::v1 as pb;
use sbc_record::peers::{InternalPeer, PeerKind, PeerNames};
use sbc_record::{CallRecord, ShownCall};

pub fn message(peer: &InternalPeer) -> pb::InternalPeer {
    let InternalPeer { kind, name, server, problem } = peer.clone();
    pb::InternalPeer { kind: kind.as_str().to_owned(), name, server, problem }
}

/// The call of a reply; `None` if it has no readable CDR.
pub fn shown_call(record: &str, peers: &[pb::InternalPeer]) -> Option<ShownCall> {
    let mut names = PeerNames::default();
    for pb::InternalPeer { kind, name, server, problem } in peers.iter().cloned() {
        if let Some(kind) = PeerKind::named(&kind) {
            names.add(InternalPeer { kind, name, server, problem });
        }
    }
    Some(ShownCall::new(CallRecord::parse(record)?, &names))
}
