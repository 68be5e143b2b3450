//! Writes our REGISTERs to trunks and reads what their answers grant. `registrant.rs` decides when
//! to send one.

use rand::Rng;

use super::{ANSWER_TIME, Entry, Goal, Registrant, SERIAL, name};
use crate::b2bua::{Purpose, begin_own_request, contact_host, finish_local};
use crate::contract::Destination;
use crate::net::Target;
use crate::shard::own_requests::OwnCx;
use crate::sip::{HeaderName, Method};
use crate::transaction::{ClientRequest, Large};

impl Registrant {
    pub(super) fn ask(
        &mut self,
        cx: &mut OwnCx<'_>,
        index: usize,
        goal: &Goal,
        target: Target,
    ) -> Option<()> {
        let own = self.contact(cx, index, &target)?;
        let cnonce = format!("{:016x}", cx.txn.ids().rng().next_u64());
        let entry = self.entries.get_mut(index)?;
        let interface = entry.trunk.config.interface;
        let listener = cx.interface_of(&entry.trunk)?.listener_for(&target)?;
        let branch = cx.txn.ids().branch(self.hint);
        let tag = cx.txn.ids().tag(self.hint);
        let uri = format!("sip:{}", entry.config.registrar);
        let (contact, expires_s) = match goal {
            Goal::Register => (&own, entry.expires_s),
            Goal::Remove(contact) => (contact, 0),
        };
        entry.cseq = entry.cseq.saturating_add(1);
        entry.serial = entry.serial.wrapping_add(1) & SERIAL;
        let aor = &entry.config.aor;
        let mut out = begin_own_request(&Method::Register, &uri, listener, branch);
        out.header(HeaderName::From, format_args!("<sip:{aor}>;tag={tag}"))
            .header(HeaderName::To, format_args!("<sip:{aor}>"))
            .header(HeaderName::CallId, &*entry.call_id)
            .header(HeaderName::CSeq, format_args!("{} REGISTER", entry.cseq))
            .header(HeaderName::Contact, format_args!("<{contact}>;expires={expires_s}"))
            .header(HeaderName::Expires, expires_s);
        if !cx.product.is_empty() {
            out.header(HeaderName::UserAgent, cx.product);
        }
        for answer in &mut entry.answers {
            let value = answer.answerer.authorize("REGISTER", &uri, b"", &cnonce);
            out.header(answer.header, value.as_str());
        }
        let request = ClientRequest {
            owner: Purpose::Registration(name(index, entry.serial)),
            branch,
            method: Method::Register,
            dest: Destination::Target { interface, target },
            data: finish_local(cx.script, cx.rules, entry.trunk.name(), out.finish()),
            timeout: Some(ANSWER_TIME),
            large: Large::Udp,
        };
        cx.txn.send_request(cx.now, request).ok().map(|_| ())
    }

    /// URI of our Contact for the trunk at `target`.
    pub(super) fn contact(
        &self,
        cx: &mut OwnCx<'_>,
        index: usize,
        target: &Target,
    ) -> Option<Box<str>> {
        let Entry { trunk, config, .. } = self.entries.get(index)?;
        let listener = cx.interface_of(trunk)?.listener_for(target)?;
        let host = contact_host(&trunk.config, listener);
        let port = listener.advertise_port;
        let user = &config.contact_user;
        let mut contact = match user.is_empty() {
            true => format!("sip:{host}:{port}"),
            false => format!("sip:{user}@{host}:{port}"),
        };
        if let Some(transport) = target.transport.uri_param() {
            contact.push_str(";transport=");
            contact.push_str(transport);
        }
        if config.match_contact {
            contact.push_str(";line=");
            contact.push_str(&cx.txn.ids().hints().line(trunk.name(), &config.aor));
        }
        Some(contact.into())
    }
}
