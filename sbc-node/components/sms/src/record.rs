//! The CDRs of texts. The id of one follows from its key, so a record that two holders write counts once.

use sbc_contract::call_id::CallId;
use sbc_contract::sip::{escape_user, reason_phrase};
use sbc_contract::{Billing, Cdr, CdrLeg, CdrText, DeliveryStatus, EndCause, EndedBy};
use sbc_edge::cluster::keys::lookup;

use crate::contract::Output;
use crate::shared::SharedState;
use crate::short_message::{Outgoing, Owner};

pub(crate) fn id_of(key: &str) -> CallId {
    CallId(lookup(key))
}

impl SharedState {
    /// Records that a text has left this gateway, with the parts that it has sent.
    pub(crate) fn record_sent(
        &mut self,
        key: &str,
        message: &Outgoing,
        delivery_status: DeliveryStatus,
        said: Option<String>,
    ) {
        let parts = u32::try_from(message.parts_sent).unwrap_or(u32::MAX);
        let cdr = self.cdr_of_outgoing(
            key,
            message,
            CdrText { delivery_status, parts, said, receipt_of: None },
        );
        self.out.push_back(Output::Record(Box::new(cdr)));
    }

    pub(crate) fn record_receipt(
        &mut self,
        key: &str,
        message: &Outgoing,
        delivery_status: DeliveryStatus,
        said: Option<String>,
    ) {
        let text = CdrText { delivery_status, parts: 0, said, receipt_of: Some(id_of(key)) };
        let call = id_of(&format!("{key} receipt"));
        let cdr = Cdr { call, ..self.cdr_of_outgoing(key, message, text) };
        self.out.push_back(Output::Record(Box::new(cdr)));
    }

    /// Records the end of a text from the SMSC.
    pub(crate) fn record_came(
        &mut self,
        key: &str,
        parties: [&str; 2],
        delivery_status: DeliveryStatus,
        said: Option<String>,
    ) {
        let mut cdr =
            self.cdr(key, parties, CdrText { delivery_status, parts: 0, said, receipt_of: None });
        cdr.a.trunk = self.config.trunk.clone();
        self.out.push_back(Output::Record(Box::new(cdr)));
    }

    fn cdr_of_outgoing(&self, key: &str, message: &Outgoing, text: CdrText) -> Cdr {
        let Owner { trunk, user, route, call_id, .. } = message.owner.clone().unwrap_or_default();
        let mut cdr = self.cdr(key, [&message.from, &message.to], text);
        cdr.a = CdrLeg { trunk: trunk.into(), call_id, ..CdrLeg::default() };
        cdr.b = Some(CdrLeg { trunk: self.config.trunk.clone(), ..CdrLeg::default() });
        cdr.billing.user = (!user.is_empty()).then(|| user.into());
        cdr.billing.route = route.into();
        cdr
    }

    fn cdr(&self, key: &str, [from, to]: [&str; 2], text: CdrText) -> Cdr {
        let uri = |user: &str| format!("sip:{}@sms.invalid", escape_user(user));
        let (status, ended_by) = match text.delivery_status {
            DeliveryStatus::Submitted => (202, EndedBy::Caller),
            DeliveryStatus::Delivered | DeliveryStatus::Received => (200, EndedBy::Caller),
            DeliveryStatus::NoCredit => (402, EndedBy::Sbc(EndCause::NoCredit)),
            DeliveryStatus::Expired => (408, EndedBy::Sbc(EndCause::SetupTimeout)),
            DeliveryStatus::Refused | DeliveryStatus::Dropped => (403, EndedBy::Callee),
            DeliveryStatus::Undelivered => (480, EndedBy::Callee),
            DeliveryStatus::Unconfirmed => (504, EndedBy::Callee),
        };
        Cdr {
            started_ms: self.now.unix_ms.saturating_sub(self.age_ms(key).unwrap_or(0)),
            dialled: uri(to),
            from: uri(from),
            to: uri(to),
            status,
            reason: reason_phrase(status).to_owned(),
            billing: Billing { number: to.into(), sms: Some(Box::new(text)), ..Billing::default() },
            ..Cdr::new(id_of(key), self.now.unix_ms, ended_by)
        }
    }
}
