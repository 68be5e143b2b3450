//! Feature codes: calls by which a user changes its own settings. The SBC answers them itself and hangs
//! up, so that the phone shows that the code was taken.

use bytes::Bytes;

use super::forward::settings_of;
use super::{clearance, invite};
use crate::b2bua::call::{Answered, Call, Leg, Phase};
use crate::b2bua::calls::Calls;
use crate::b2bua::env::{Candidate, Cx, Refuse};
use crate::b2bua::reason::EndHeaders;
use crate::b2bua::{body, wire};
use crate::contract::{EndCause, EndedBy, Event};
use crate::dialog::Dialog;
use crate::media::{Side, StreamKind};
use crate::registrar::Wish;
use crate::routing::Permit;
use crate::sdp::{Protocol, Sdp};
use crate::sip::HeaderName;

/// The feature code that a user has dialled.
pub(super) fn dialled(cx: &Cx<'_>, candidate: &Candidate) -> Option<Wish> {
    if !candidate.sender.trunk.config.users || candidate.emergency {
        return None;
    }
    let codes = &cx.env.config.registrar.as_ref()?.policy.codes;
    codes.read(&candidate.named.request_uri().ok()?.user_decoded())
}

impl Calls {
    /// Changes the settings of the caller, and answers the call.
    pub(super) fn change_settings(&mut self, cx: &mut Cx<'_>, candidate: &Candidate, wish: &Wish) {
        let trunk = &candidate.sender.trunk;
        let checked = invite::check(cx, &candidate.request.incoming(), trunk, self.len());
        if let Err(refuse) = checked.and_then(|()| change(cx, candidate, wish)) {
            return candidate.refuse(cx, refuse);
        }
        self.begin_unrouted(cx, candidate, Permit::none(), Call::confirm);
    }
}

fn change(cx: &mut Cx<'_>, candidate: &Candidate, wish: &Wish) -> Result<(), Refuse> {
    let user = candidate.sender.owner(&candidate.named).ok_or_else(|| Refuse::new(403, ""))?;
    let config = cx.env.config.clone();
    let Some(registrar) = &config.registrar else { return Err(Refuse::new(404, "")) };
    let aor = registrar.users.main_address(user.aor());
    if *wish == Wish::Incomplete {
        return Err(Refuse::new(484, ""));
    }
    if let Wish::Forward { to: Some(to), .. } = wish
        && cx.env.routing.table().is_emergency(to)
    {
        return Err(Refuse::new(403, "Not To An Emergency Number"));
    }
    if let Wish::Forward { to: Some(to), .. } = wish {
        clearance::check_forwarding(cx, candidate, &user, to)?;
    }
    let configured = registrar.users.owner(aor).and_then(|user| user.settings.clone());
    let configured = configured.unwrap_or_default();
    let settings = settings_of(cx, aor).unwrap_or_default().after(wish, &configured);
    let full = |_| Refuse::new(503, "Too Many Settings");
    registrar.settings.set(aor, Some(settings.clone())).map_err(full)?;
    cx.event(Event::UserSettings { aor: aor.into(), settings: Box::new(settings) });
    Ok(())
}

impl Call {
    /// Answers the caller without a second party, and hangs up.
    fn confirm(&mut self, cx: &mut Cx<'_>) {
        let Phase::Setup(setup) = &mut self.phase else { return };
        setup.settled = true;
        let tag = &self.a.dialog.local_tag;
        let mut out = cx.response(&setup.received, &setup.flow, 200, "", Some(tag));
        wire::write_dialog(cx, &mut out, &setup.invite, &self.a.hop, self.a.dialog.secure);
        out.header(HeaderName::Allow, wire::ALLOW);
        let silence = silence(body::sdp(&setup.received).as_ref(), self.a.sdp.session);
        let ok = out.finish_with("application/sdp", silence.as_bytes());
        let nobody = Dialog {
            call_id: "".into(),
            local_tag: "".into(),
            remote_tag: "".into(),
            ..self.a.dialog.clone()
        };
        let b = Leg { dialog: nobody, user: None, ..self.a.clone() };
        self.facts.answered_ms = Some(cx.unix_ms());
        let answered = Answered { status: 200, ok, client_seq: 0, offer_in_ok: !setup.offered };
        self.relay_ok(cx, b, answered);
        if let Some(wait) = self.up_mut().and_then(|up| up.ok_wait.as_mut()) {
            wait.client_seq = None;
        }
        let by = EndedBy::Sbc(EndCause::FeatureCode);
        self.hang_up(cx, by, Some(Side::B), EndHeaders::default());
    }
}

/// An SDP without media: the answer to an offer, or an offer of our own.
fn silence(offer: Option<&Bytes>, session: u64) -> String {
    let mut text =
        format!("v=0\r\no=- {session} 1 IN IP4 0.0.0.0\r\ns=-\r\nc=IN IP4 0.0.0.0\r\nt=0 0\r\n");
    let Some(offer) = offer.and_then(|offer| Sdp::parse(offer).ok()) else {
        text.push_str("m=audio 9 RTP/AVP 8 0\r\na=inactive\r\n");
        return text;
    };
    for media in offer.media() {
        let is_audio = media.kind() == StreamKind::Audio && media.protocol() == Protocol::Rtp;
        let is_taken = is_audio && media.port() != 0;
        let port = if is_taken { 9 } else { 0 };
        let format = media.formats().next().unwrap_or("0");
        let (kind, protocol) = (media.kind_str(), media.protocol_str());
        text.push_str(&format!("m={kind} {port} {protocol} {format}\r\n"));
        if is_taken {
            let map = format!("rtpmap:{format} ");
            for line in media.lines().iter().filter(|line| line.value().starts_with(&map)) {
                text.push_str(&format!("a={}\r\n", line.value()));
            }
            text.push_str("a=inactive\r\n");
        }
    }
    text
}
