//! Connected identity (RFC 4916): the person at one end may change during a call, for example after
//! a transfer behind a PBX. A refresh that announces this is answered like any other. Our own refresh
//! then announces it to the other side: an UPDATE, or a re-INVITE if it does not support UPDATE.

use std::sync::Arc;

use crate::b2bua::call::{Call, Leg, Phase, allows, slot};
use crate::b2bua::env::Cx;
use crate::b2bua::hide::{self, Crossing};
use crate::b2bua::{identity, wire};
use crate::media::Side;
use crate::net::Host;
use crate::registrar::{ANONYMOUS, aor_of};
use crate::routing::{Field, Numbers, Trunk, TrunkConfig};
use crate::sip::value::FromValue;
use crate::sip::{Builder, HeaderName, Lines, Message, Method, NameAddr, bare_user};
use crate::user_id::UserId;

/// The option tag of peers that accept another From within a dialog.
const FROM_CHANGE: &str = "from-change";
/// The value of Supported in requests and responses inside a dialog.
pub(crate) const SUPPORTED: &str = "timer, from-change";

/// The identity headers of a message, one value per line.
fn asserted(message: &Message) -> Option<Box<str>> {
    let names = [HeaderName::PAssertedIdentity, HeaderName::RemotePartyId];
    let mut text = String::new();
    for value in names.into_iter().flat_map(|name| message.lines(name)) {
        text.push_str(value);
        text.push('\n');
    }
    (!text.is_empty()).then(|| text.into())
}

/// The first identity that a message asserts.
fn asserted_name(message: &Message) -> Option<NameAddr<'_>> {
    let names = [HeaderName::PAssertedIdentity, HeaderName::RemotePartyId];
    names.into_iter().find_map(|name| message.first::<NameAddr<'_>>(name).ok().flatten())
}

impl Call {
    /// Remembers the identity in a message of the set-up. Relaying that message announces it to the
    /// other side.
    pub(crate) fn set_identity(&mut self, side: Side, message: &Message) {
        let announced = &mut self.identities[slot(side)];
        announced.from_change |= message.lists(HeaderName::Supported, FROM_CHANGE);
        announced.private = identity::privacy(message).unwrap_or(announced.private);
        self.set_asserted(side, message);
    }

    /// Remembers the identity headers of a message.
    pub(crate) fn set_asserted(&mut self, side: Side, message: &Message) {
        if let Some(asserted) = asserted(message) {
            let announced = &mut self.identities[slot(side)];
            announced.asserted = Some(asserted);
            announced.unannounced = None;
        }
    }

    /// Reads the identity in an in-dialog request and changes our From towards the other side to
    /// match. Returns whether the identity is new.
    pub(crate) fn identify(
        &mut self,
        cx: &Cx<'_>,
        side: Side,
        fork: u8,
        request: &Message,
    ) -> bool {
        let Some(writer) = self.leg_at(side, fork) else { return false };
        let trunk = writer.trunk.clone();
        let Ok(from) = request.from() else { return false };
        let from_text = NameAddr::new(from.display_raw, from.uri_str, "").to_string();
        let announced = &self.identities[slot(side)];
        let known = announced.from.as_deref().unwrap_or(&writer.dialog.remote);
        let other_name = !is_same(known, &from) && self.may_claim(cx, side, writer, &from);
        let asserts = asserted(request).filter(|_| trunk.config.trusted);
        let other_party = asserts.is_some() && asserts != announced.asserted;
        let known = NameAddr::from_value(known).ok();
        let same_user = known.is_some_and(|known| user_of(&known) == user_of(&from));
        let announced = &mut self.identities[slot(side)];
        if request.has(HeaderName::Supported) {
            announced.from_change = request.lists(HeaderName::Supported, FROM_CHANGE);
        }
        // A request for privacy does not carry over to a new party.
        let same_person = same_user && !other_party;
        announced.private = identity::privacy(request).unwrap_or(announced.private && same_person);
        let private = announced.private;
        if !other_name && !other_party {
            return false;
        }
        announced.asserted = asserts.or(announced.asserted.take());
        announced.from = Some(from_text.into());
        let name = if other_party { asserted_name(request) } else { Some(from) };
        let takes = self.identities[slot(side.other())].from_change;
        if let (Some(name), Some(reader)) = (name, self.leg_at_mut(side.other(), fork)) {
            let to = &reader.trunk.config;
            let own_host = wire::named_host(cx, &reader.hop, to);
            let field = if other_party { Field::Pai } else { Field::From };
            let user = translated(&name, field, &trunk.config, to);
            rename(reader, own_host, private, &name, user, takes);
        }
        true
    }

