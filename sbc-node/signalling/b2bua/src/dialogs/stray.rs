//! Final responses to an INVITE whose transaction or call is not here.

use std::sync::Arc;

use crate::call::{PeerPath, Recipient};
use crate::contract::Destination;
use crate::dialog::Dialog;
use crate::env::{Cx, Purpose, Sent};
use crate::ids::Branch;
use crate::message::wire;
use crate::net::{Flow, NextHop, Target, Transport};
use crate::sip::{Builder, CSeq, HeaderName, MAX_FORWARDS, Message, Method, NameAddr, is_sips};
use crate::transaction::ClientId;

/// Sends ACK and BYE for a 2xx that belongs to no call, using only the response itself
/// (RFC 3261 §13.2.2.4). `flow` is where it came from, if known.
pub(crate) fn hang_up_stray(cx: &mut Cx<'_>, message: &Message, flow: Option<&Flow>) {
    cx.env.stats.stray_answers += 1;
    let Some((dialog, hop)) = stray_dialog(cx, message, flow) else { return };
    let hint = cx.ids().hints().of_call_id(dialog.call_id.as_bytes());
    let dest = wire::destination(&hop);
    let forwards = MAX_FORWARDS;
    // The ACK has the CSeq of the INVITE (RFC 3261 §13.2.2.4).
    let seq = dialog.local_seq;
    let ack = wire::begin_request(cx, hint, &dialog, (None, &hop), &Method::Ack, seq, forwards);
    if let Some((out, _)) = ack {
        cx.transmit(Recipient::none(), dest, out.finish());
    }
    let seq = seq.saturating_add(STRAY_STEP);
    let bye = wire::begin_request(cx, hint, &dialog, (None, &hop), &Method::Bye, seq, forwards);
    if let Some((out, branch)) = bye {
        let data = out.finish();
        let method = Method::Bye;
        let purpose = Purpose::Stray;
        let sent = Sent { method, branch, dest, data, purpose, timeout: None };
        if let Some(client) = cx.send(Recipient::none(), sent) {
            let group = cx.listener(&hop).map_or(0, |listener| listener.group);
            hurry_unrecorded_bye(cx, client, group);
        }
    }
}

/// Sends the BYE for an unwanted 2xx twice and retransmits it early, if its address floats. The dialog is in no
/// record, so no other node could repeat that BYE.
pub(crate) fn hurry_unrecorded_bye(cx: &mut Cx<'_>, client: ClientId, group: u32) {
    if group != 0 {
        cx.env.txn.hurry_request(cx.now, client);
    }
}

/// Acknowledges the failure of a re-INVITE that the node before us has sent (RFC 3261 §17.1.1.3). Does
/// nothing for any other message. The Request-URI of that INVITE is lost, but the peer finds its
/// transaction by the branch (§17.2.3).
pub fn acknowledge_inherited_failure(
    cx: &mut Cx<'_>,
    flow: &Flow,
    response: &Message,
) -> Option<()> {
    if response.status()? < 300 {
        return None;
    }
    let number = response.cseq().ok().filter(|cseq| cseq.method == "INVITE")?.number;
    let branch = Branch::parse(response.branch().as_bytes())?;
    if cx.env.txn.knows_branch(branch) {
        return None;
    }
    if !cx.env.dialogs.knows(response.from_tag()) {
        return None;
    }
    let mut out = Builder::request(&Method::Ack, response.to().ok()?.uri_str);
    for name in [HeaderName::Via, HeaderName::From, HeaderName::To, HeaderName::CallId] {
        out.copy(response, name);
    }
    out.header(HeaderName::CSeq, CSeq { number, method: "ACK" })
        .header(HeaderName::MaxForwards, MAX_FORWARDS);
    cx.transmit(Recipient::none(), Destination::Flow(*flow), out.finish());
    Some(())
}

/// The CSeq of the BYE for a stray 2xx is this much higher than the INVITE's: above any that the
/// early dialog used.
const STRAY_STEP: u32 = 100;

/// The dialog that a 2xx creates, read from the response alone.
fn stray_dialog(cx: &Cx<'_>, message: &Message, flow: Option<&Flow>) -> Option<(Dialog, PeerPath)> {
    let from = message.from().ok()?;
    let to = message.to().ok()?;
    let dialog = Dialog {
        call_id: message.call_id().ok()?.into(),
        local_tag: from.tag().unwrap_or("").into(),
        remote_tag: to.tag().unwrap_or("").into(),
        local: without_tag(&from),
        remote: without_tag(&to),
        local_seq: message.cseq().ok()?.number,
        remote_seq: None,
        target: message.contact().ok()??.uri_str.into(),
        routes: wire::route_set(message, true),
        secure: is_sips(to.uri_str),
    };
    let path = match flow {
        Some(flow) => wire::hop_of_flow(flow),
        None => path_of_via(cx, message, &dialog)?,
    };
    Some((dialog, path))
}

fn without_tag(name: &NameAddr<'_>) -> Arc<str> {
    NameAddr::new(name.display_raw, name.uri_str, "").to_string().into()
}

/// The path to the peer from the listener that sent the INVITE, which our own Via names.
fn path_of_via(cx: &Cx<'_>, message: &Message, dialog: &Dialog) -> Option<PeerPath> {
    let via = message.via().ok()?;
    for interface in &cx.env.config.interfaces {
        let listener = interface.listeners.iter().find(|l| {
            l.transport.via_token().eq_ignore_ascii_case(via.transport)
                && Some(l.advertise_port) == via.port
                && l.advertise_host.to_string() == via.host
        });
        let Some(listener) = listener else { continue };
        let local = Some(listener.local);
        let unknown = Target { local, ..Target::new(listener.transport, listener.local) };
        let path = PeerPath { interface: interface.id, target: unknown, flow: None, lost: None };
        // The trunk is unknown, so the ACK takes the path of the INVITE.
        let fixed = (listener.transport == Transport::Tcp).then_some(Transport::Tcp);
        return match wire::next_hop(dialog, &path, fixed) {
            NextHop::Address(target) => Some(PeerPath { target, ..path }),
            NextHop::Name(_) | NextHop::Unusable => None,
        };
    }
    None
}
