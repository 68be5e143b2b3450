//! Chat rooms as a service of the shard: it recognises a MESSAGE for a room, and passes its text to `sbc-chat`.

use sbc_b2bua::service::{CallService, IncomingText, ServiceContext, TextStep};
use sbc_contract::consult::{Reply, ServiceQuery};
use sbc_contract::sip::{HeaderName, Message};
use sbc_contract::{ChatMessage, ChatReply, Config};

/// Typing indicators (RFC 3994) and delivery reports (RFC 5438). They concern one conversation, and no room passes
/// them on.
const NOTIFICATIONS: [&str; 2] = ["application/im-iscomposing+xml", "message/imdn+xml"];

/// The service for the messages to chat rooms. It keeps no state.
#[derive(Debug)]
pub struct ChatRooms;

impl CallService for ChatRooms {
    fn follows_calls(&self, _: &Config) -> bool {
        false
    }

    fn is_idle(&self) -> bool {
        true
    }

    fn take_text(&self, cx: &dyn ServiceContext, text: IncomingText<'_>) -> Option<TextStep> {
        let policy = cx.config().calls.chat.as_ref()?;
        let registrar = cx.config().registrar.as_ref()?;
        // A user whose name begins with the prefix keeps its messages.
        if !policy.is_room(text.to.name()) || registrar.users.knows(text.to.aor()) {
            return None;
        }
        let Some(sender) = text.sender else {
            return Some(TextStep::Respond(403, "Not Authenticated"));
        };
        // A user with addresses in several domains has the rooms of its main one.
        let main = registrar.main_address(sender);
        let domains = [sender.domain(), main.rsplit('@').next().unwrap_or_default()];
        if !domains.iter().any(|domain| domain.eq_ignore_ascii_case(text.to.domain())) {
            return Some(TextStep::Respond(403, "Other Domain"));
        }
        let body = match plain_text(text.message) {
            Ok(body) => body,
            Err(status) => return Some(TextStep::Respond(status, "")),
        };
        let message =
            ChatMessage { sender: main.into(), room: text.to.name().into(), text: body.into() };
        Some(TextStep::Wait(Box::new(ServiceQuery::Chat(message))))
    }

    fn text_reply(&self, reply: &Reply) -> Option<(u16, &'static str)> {
        let Reply::Chat(reply) = reply else { return None };
        Some(match reply {
            ChatReply::Done => (200, ""),
            ChatReply::NoSuchRoom => (404, "No Such Room"),
            ChatReply::NotAMember => (403, "Not A Member"),
            ChatReply::TooFast => (486, "Too Many Messages"),
            ChatReply::Unavailable => (503, ""),
        })
    }
}

/// The text of a message, or the status for a body that no room takes.
fn plain_text(message: &Message) -> Result<&str, u16> {
    let content_type = message.header(HeaderName::ContentType).unwrap_or("text/plain");
    let media_type = content_type.split(';').next().unwrap_or_default().trim();
    if NOTIFICATIONS.iter().any(|known| media_type.eq_ignore_ascii_case(known)) {
        return Err(200);
    }
    // The shard has removed the header from any body that it could inflate.
    let is_encoded = message.values(HeaderName::ContentEncoding).any(|it| it != "identity");
    if !media_type.eq_ignore_ascii_case("text/plain") || is_encoded {
        return Err(415);
    }
    if message.body().len() > ChatMessage::TEXT_BYTES_MAX {
        return Err(413);
    }
    std::str::from_utf8(message.body()).map_err(|_| 415)
}