    /// Whether a side has withheld its identity.
    pub(crate) fn is_private(&self, side: Side) -> bool {
        let anonymous = |leg: &Leg| *leg.dialog.local == *identity::ANONYMOUS;
        self.identities[slot(side)].private || self.leg(side.other()).is_some_and(anonymous)
    }

    /// Whether a side may change its From within its dialog. A registered phone may use only the
    /// names of its user, as in its INVITE.
    fn may_claim(&self, cx: &Cx<'_>, side: Side, leg: &Leg, from: &NameAddr<'_>) -> bool {
        let registrar = cx.env.registrar.as_ref().filter(|_| leg.trunk.config.users);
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
        let Some(claimed) = from.uri().ok().and_then(|uri| aor_of(&uri)) else { return false };
        let users = &config.users;
        let is_own = |aor: &str| users.resolve(aor).eq_ignore_ascii_case(users.resolve(&claimed));
        let first = NameAddr::from_value(&leg.dialog.remote).ok();
        let first = first.and_then(|name| name.uri().ok().and_then(|uri| aor_of(&uri)));
        first.as_deref().is_some_and(is_own) || user.is_some_and(is_own)
    }

    /// Announces a new identity to the other side.
    pub(crate) fn announce_identity(
        &mut self,
        cx: &mut Cx<'_>,
        side: Side,
        fork: u8,
        request: &Message,
    ) {
        self.identities[slot(side)].unannounced = Some(request.clone());
        let to = side.other();
        let updates = self.leg_at(to, fork).is_some_and(|leg| allows(leg, &Method::Update));
        match self.phase {
            Phase::Up(_) => self.retry_reinvite(cx, to),
            Phase::Setup(_) if updates => self.refresh(cx, to, fork),
            // Announced once the dialog is confirmed.
            Phase::Setup(_) | Phase::Ending(_) => {}
        }
    }

    /// Announces to each side an identity change that was deferred until the call was answered.
    pub(crate) fn announce_identities(&mut self, cx: &mut Cx<'_>) {
        for side in [Side::A, Side::B] {
            if self.identities[slot(side)].unannounced.is_some() {
                self.retry_reinvite(cx, side.other());
            }
        }
    }

    /// This side now knows the identity of the other.
    pub(crate) fn identity_announced(&mut self, to: Side) {
        self.identities[slot(to.other())].unannounced = None;
    }

    /// The request whose identity headers belong into the next refresh to this side, if
    /// there is one.
    pub(crate) fn unannounced_identity(&self, to: Side) -> Option<Message> {
        self.identities[slot(to.other())].unannounced.clone()
    }

    /// Collects the headers of the other side's message that cross into a request to this one.
    pub(crate) fn cross_to(&self, cx: &Cx<'_>, to: Side, fork: u8, message: &Message) -> Cross {
        let leg = |side| self.leg_at(side, fork);
        let private = self.is_private(to.other());
        let (Some(writer), Some(reader)) = (leg(to.other()), leg(to)) else { return Cross(None) };
        let Some(listener) = cx.listener(&reader.hop) else { return Cross(None) };
        let from = &writer.trunk.config;
        let to = &reader.trunk.config;
        Cross(Some(Headers {
            asserted: asserted_user(message, from, to),
            private,
            message: message.clone(),
            from: writer.trunk.clone(),
            to: reader.trunk.clone(),
            host: listener.advertise_host.clone(),
        }))
    }
}

/// The headers of a message that cross to the other side. They are kept apart from the call, which
/// is borrowed while the request is written.
pub(crate) struct Cross(Option<Headers>);

