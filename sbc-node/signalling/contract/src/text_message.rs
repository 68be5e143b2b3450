//! The data about a text that passes between the core and the gateways to SMS and XMPP.

use std::fmt;

pub use sbc_cdr_words::DeliveryStatus;

use crate::call_id::CallId;
use crate::consult::Payer;
use crate::sip::{escape_user, percent_decode};
use crate::user_id::UserId;

/// The header that has the [`TextSender`] of a MESSAGE. Only the internal interface has it.
pub const TEXT_SENDER_HEADER: &str = "Text-Sender";

/// The verified owner of a text, and the SMSCs that its route allows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TextSender {
    pub trunk: String,
    /// An address of record; empty for the peer of a trunk.
    pub user: String,
    /// Empty without tenants.
    pub tenant: String,
    pub route: String,
    pub call_id: String,
    /// Set if the trunk is prepaid.
    pub payer: Option<Payer>,
    /// The core tries another target after a 503.
    pub has_next: bool,
    /// The SMSCs of the route, in its order.
    pub targets: Vec<SmscTarget>,
}

/// An SMSC, with the numbers in the form of its trunk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SmscTarget {
    /// The IP address of its gateway.
    pub smsc: String,
    pub from: String,
    pub to: String,
}

impl TextSender {
    /// Reads the form that `Display` writes.
    pub fn parse(value: &str) -> Option<TextSender> {
        let fields: Vec<String> = value.split(':').map(|it| percent_decode(it).into()).collect();
        let (own, targets) = fields.split_first_chunk()?;
        let [trunk, user, tenant, route, call_id, has_next, is_prepaid, payer, number] =
            own.clone();
        let payer = Payer {
            user: (!payer.is_empty()).then(|| UserId::new(payer)),
            number: (!number.is_empty()).then_some(number),
        };
        let targets = targets.as_chunks().0.iter().cloned();
        Some(TextSender {
            trunk,
            user,
            tenant,
            route,
            call_id,
            payer: is_prepaid.parse::<bool>().ok()?.then_some(payer),
            has_next: has_next.parse().ok()?,
            targets: targets.map(|[smsc, from, to]| SmscTarget { smsc, from, to }).collect(),
        })
    }
}

impl fmt::Display for TextSender {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let escaped = |field: &str| escape_user(field).replace(':', "%3A");
        for field in [&self.trunk, &self.user, &self.tenant, &self.route, &self.call_id] {
            write!(f, "{}:", escaped(field))?;
        }
        let Payer { user, number } = self.payer.clone().unwrap_or_default();
        let user = escaped(user.as_ref().map_or("", UserId::aor));
        let number = escaped(number.as_deref().unwrap_or(""));
        write!(f, "{}:{}:{user}:{number}", self.has_next, self.payer.is_some())?;
        let mut targets =
            self.targets.iter().flat_map(|target| [&target.smsc, &target.from, &target.to]);
        targets.try_for_each(|field| write!(f, ":{}", escaped(field)))
    }
}

/// The verified user in the value of [`RETURN_PATH_HEADER`](super::RETURN_PATH_HEADER); `None` for the peer of a
/// trunk.
pub fn user_of_return_path(value: &str) -> Option<UserId> {
    value.split(':').nth(2).map(|field| UserId::new(percent_decode(field)))
}

/// The body of a MESSAGE without its wrapper of CPIM (RFC 3862).
#[derive(Clone, Copy, Debug)]
pub struct TextContent<'b> {
    cpim_headers: &'b str,
    content_type: &'b str,
    pub text: &'b str,
}

impl<'b> TextContent<'b> {
    /// `None` if the wrapper is incomplete.
    pub fn of(content_type: &'b str, body: &'b str) -> Option<TextContent<'b>> {
        let outer = TextContent { cpim_headers: "", content_type, text: body };
        if !outer.is("message/cpim") {
            return Some(outer);
        }
        let mut sections = body.splitn(3, "\r\n\r\n");
        let (cpim_headers, inner, text) = (sections.next()?, sections.next()?, sections.next()?);
        Some(TextContent { cpim_headers, content_type: value_in(inner, "Content-Type")?, text })
    }

    pub fn is(&self, media_type: &str) -> bool {
        let own = self.content_type.split(';').next();
        own.is_some_and(|own| own.trim().eq_ignore_ascii_case(media_type))
    }

    pub fn cpim_header(&self, name: &str) -> Option<&'b str> {
        value_in(self.cpim_headers, name)
    }
}

fn value_in<'b>(headers: &'b str, name: &str) -> Option<&'b str> {
    let mut pairs = headers.lines().filter_map(|line| line.split_once(':'));
    // A header of IMDN has the prefix that the sender has chosen for its namespace.
    let is_it = |key: &str| key.rsplit('.').next().is_some_and(|it| it.eq_ignore_ascii_case(name));
    pairs.find(|(key, _)| is_it(key)).map(|(_, value)| value.trim())
}

/// The part of a CDR that makes it the record of a text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CdrText {
    pub delivery_status: DeliveryStatus,
    /// The short messages to bill.
    pub parts: u32,
    /// The status of the SMSC or of the SIP peer behind a failure.
    pub said: Option<String>,
    pub receipt_of: Option<CallId>,
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_sender_is_read_as_it_was_written(text in "[a-z:%@ü\r\n]{1,8}", is_prepaid: bool) {
            let payer = Payer { user: Some(UserId::new("a@b")), number: Some(text.clone()) };
            let target = SmscTarget { smsc: "::1".to_owned(), from: text.clone(), to: String::new() };
            let sender = TextSender {
                call_id: text.clone(),
                payer: is_prepaid.then_some(payer),
                targets: vec![target; 2],
                ..TextSender::default()
            };
            prop_assert_eq!(TextSender::parse(&sender.to_string()), Some(sender));
            prop_assert_eq!(TextSender::parse(&text), None);
        }
    }
}
