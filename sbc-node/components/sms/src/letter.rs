//! A message between SIP and SMS: its row, and its forms as the body of a MESSAGE (RFC 3428, 3862, 5438).

use sbc_core::contract::RETURN_PATH_HEADER;
use sbc_core::sip::{HeaderName, Message, bare_user};
use sbc_edge::cluster::keys::lookup;
use sbc_files::time::Utc;
use serde::{Deserialize, Serialize};

use crate::receipt::Share;
use crate::{pdu, text};

/// A longer text is refused. Few phones join more parts.
const PARTS_MAX: usize = 10;
const PLAIN: &str = "text/plain;charset=UTF-8";
/// The characters of a text that its receipt repeats.
const QUOTED_MAX: usize = 40;

/// A message on its way to the centre.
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
}

/// A message that waits for a receipt. Earlier releases wrote only `message`, for the last part.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Submitted {
    #[serde(flatten)]
    pub(crate) message: Outgoing,
    /// The centre's id in lower case, with its leading zeros.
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

    /// A short name of its recipient, whose messages keep their order. Several senders may share a number.
    /// It is stored, so every build must yield the same.
    pub(crate) fn queue(&self) -> String {
        let recipient = format!("{} {}", self.to, self.return_path.as_deref().unwrap_or(""));
        format!("{:x}", lookup(&recipient))
    }
}

impl Outgoing {
    /// # Errors
    /// The status and the phrase that refuse the request.
    pub(crate) fn of(request: &Message) -> Result<Outgoing, (u16, &'static str)> {
        let from = request.from().ok().and_then(|from| Some(from.uri().ok()?.user()?.to_owned()));
        let from = bare_user(from.as_deref().unwrap_or(""), false).into_owned();
        let to = request.request_uri().ok().and_then(|uri| uri.user());
        let to = bare_user(to.unwrap_or(""), false).into_owned();
        if pdu::address(&to).is_none() || to.contains(char::is_alphabetic) {
            return Err((484, "Not A Number"));
        }
        if pdu::address(&from).is_none() {
            return Err((403, "Sender Needs A Number"));
        }
        let body = str::from_utf8(request.body()).map_err(|_| (415, "Text Is Not UTF-8"))?;
        let kind = request.header(HeaderName::ContentType).unwrap_or("");
        let (text, imdn) = text_of(kind, body).ok_or((415, ""))?;
        if text::split(text).1.len() > PARTS_MAX {
            return Err((413, "Text Too Long"));
        }
        Ok(Outgoing {
            from,
            to,
            text: text.to_owned(),
            imdn,
            reference: 0,
            parts_sent: 0,
            parts_unwatched: None,
            return_path: request
                .other(RETURN_PATH_HEADER)
                .filter(|it| !it.is_empty())
                .map(str::to_owned),
        })
    }

    /// The message without the text that its receipt does not need.
    pub(crate) fn shortened(&self) -> Outgoing {
        let mut text: String = self.text.chars().take(QUOTED_MAX).collect();
        text.extend((text.len() < self.text.len()).then_some('…'));
        Outgoing { text, ..self.clone() }
    }

    /// The receipt for the sender, from the recipient's number. `None` if the sender of CPIM wants none.
    /// `id` is that of a notification.
    pub(crate) fn receipt(&self, is_delivered: bool, now_ms: u64, id: u64) -> Option<Incoming> {
        let (from, to) = (self.to.clone(), self.from.clone());
        let return_path = self.return_path.clone();
        let Some(imdn) = &self.imdn else {
            let word = if is_delivered { "Delivered" } else { "Not delivered" };
            // Without a return path the receipt goes to the sender's number, which may be a colleague's.
            let body = match return_path {
                Some(_) => format!("{word}: {}", self.text),
                None => word.to_owned(),
            };
            return Some(Incoming { return_path, ..Incoming::plain(from, to, body) });
        };
        let is_wanted = if is_delivered { imdn.on_success } else { imdn.on_failure };
        let status = if is_delivered { "delivered" } else { "failed" };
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

fn is_type(content_type: &str, wanted: &str) -> bool {
    content_type.split(';').next().is_some_and(|kind| kind.trim().eq_ignore_ascii_case(wanted))
}

/// The plain text of a body, which CPIM may wrap.
fn text_of<'b>(content_type: &str, body: &'b str) -> Option<(&'b str, Option<Imdn>)> {
    if !is_type(content_type, "message/cpim") {
        return is_type(content_type, "text/plain").then_some((body, None));
    }
    let mut sections = body.splitn(3, "\r\n\r\n");
    let (head, inner, text) = (sections.next()?, sections.next()?, sections.next()?);
    // A header of IMDN has the prefix that the sender has chosen for its namespace.
    let value = |headers: &'b str, name: &str| {
        let mut pairs = headers.lines().filter_map(|line| line.split_once(':'));
        let is_it =
            |key: &str| key.rsplit('.').next().is_some_and(|it| it.eq_ignore_ascii_case(name));
        pairs.find(|(key, _)| is_it(key)).map(|(_, value)| value.trim())
    };
    // The notification repeats these two in XML.
    let token = |name| {
        let is_plain = |byte: u8| byte.is_ascii_graphic() && !b"<>&".contains(&byte);
        value(head, name)
            .filter(|it| it.len() <= 128 && it.bytes().all(is_plain))
            .map(str::to_owned)
    };
    let imdn = value(head, "Disposition-Notification").and_then(|wishes| {
        Some(Imdn {
            id: token("Message-ID")?,
            time: token("DateTime")?,
            on_success: wishes.contains("positive-delivery"),
            on_failure: wishes.contains("negative-delivery"),
        })
    });
    is_type(value(inner, "Content-Type")?, "text/plain").then_some((text, imdn))
}

#[cfg(test)]
mod tests {
    use sbc_core::sip::{Limits, parse};

    use super::*;

    fn read(from: &str, to: &str, kind: &str, body: &str) -> Result<Outgoing, u16> {
        let text = format!(
            "MESSAGE sip:{to}@127.0.0.1 SIP/2.0\r\nVia: SIP/2.0/UDP h;branch=z9hG4bK1\r\n\
             From: <sip:{from}@h>;tag=1\r\nTo: <sip:{to}@h>\r\nCall-ID: c\r\nCSeq: 1 MESSAGE\r\n\
             Content-Type: {kind}\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        Outgoing::of(&parse(text.into(), &Limits::NONE).unwrap()).map_err(|(status, _)| status)
    }

    #[test]
    fn only_text_between_addresses_of_sms_is_taken() {
        assert_eq!(read("Shop", "+4915100", "Text/Plain; charset=utf-8", "hi").unwrap().text, "hi");
        assert_eq!(read("+4930", "bob", "text/plain", "hi"), Err(484));
        assert_eq!(read("a.very.long.name", "+4915100", "text/plain", "hi"), Err(403));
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
        assert_eq!(message.receipt(true, 0, 1), None);
        let receipt = message.receipt(false, 0, 1).unwrap();
        assert_eq!((&*receipt.from, &*receipt.to), ("+4915100", "+4930"));
        assert!(receipt.body.contains("<message-id>34jk<") && receipt.body.contains("<failed/>"));
    }
}
