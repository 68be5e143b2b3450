//! A message between SIP and SMS: its row, and its forms as the body of a MESSAGE (RFC 3428, 3862, 5438).

use sbc_config::interconnect::{Alphabet, NumberType};
use sbc_contract::sip::{HeaderName, Message, bare_user};
use sbc_contract::{RETURN_PATH_HEADER, SmscTarget, TextContent, TextSender};
use sbc_edge::cluster::keys::lookup;
use sbc_files::time::Utc;
use sbc_runtime::text_credit::TextDebit;
use serde::{Deserialize, Serialize};

use crate::receipt::{PartOutcome, Share};
use crate::{pdu, text};

/// A longer text is refused. Few phones join more parts.
const PARTS_MAX: usize = 10;
/// The SMSCs of a route among which a waiting text can move.
const TARGETS_MAX: usize = 8;
const CALL_ID_CHARS_MAX: usize = 128;
const PLAIN: &str = "text/plain;charset=UTF-8";
/// The characters of a text that its receipt repeats.
const QUOTED_MAX: usize = 40;

/// A message on its way to the SMSC.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Outgoing {
    pub(crate) from: String,
    pub(crate) to: String,
    pub(crate) text: String,
    /// `None` unless it came as CPIM and asks for a notification.
    pub(crate) imdn: Option<Imdn>,
    /// It lets the phone join the parts, also those that two nodes have sent.
    pub(crate) reference: u8,
    pub(crate) parts_sent: usize,
    /// The parts that a holder of an earlier release has sent, without asking for their receipts. `None`
    /// until this one has sent a part.
    pub(crate) parts_unwatched: Option<usize>,
    /// The core's name for the sender. `None` if it has none, and in the rows of earlier releases.
    pub(crate) return_path: Option<String>,
    /// `None` in the rows of earlier releases.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) owner: Option<Owner>,
    /// The SMSCs that may take it, if its route has several.
    #[serde(rename = "ways", skip_serializing_if = "Vec::is_empty")]
    pub(crate) targets: Vec<StoredSmscTarget>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) moves: Option<Moves>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) debit: Option<TextDebit>,
    /// The SMSC has not responded to a part.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_unconfirmed: bool,
}

/// The verified sender, as its record names it. [`TextSender`] describes the fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Owner {
    pub(crate) trunk: String,
    pub(crate) user: String,
    pub(crate) tenant: String,
    pub(crate) route: String,
    pub(crate) call_id: String,
}

/// The past of a text at other SMSCs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Moves {
    /// It changes the row, so that the end of a move cannot delete a text that has come back.
    pub(crate) count: u32,
    pub(crate) errors: u32,
}

/// An SMSC, with the numbers in the form of its trunk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct StoredSmscTarget {
    #[serde(rename = "centre")]
    pub(crate) smsc: String,
    pub(crate) from: String,
    pub(crate) to: String,
}

impl Owner {
    /// Its user, or else its trunk.
    pub(crate) fn name(&self) -> &str {
        if self.user.is_empty() { &self.trunk } else { &self.user }
    }
}

impl StoredSmscTarget {
    fn of(SmscTarget { smsc, from, to }: &SmscTarget) -> Option<StoredSmscTarget> {
        let [from, to] = [from, to].map(|user| bare_user(user, false).into_owned());
        check_addresses(&from, &to).ok()?;
        Some(StoredSmscTarget { smsc: smsc.clone(), from, to })
    }
}

/// A message that waits for a receipt. Earlier releases wrote only `message`, for the last part.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Submitted {
    #[serde(flatten)]
    pub(crate) message: Outgoing,
    /// The SMSC's id in lower case, with its leading zeros.
    pub(crate) id: String,
    pub(crate) share: Option<Share>,
}

/// The request for a notification (RFC 5438 §7.1.1).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Imdn {
    id: String,
    time: String,
    on_success: bool,
    on_failure: bool,
}

/// A message on its way to a user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Incoming {
    pub(crate) from: String,
    pub(crate) to: String,
    pub(crate) content_type: String,
    pub(crate) body: String,
    /// Set in a receipt, which then goes to this sender and not to the number `to`.
    pub(crate) return_path: Option<String>,
}

impl Incoming {
    pub(crate) fn plain(from: String, to: String, body: String) -> Incoming {
        Incoming { from, to, content_type: PLAIN.to_owned(), body, return_path: None }
    }
}

