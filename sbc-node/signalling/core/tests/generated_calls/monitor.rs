//! Checks the order of the SBC's messages in each dialog. It reads them as they leave, because a
//! peer cannot tell a lost message from one that was never sent.

use std::collections::BTreeMap;

use crate::fault::{Checked, ensure};
use crate::message::Message;
use crate::sdp::Sdp;

/// The SBC's messages to one party under one Call-ID and one tag of the SBC.
#[derive(Default)]
struct History {
    sent: Vec<Message>,
    seq: Option<u32>,
    /// The INVITE that has no final response yet.
    open_invite: Option<u32>,
    /// The request whose offer has no response yet.
    open_offer: Option<u32>,
    rseq: Option<u32>,
    /// Each new SDP, the last one last.
    sdps: Vec<SentSdp>,
    /// The number of nodes that have taken the dialog over, and whose version has not jumped yet.
    jumps_left: u32,
    /// The number of messages in `sent` that former nodes have sent.
    inherited: usize,
}

struct SentSdp {
    sdp: Sdp,
    text: String,
    /// The CSeq of the SBC's request; `None` in a response.
    request: Option<u32>,
    is_refused: bool,
}

#[derive(Default)]
pub(crate) struct Monitor {
    dialogs: BTreeMap<(usize, String, String), History>,
}

impl Monitor {
    fn history(&mut self, party: usize, message: &Message, sbc_header: &str) -> &mut History {
        let tag = message.tag(sbc_header).unwrap_or_default().to_owned();
        self.dialogs.entry((party, message.value("Call-ID").to_owned(), tag)).or_default()
    }

    /// The next node cannot know whether the last SDP was replicated. A version that the peer has
    /// seen would hide a change from it, so the node may skip versions once. It may first send an
    /// SDP with the jump of the node before it. Nor can it know which transactions are complete.
    pub(crate) fn take_over(&mut self) {
        for history in self.dialogs.values_mut() {
            history.jumps_left += 1;
            history.inherited = history.sent.len();
            history.open_invite = None;
            history.open_offer = None;
        }
    }

    pub(crate) fn peer_sends(&mut self, party: usize, message: &Message) {
        let Some(status) = message.status() else { return };
        let history = self.history(party, message, "From");
        let seq = message.seq();
        if status >= 200 || message.sdp().is_some() {
            history.open_offer.take_if(|open| *open == seq);
        }
        if status >= 200 && message.method() == "INVITE" {
            history.open_invite.take_if(|open| *open == seq);
        }
        if status >= 300 {
            let refused = history.sdps.iter_mut().filter(|sent| sent.request == Some(seq));
            refused.for_each(|sent| sent.is_refused = true);
        }
    }

    pub(crate) fn sbc_sends(&mut self, party: usize, message: &Message) -> Checked {
        let is_request = message.status().is_none();
        let history = self.history(party, message, if is_request { "From" } else { "To" });
        if history.sent.contains(message) {
            return Ok(());
        }
        if is_request {
            history.check_request(message)?;
        } else {
            history.check_response(message)?;
        }
        history.sent.push(message.clone());
        match message.sdp() {
            // The SDP of a failure response lists capabilities (RFC 3261 §21.4.26).
            Some(text) if message.status() < Some(300) => {
                history.check_origin(text, is_request.then(|| message.seq()))
            }
            Some(_) | None => Ok(()),
        }
    }
}

impl History {
    fn check_request(&mut self, request: &Message) -> Checked {
        let seq = request.seq();
        let method = request.method();
        if matches!(method, "ACK" | "CANCEL") {
            // RFC 3261 §9.1, §13.2.2.4
            let is_invite = |sent: &Message| sent.status().is_none() && sent.method() == "INVITE";
            let has_invite = self.sent.iter().any(|sent| is_invite(sent) && sent.seq() == seq);
            ensure!(has_invite, "an ACK or CANCEL has the CSeq of no INVITE");
            return Ok(());
        }
        // RFC 3261 §12.2.1.1
        ensure!(self.seq.replace(seq) < Some(seq), "CSeq does not rise", "{}", request.title());
        if method == "INVITE" {
            // RFC 3261 §14.1
            ensure!(self.open_invite.replace(seq).is_none(), "an INVITE overlaps another");
        }
        if matches!(method, "INVITE" | "UPDATE") && request.sdp().is_some() {
            // RFC 3264 §4
            ensure!(self.open_offer.replace(seq).is_none(), "an offer overlaps another");
        }
        Ok(())
    }

    fn check_response(&mut self, response: &Message) -> Checked {
        let is_final = |sent: &&Message| sent.status() >= Some(200);
        let mut finals = self.sent[self.inherited..].iter().filter(is_final);
        let is_over = finals
            .any(|sent| sent.branch() == response.branch() && sent.method() == response.method());
        ensure!(!is_over, "a response follows the final one", "{}", response.title());
        if let Some(rseq) = response.number("RSeq") {
            // RFC 3262 §3
            let before = self.rseq.replace(rseq);
            ensure!(before.is_none_or(|before| rseq == before + 1), "RSeq does not rise by one");
        }
        Ok(())
    }

    /// RFC 3264 §8: only the version of `o=` changes. It rises by one, or the SDP is the same.
    fn check_origin(&mut self, text: &str, request: Option<u32>) -> Checked {
        let sdp = Sdp::read(text)?;
        if let Some(last) = self.sdps.last() {
            ensure!(sdp.origin == last.sdp.origin, "the o= line changes");
            let highest = self.sdps.iter().map(|sent| sent.sdp.version).max().unwrap_or_default();
            // After a refused offer, the SDP in force may come again.
            let in_force = self.sdps.iter().rfind(|sent| !sent.is_refused);
            let mut repeatable = in_force.into_iter().chain([last]);
            if !repeatable.any(|sent| sent.text == text) {
                let step = format!("{highest} to {}", sdp.version);
                ensure!(sdp.version > highest, "a changed SDP has an old version", "{step}");
                if sdp.version != highest + 1 {
                    ensure!(self.jumps_left > 0, "the SDP version jumps", "{step}");
                    self.jumps_left -= 1;
                }
            }
        }
        self.sdps.push(SentSdp { sdp, text: text.to_owned(), request, is_refused: false });
        Ok(())
    }
}
