//! NOTIFYs of an IMS core about a phone's registration. The phone looks for its own Contact in them, and
//! the SBC learns that the network has deregistered it.

use super::cache;
use super::dialog_info::{self, Reader};
use crate::call::Leg;
use crate::contract::Input;
use crate::env::Cx;
use crate::message::body::Body;
use crate::net::{Flow, Host};
use crate::presence::Package;
use crate::reginfo;
use crate::routing::TrunkConfig;
use crate::setup::users;
use crate::sip::{HeaderName, Message};

/// Follows a NOTIFY of the trunk `from`, and returns its body for the subscriber. `None` unless it has the
/// registrations of an IMS core for a phone.
pub(super) fn notified(
    cx: &mut Cx<'_>,
    notify: &Message,
    from: &TrunkConfig,
    (to, host): (&Leg, &Host),
) -> Body {
    from.ims()?;
    let kind = notify.header(HeaderName::ContentType)?;
    let is_reginfo = kind.split(';').next()?.trim().eq_ignore_ascii_case(Package::Reg.media_type());
    if !is_reginfo || !to.trunk.config.users {
        return None;
    }
    // A leg that was restored from a record has only an address.
    let target = to.hop.target;
    let flow = to.hop.flow.unwrap_or(Flow {
        interface: to.hop.interface,
        transport: target.transport,
        local: target.local.unwrap_or(target.addr),
        remote: target.addr,
        conn: None,
    });
    let phones = cx.env.config.registrar.as_ref()?.flows.ims_phones(&flow, cx.now);
    for phone in &phones {
        let identities = reginfo::ended_identities(notify.body(), phone).into_boxed_slice();
        if identities.is_empty() {
            continue;
        }
        let owner = users::owner(cx, &phone.aor);
        if owner == cx.env.node.shard() {
            cache::deregistered(cx, &phone.aor, phone.device, &identities);
        } else {
            let aor = (*phone.aor).into();
            cx.send_to_shard(owner, Input::Deregistered { aor, device: phone.device, identities });
        }
    }
    let hints = cx.env.txn.ids_ref().hints();
    let reader = Reader { host, subscribed: None, phones: &phones, hints };
    Some((kind.to_owned(), dialog_info::for_reader(notify.body(), &reader).into()))
}