impl Outgoing {
    /// # Errors
    /// The status and the phrase that refuse the request.
    pub(crate) fn of(
        request: &Message,
        sender: Option<&TextSender>,
        alphabet: Alphabet,
    ) -> Result<Outgoing, (u16, &'static str)> {
        let from = request.from().ok().and_then(|from| Some(from.uri().ok()?.user()?.to_owned()));
        let from = bare_user(from.as_deref().unwrap_or(""), false).into_owned();
        let to = request.request_uri().ok().and_then(|uri| uri.user());
        let to = bare_user(to.unwrap_or(""), false).into_owned();
        check_addresses(&from, &to)?;
        let body = str::from_utf8(request.body()).map_err(|_| (415, "Text Is Not UTF-8"))?;
        let kind = request.header(HeaderName::ContentType).unwrap_or("");
        let (text, imdn) = text_of(kind, body).ok_or((415, ""))?;
        if text::split(text, alphabet).1.len() > PARTS_MAX {
            return Err((413, "Text Too Long"));
        }
        let targets = sender.map_or(&[][..], |sender| &sender.targets);
        let mut targets: Vec<StoredSmscTarget> =
            targets.iter().filter_map(StoredSmscTarget::of).collect();
        targets.truncate(if targets.len() > 1 { TARGETS_MAX } else { 0 });
        let owner = sender.map(|sender| Owner {
            trunk: sender.trunk.clone(),
            user: sender.user.clone(),
            tenant: sender.tenant.clone(),
            route: sender.route.clone(),
            call_id: sender.call_id.chars().take(CALL_ID_CHARS_MAX).collect(),
        });
        Ok(Outgoing {
            from,
            to,
            text: text.to_owned(),
            imdn,
            owner,
            targets,
            return_path: request
                .other(RETURN_PATH_HEADER)
                .filter(|it| !it.is_empty())
                .map(str::to_owned),
            ..Outgoing::default()
        })
    }

    pub(crate) fn move_count(&self) -> u32 {
        self.moves.unwrap_or_default().count
    }

    /// The name of those that take one turn at the SMSC together: a tenant, or else a user or a trunk.
    pub(crate) fn share(&self) -> &str {
        match &self.owner {
            Some(owner) if owner.tenant.is_empty() => owner.name(),
            Some(owner) => &owner.tenant,
            None => "",
        }
    }

    /// A short name of its sender, whose receipts keep their order. Several senders may share a number.
    /// It is stored, so every build must yield the same.
    pub(crate) fn receipt_share(&self) -> String {
        let sender = format!("{} {}", self.from, self.return_path.as_deref().unwrap_or(""));
        format!("{:x}", lookup(&sender))
    }

    /// The message without the text that its receipt does not need.
    pub(crate) fn shortened(&self) -> Outgoing {
        let mut text: String = self.text.chars().take(QUOTED_MAX).collect();
        text.extend((text.len() < self.text.len()).then_some('…'));
        Outgoing { text, targets: Vec::new(), ..self.clone() }
    }

    /// The receipt for the sender, from the recipient's number. `None` if the sender of CPIM wants none.
    /// `id` is that of a notification.
    pub(crate) fn receipt(&self, outcome: PartOutcome, now_ms: u64, id: u64) -> Option<Incoming> {
        let (from, to) = (self.to.clone(), self.from.clone());
        let return_path = self.return_path.clone();
        let Some(imdn) = &self.imdn else {
            let word = match outcome {
                PartOutcome::Delivered => "Delivered",
                PartOutcome::Failed => "Not delivered",
                PartOutcome::Unknown => "Not confirmed",
            };
            // Without a return path the receipt goes to the sender's number, which may be a colleague's.
            let body = match return_path {
                Some(_) => format!("{word}: {}", self.text),
                None => word.to_owned(),
            };
            return Some(Incoming { return_path, ..Incoming::plain(from, to, body) });
        };
        let (is_wanted, status) = match outcome {
            PartOutcome::Delivered => (imdn.on_success, "delivered"),
            PartOutcome::Failed => (imdn.on_failure, "failed"),
            PartOutcome::Unknown => (imdn.on_failure, "error"),
        };
        let document = format!(
            "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\r\n<imdn xmlns=\"urn:ietf:params:xml:ns:imdn\">\
             <message-id>{}</message-id><datetime>{}</datetime>\
             <delivery-notification><status><{status}/></status></delivery-notification></imdn>",
            imdn.id, imdn.time
        );
        let body = format!(
            "From: <sip:anonymous@anonymous.invalid>\r\nTo: <sip:anonymous@anonymous.invalid>\r\n\
             NS: imdn <urn:ietf:params:imdn>\r\nimdn.Message-ID: {id:016x}\r\nDateTime: {}\r\n\r\n\
             Content-Type: message/imdn+xml\r\nContent-Disposition: notification\r\n\
             Content-Length: {}\r\n\r\n{document}",
            Utc(now_ms),
            document.len()
        );
        is_wanted.then(|| Incoming {
            from,
            to,
            content_type: "message/cpim".to_owned(),
            body,
            return_path,
        })
    }
}

