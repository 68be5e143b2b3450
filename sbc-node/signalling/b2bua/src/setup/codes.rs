//! Feature codes: calls by which a user changes its own settings, or its state as an agent. The SBC answers
//! them itself and hangs up, so that the phone shows that the code was taken.

use bytes::Bytes;

use super::clearance;
use super::forward::settings_of;
use super::invite::{self, Accepted, NewCall, Treatment};
use crate::call::{Answered, Leg, Setup};
use crate::contract::Event;
use crate::dialog::Dialog;
use crate::env::{Candidate, Cx, Refuse};
use crate::inbound::originator::Originator;
use crate::media::StreamKind;
use crate::message::{body, wire};

use crate::registrar::{SettingsChange, UserSettings};
use crate::routing::Permit;
use crate::sdp::{Protocol, Sdp};
use crate::service::{self, Rejection};
use crate::sip::{HeaderName, Message};

/// A feature code that a user has dialled.
pub(super) enum Code {
    Settings(SettingsChange),
    /// The digits of a code that a service carries out.
    Service(String),
}

pub(super) fn dialled(cx: &Cx<'_>, candidate: &Candidate) -> Option<Code> {
    if !candidate.sender.trunk.config.users || candidate.emergency {
        return None;
    }
    let codes = &cx.env.config.registrar.as_ref()?.policy.codes;
    let dialled = candidate.named.request_uri().ok()?.user_decoded();
    if codes.read_agent(&dialled).is_some() {
        return Some(Code::Service(dialled.into_owned()));
    }
    codes.read(&dialled).map(Code::Settings)
}

/// Carries out a code. Returns the call that confirms it.
pub(super) fn carry_out(
    cx: &mut Cx<'_>,
    candidate: Box<Candidate>,
    code: &Code,
    calls: usize,
) -> Option<NewCall> {
    let checked = invite::check(cx, &candidate, calls);
    let done = checked.and_then(|()| match code {
        Code::Settings(settings_change) => {
            change(cx, &candidate.originator(), &candidate.request.message, settings_change)
        }
        Code::Service(dialled) => pass_to_service(cx, &candidate, dialled),
    });
    if let Err(refuse) = done {
        return candidate.refused(cx, refuse);
    }
    Some(confirmation(candidate))
}

/// The call that tells a phone that its code was taken.
pub(super) fn confirmation(candidate: Box<Candidate>) -> NewCall {
    let accepted = Accepted::unrouted(&candidate, Permit::none());
    NewCall { candidate, accepted, service: Treatment::Confirm }
}

fn pass_to_service(cx: &mut Cx<'_>, candidate: &Candidate, dialled: &str) -> Result<(), Refuse> {
    let user = candidate.sender.owner(&candidate.named);
    match service::find_mut(cx, |service, cx| service.feature_code(cx, user.as_ref(), dialled)) {
        Some((_, Ok(()))) => Ok(()),
        Some((_, Err(Rejection(status, reason)))) => Err(Refuse::new(status, reason)),
        None => Err(Refuse::new(404, "")),
    }
}

/// The gate for every change of settings that a phone asks for. `request` has the code or the key.
pub(crate) fn change(
    cx: &mut Cx<'_>,
    by: &Originator,
    request: &Message,
    settings_change: &SettingsChange,
) -> Result<(), Refuse> {
    let user = by.user().ok_or_else(|| Refuse::new(403, ""))?;
    let config = cx.env.config.clone();
    let Some(registrar) = &config.registrar else { return Err(Refuse::new(404, "")) };
    let aor = registrar.users.main_address(user.aor());
    if *settings_change == SettingsChange::Incomplete {
        return Err(Refuse::new(484, ""));
    }
    if let SettingsChange::Forward { to: Some(to), .. } = settings_change {
        clearance::check_forwarding(cx, by, request, user, to)?;
    }
    let settings = settings_after(cx, aor, settings_change);
    let full = |_| Refuse::new(503, "Too Many Settings");
    registrar.settings.set(aor, Some(settings.clone())).map_err(full)?;
    cx.event(Event::UserSettings { aor: aor.into(), settings: Box::new(settings) });
    Ok(())
}

/// The settings that a user would have after a change.
pub(crate) fn settings_after(
    cx: &Cx<'_>,
    aor: &str,
    settings_change: &SettingsChange,
) -> UserSettings {
    let entry = cx.env.config.registrar.as_ref().and_then(|config| config.users.owner(aor));
    let configured = entry.and_then(|user| user.settings.clone()).unwrap_or_default();
    settings_of(cx, aor).unwrap_or_default().after(settings_change, &configured)
}

impl Setup {
    /// The 2xx for the caller of a feature code on leg `a`, and a leg B that leads to nobody.
    pub(crate) fn confirmation(&self, cx: &Cx<'_>, a: &Leg) -> (Leg, Answered) {
        let mut out = cx.response(&self.received, &self.flow, 200, "", Some(&a.dialog.local_tag));
        wire::write_dialog(cx, &mut out, self.invite(), a);
        out.header(HeaderName::Allow, wire::ALLOW);
        let silence = silence(body::sdp(&self.received).as_ref(), a.sdp.session());
        let ok = out.finish_with("application/sdp", silence.as_bytes());
        let nobody = Dialog {
            call_id: "".into(),
            local_tag: "".into(),
            remote_tag: "".into(),
            ..Dialog::clone(&a.dialog)
        };
        let b = Leg { dialog: nobody.into(), user: None, ..a.clone() };
        (b, Answered::own(ok, !self.offered))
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
