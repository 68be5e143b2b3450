//! A Contact of its own for each subscription of a phone to its lines or its registration. Kamailio's `sca`
//! and `ims_registrar_scscf` keep one subscription for each Contact, so a user's second phone would
//! replace the first.

use crate::call::PeerPath;
use crate::dialog::Dialog;
use crate::env::Cx;
use crate::message::{dialect, wire};
use crate::routing::TrunkConfig;
use crate::sip::{Builder, HeaderName, Message, Method};

const PACKAGES: [&str; 3] = ["call-info", "line-seize", "reg"];

/// Replaces our Contact in the copy of a request from the trunk `from`, if it is such a SUBSCRIBE. Our tag
/// makes it unique, and the same on every node.
pub(super) fn write(
    cx: &Cx<'_>,
    out: &mut Builder,
    (request, from): (&Message, &TrunkConfig),
    (to, hop, dialog): (&TrunkConfig, &PeerPath, &Dialog),
) {
    if !from.users || to.users || request.method() != Some(&Method::Subscribe) {
        return;
    }
    let event = request.header(HeaderName::Event).and_then(|event| event.split(';').next());
    let is_listed = |event: &&str| PACKAGES.iter().any(|it| it.eq_ignore_ascii_case(event.trim()));
    let (Some(_), Some(listener)) = (event.filter(is_listed), cx.listener(hop)) else { return };
    let usual = dialect::contact(to, listener, wire::uri_of(&dialog.local), dialog.secure);
    let own = usual.replacen('>', &format!(";sub={}>", dialog.local_tag), 1);
    out.remove(HeaderName::Contact).header(HeaderName::Contact, own);
}
