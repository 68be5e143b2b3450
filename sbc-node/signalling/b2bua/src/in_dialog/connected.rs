//! Connected identity (RFC 4916): the person at one end may change during a call, for example after
//! a transfer behind a PBX. A refresh that announces this is answered like any other. Our own refresh
//! then announces it to the other side: an UPDATE, or a re-INVITE if it does not support UPDATE.

use crate::call::{Leg, slot};
use crate::env::Cx;
use crate::inbound::originator::caller_id_of;
use crate::inbound::tenancy;
use crate::media::Side;
use crate::message::identity::{self, asserted, asserted_name};
use crate::message::numbers::translated;
use crate::message::wire;
use crate::net::Host;
use crate::parts::Parties;
use crate::registrar::{ANONYMOUS, is_public_number};
use crate::routing::Field;
use crate::sip::value::FromValue;
use crate::sip::{self, Builder, HeaderName, Limits, List, Message, Method, NameAddr, escape_user};
use crate::user_id::UserId;

impl Parties<'_> {
    /// Reads the identity in an in-dialog request and changes our From towards the other side to
    /// match. Returns whether the identity is new.
    pub(crate) fn identify(&mut self, cx: &Cx<'_>, side: Side, request: &Message) -> bool {
        let (writer, reader) = match (side, self.b.as_deref_mut()) {
            (Side::A, b) => (&*self.a, b),
            (Side::B, Some(b)) => (&*b, Some(&mut *self.a)),
            (Side::B, None) => return false,
        };
        // A caller must not undo a screening rule by naming itself again.
        if writer.screened_as.is_some() {
            return false;
        }
        let trunk = &writer.trunk;
        let Ok(from) = request.from() else { return false };
        let from_text = NameAddr::new(from.display_raw, from.uri_str, "").to_string();
        let announced = &self.identities[slot(side)];
        let known = announced.from.as_deref().unwrap_or(&writer.dialog.remote);
        let other_name = !is_same(known, &from) && may_claim(cx, side, writer, &from);
        let asserts = if trunk.config.trusted { asserted(request) } else { None };
        let other_party = asserts.is_some() && asserts != announced.asserted;
        let known = NameAddr::from_value(known).ok();
        let same_user = known.is_some_and(|known| user_of(&known) == user_of(&from));
        let announced = &mut self.identities[slot(side)];
        // A request for privacy does not carry over to a new party.
        let same_person = same_user && !other_party;
        announced.private = identity::privacy(request).unwrap_or(announced.private && same_person);
        let private = announced.private;
        if !other_name && !other_party {
            return false;
        }
        announced.asserted = asserts.or(announced.asserted.take());
        announced.from = Some(from_text.into());
        announced.introduced = None;
        let name = if other_party { asserted_name(request) } else { Some(from) };
        if let (Some(name), Some(reader)) = (name, reader) {
            let to = &reader.trunk.config;
            let own_host = wire::named_host(cx, &reader.hop, to);
            let field = if other_party { Field::Pai } else { Field::From };
            let user = translated(&name, field, &trunk.config, to);
            // Another tenant keeps the public number that it knows.
            let is_apart = tenancy::are_apart(cx, writer.user.as_ref(), reader.user.as_ref());
            if private || !is_apart || user.as_deref().is_some_and(is_public_number) {
                self.identities[slot(side)].shown = rename(reader, own_host, private, &name, user);
            }
        }
        true
    }

    /// Tells the party that a transfer has brought into this call that it talks to `side` now (RFC 4916
    /// §4.3). The re-INVITE that connects it carries the name.
    pub(crate) fn introduce(&mut self, cx: &Cx<'_>, side: Side) {
        let Some(b) = self.b.as_deref_mut() else { return };
        let (callee, reader) = match side {
            Side::A => (&*self.a, b),
            Side::B => (&*b, &mut *self.a),
        };
        let target = &mut self.identities[slot(side)];
        let text = name_for(cx, callee, target.asserted.as_deref(), reader);
        let Ok(name) = NameAddr::from_value(&text) else { return };
        let is_nameless = identity::is_nobody(&name);
        let to = &reader.trunk.config;
        let user = translated(&name, Field::From, &callee.trunk.config, to);
        target.introduced = translated(&name, Field::Pai, &callee.trunk.config, to);
        if is_nameless {
            target.introduced = None;
        }
        // Its headers cross like those of a request of the target.
        let mut request = Builder::request(&Method::Update, "sip:transfer.invalid");
        if target.private {
            request.header(HeaderName::Privacy, "id");
        }
        target.unannounced = sip::parse(request.finish(), &Limits::NONE).ok();
        let is_hidden = is_nameless || target.private;
        let known = NameAddr::from_value(&reader.dialog.local).ok();
        if is_hidden {
            target.shown = withhold(reader);
        } else if known.is_none_or(|known| user_of(&known) != user.as_deref()) {
            let own_host = wire::named_host(cx, &reader.hop, to);
            target.shown = rename(reader, own_host, false, &name, user);
        }
    }

    /// The other side has yet to learn the identity in this request.
    pub(super) fn identity_changed(&mut self, side: Side, request: &Message) {
        self.identities[slot(side)].unannounced = Some(request.clone());
    }

    /// This side now knows the identity of the other.
    pub(crate) fn identity_announced(&mut self, to: Side) {
        let announced = &mut self.identities[slot(to.other())];
        announced.unannounced = None;
        announced.introduced = None;
    }
}

/// Whether a From names the same person as before. A display name that is missing on one of the two
/// is not a change.
fn is_same(known: &str, from: &NameAddr<'_>) -> bool {
    let Ok(known) = NameAddr::from_value(known) else { return false };
    let displays = [known.display_raw, from.display_raw];
    let named = displays.contains(&"") || known.display_raw == from.display_raw;
    named && user_of(&known) == user_of(from)
}