fn check_addresses(from: &str, to: &str) -> Result<(), (u16, &'static str)> {
    let is_address = |user| pdu::address(user, NumberType::default()).is_some();
    if !is_address(to) || to.contains(char::is_alphabetic) {
        return Err((484, "Not A Number"));
    }
    // An SMS cannot withhold its sender (RFC 3323 §4.1.1.3).
    if !is_address(from) || from.eq_ignore_ascii_case("anonymous") {
        return Err((403, "Sender Needs A Number"));
    }
    Ok(())
}

/// The plain text of a body, which CPIM may wrap.
fn text_of<'b>(content_type: &'b str, body: &'b str) -> Option<(&'b str, Option<Imdn>)> {
    let content = TextContent::of(content_type, body).filter(|it| it.is("text/plain"))?;
    // The notification repeats these two in XML.
    let token = |name| {
        let is_plain = |byte: u8| byte.is_ascii_graphic() && !b"<>&".contains(&byte);
        content
            .cpim_header(name)
            .filter(|it| it.len() <= 128 && it.bytes().all(is_plain))
            .map(str::to_owned)
    };
    let imdn = content.cpim_header("Disposition-Notification").and_then(|requested| {
        Some(Imdn {
            id: token("Message-ID")?,
            time: token("DateTime")?,
            on_success: requested.contains("positive-delivery"),
            on_failure: requested.contains("negative-delivery"),
        })
    });
    Some((content.text, imdn))
}

#[cfg(test)]
mod tests {
    use sbc_contract::sip::{Limits, parse};

    use super::*;

    fn read(from: &str, to: &str, kind: &str, body: &str) -> Result<Outgoing, u16> {
        let text = format!(
            "MESSAGE sip:{to}@127.0.0.1 SIP/2.0\r\nVia: SIP/2.0/UDP h;branch=z9hG4bK1\r\n\
             From: <sip:{from}@h>;tag=1\r\nTo: <sip:{to}@h>\r\nCall-ID: c\r\nCSeq: 1 MESSAGE\r\n\
             Content-Type: {kind}\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        let request = parse(text.into(), &Limits::NONE).unwrap();
        Outgoing::of(&request, None, Alphabet::Gsm).map_err(|(status, _)| status)
    }

    #[test]
    fn only_text_between_addresses_of_sms_is_taken() {
        assert_eq!(read("Shop", "+4915100", "Text/Plain; charset=utf-8", "hi").unwrap().text, "hi");
        assert_eq!(read("+4930", "bob", "text/plain", "hi"), Err(484));
        assert_eq!(read("a.very.long.name", "+4915100", "text/plain", "hi"), Err(403));
        assert_eq!(read("anonymous", "+4915100", "text/plain", "hi"), Err(403));
        assert_eq!(read("+4930", "+4915100", "application/im-iscomposing+xml", "<x/>"), Err(415));
        assert_eq!(read("+4930", "+4915100", "text/plain", &"a".repeat(1_531)), Err(413));
    }

    #[test]
    fn rfc5438_the_sender_of_cpim_gets_the_notifications_that_it_has_asked_for() {
        let body = "NS: n <urn:ietf:params:imdn>\r\nn.Message-ID: 34jk\r\nDateTime: 2026-12-31T10:00:00Z\r\n\
                    n.Disposition-Notification: negative-delivery, display\r\n\r\n\
                    Content-Type: text/plain\r\n\r\ntwo\r\n\r\nlines";
        let message = read("+4930", "+4915100", "message/CPIM", body).unwrap();
        assert_eq!(message.text, "two\r\n\r\nlines");
        assert_eq!(message.receipt(PartOutcome::Delivered, 0, 1), None);
        let receipt = message.receipt(PartOutcome::Failed, 0, 1).unwrap();
        assert_eq!((&*receipt.from, &*receipt.to), ("+4915100", "+4930"));
        assert!(receipt.body.contains("<message-id>34jk<") && receipt.body.contains("<failed/>"));
    }
}