struct Headers {
    message: Message,
    /// See [`asserted_user`].
    asserted: Option<String>,
    /// See [`Crossing::private`].
    private: bool,
    from: Arc<Trunk>,
    to: Arc<Trunk>,
    /// Our own host name on the receiving side.
    host: Host,
}

impl Headers {
    fn way(&self) -> Crossing<'_> {
        let Headers { from, to, host, .. } = self;
        let pai_user = self.asserted.as_deref();
        let private = self.private;
        Crossing { pai_user, private, ..Crossing::new(&from.config, &to.config, host) }
    }
}

impl Cross {
    /// The headers in the form that a CANCEL takes.
    pub(crate) fn lines(&self) -> Lines {
        let cancel = |headers: &Headers| hide::cancel_headers(&headers.message, &headers.way());
        self.0.as_ref().map(cancel).unwrap_or_default()
    }

    pub(crate) fn write(&self, out: &mut Builder) {
        if let Some(headers) = &self.0 {
            hide::cross(out, &headers.message, &headers.way());
        }
    }
}

/// The user part of a name in the format of the other trunk, translated as in a new call.
fn translated(
    name: &NameAddr<'_>,
    field: Field,
    from: &TrunkConfig,
    to: &TrunkConfig,
) -> Option<String> {
    let uri = name.uri().ok()?;
    let user = bare_user(uri.user()?, uri.is_phone()).into_owned();
    let mut numbers = Numbers { from: user.clone(), pai: Some(user), ..Numbers::default() };
    numbers.translate(&from.translate_in);
    numbers.translate(&to.translate_out);
    if field == Field::Pai { numbers.pai } else { Some(numbers.from) }
}

/// The user part of the first P-Asserted-Identity of a request within a call, in the format of the
/// other trunk. `None` if that header is not accepted from the sender's trunk.
pub(crate) fn asserted_user(
    message: &Message,
    from: &TrunkConfig,
    to: &TrunkConfig,
) -> Option<String> {
    let believed = from.trusted || from.headers.accepts(HeaderName::PAssertedIdentity);
    let name = message.first::<NameAddr<'_>>(HeaderName::PAssertedIdentity).ok().flatten();
    translated(&name.filter(|_| believed)?, Field::Pai, from, to)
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

/// Changes our From towards a leg to another name, or to an anonymous one if the person is
/// `private` and the leg's trunk is not trusted. Peers that do not accept
/// another URI (RFC 4916 §4.4) get the name as the display name of the old one. `own_host` is our
/// host towards the leg, for a caller that was anonymous before; `user` is the translated user part.
fn rename(
    leg: &mut Leg,
    own_host: Option<Host>,
    private: bool,
    name: &NameAddr<'_>,
    user: Option<String>,
    takes: bool,
) {
    if private && !leg.trunk.config.trusted {
        let Ok(known) = NameAddr::from_value(&leg.dialog.local) else { return };
        let uri = known.uri_str.to_owned();
        leg.dialog.local = match takes {
            true => identity::ANONYMOUS.into(),
            false => NameAddr::new("\"Anonymous\"", &uri, "").to_string().into(),
        };
        return;
    }
    let Ok(known) = NameAddr::from_value(&leg.dialog.local) else { return };
    let Some(user) = user else { return };
    let local = if takes {
        let (scheme, rest) = known.uri_str.split_once(':').unwrap_or(("sip", known.uri_str));
        let host = rest.split_once('@').map_or(rest, |(_, host)| host);
        let host = match own_host.filter(|_| host.eq_ignore_ascii_case(ANONYMOUS)) {
            Some(own) => own.to_string(),
            None => host.to_owned(),
        };
        NameAddr::new(name.display_raw, &format!("{scheme}:{user}@{host}"), "").to_string()
    } else if name.display_raw.is_empty() {
        NameAddr::new(&format!("\"{user}\""), known.uri_str, "").to_string()
    } else {
        NameAddr::new(name.display_raw, known.uri_str, "").to_string()
    };
    leg.dialog.local = local.into();
}