fn user_of<'a>(name: &NameAddr<'a>) -> Option<&'a str> {
    name.uri().ok()?.user()
}

/// Whether a side may change its From within its dialog. A registered phone may use only the
/// names of its user, as in its INVITE.
fn may_claim(cx: &Cx<'_>, side: Side, leg: &Leg, from: &NameAddr<'_>) -> bool {
    if !leg.trunk.config.users {
        return true;
    }
    let registrar = cx.users.registrar.as_ref();
    let Some((registrar, config)) = registrar.zip(cx.env.config.registrar.as_ref()) else {
        return true;
    };
    let policy = registrar.policy();
    let user = leg.user.as_ref().map(UserId::aor);
    let owner = user.and_then(|user| config.users.owner(user));
    let foreign = leg.trunk.config.foreign_callers
        || (side == Side::A && owner.is_some_and(|owner| owner.foreign_callers));
    let anybody = foreign || (policy.auth.is_none() && policy.upstream.is_empty());
    if anybody || identity::is_nobody(from) {
        return true;
    }
    let aliases = &policy.domain_aliases;
    let Some(claimed) = from.uri().ok().and_then(|uri| aliases.aor_of(&uri)) else { return false };
    let users = &config.users;
    let is_own = |aor: &str| users.resolve(aor).eq_ignore_ascii_case(users.resolve(&claimed));
    let first = NameAddr::from_value(&leg.dialog.remote).ok();
    let first = first.and_then(|name| name.uri().ok().and_then(|uri| aliases.aor_of(&uri)));
    first.as_deref().is_some_and(is_own) || user.is_some_and(is_own)
}

/// The name of a called leg, as the peer of leg `reader` may know it. `asserted` are the identity
/// headers of the callee's responses.
fn name_for(cx: &Cx<'_>, callee: &Leg, asserted: Option<&str>, reader: &Leg) -> String {
    // RFC 3325 §5: only a trusted peer asserts identities.
    let is_believed = callee.trunk.config.trusted && callee.screened_as.is_none();
    let asserted = if is_believed { asserted } else { None };
    let asserted = asserted.and_then(|lines| List::new(lines.lines().next()?).next());
    let Some(user) = &callee.user else {
        return asserted.map_or_else(|| callee.presented_name().into_owned(), str::to_owned);
    };
    // An extension means somebody else in another tenant, and nobody at a carrier.
    let is_apart = tenancy::are_apart(cx, reader.user.as_ref(), Some(user));
    let is_outside = is_apart || !reader.trunk.config.users;
    let number = if is_outside {
        callee.replacement().cloned().or_else(|| caller_id_of(cx, user))
    } else {
        None
    };
    if is_apart && number.is_none() && !is_public_number(user.name()) {
        return identity::ANONYMOUS.to_owned();
    }
    let uri =
        format!("sip:{}@{}", escape_user(number.as_deref().unwrap_or(user.name())), user.domain());
    let display = asserted.and_then(|name| NameAddr::from_value(name).ok());
    NameAddr::new(display.map_or("", |name| name.display_raw), &uri, "").to_string()
}

/// Whether the URI in our From may change (RFC 4916 §4.4). An account must stay there.
fn takes_other_from(leg: &Leg) -> bool {
    leg.peer.from_change && leg.trunk.config.dialect.from_user.is_none()
}

/// Makes our From towards a leg anonymous. Returns the name as [`rename`] does.
fn withhold(leg: &mut Leg) -> Option<Box<str>> {
    let known = NameAddr::from_value(&leg.dialog.local).ok()?;
    let kept = NameAddr::new("\"Anonymous\"", known.uri_str, "").to_string();
    let local = if takes_other_from(leg) { identity::ANONYMOUS.into() } else { kept.into() };
    leg.dialog.set_local(local);
    Some(identity::ANONYMOUS.into())
}

/// Changes our From towards a leg to another name, or to an anonymous one if the person is
/// `private`. Peers that do not accept another URI (RFC 4916 §4.4) get the name as the display name of
/// the old one. `own_host` is our host towards the leg, for a caller that was anonymous before; `user`
/// is the translated user part. Returns the new name in full.
fn rename(
    leg: &mut Leg,
    own_host: Option<Host>,
    private: bool,
    name: &NameAddr<'_>,
    user: Option<String>,
) -> Option<Box<str>> {
    if private {
        return withhold(leg);
    }
    let known = NameAddr::from_value(&leg.dialog.local).ok()?;
    let user = user?;
    let (scheme, rest) = known.uri_str.split_once(':').unwrap_or(("sip", known.uri_str));
    // Neither an anonymous name nor a `tel:` URI has a host that the new name could keep.
    let is_number = scheme.eq_ignore_ascii_case("tel");
    let scheme = if is_number { "sip" } else { scheme };
    let host = rest.split_once('@').map_or(rest, |(_, host)| host);
    let host = match own_host {
        Some(own) if is_number || host.eq_ignore_ascii_case(ANONYMOUS) => own.to_string(),
        None if is_number => return None,
        Some(_) | None => host.to_owned(),
    };
    let full = NameAddr::new(name.display_raw, &format!("{scheme}:{user}@{host}"), "").to_string();
    let local = if takes_other_from(leg) {
        full.clone()
    } else if name.display_raw.is_empty() {
        NameAddr::new(&format!("\"{user}\""), known.uri_str, "").to_string()
    } else {
        NameAddr::new(name.display_raw, known.uri_str, "").to_string()
    };
    leg.dialog.set_local(local.into());
    Some(full.into())
}
