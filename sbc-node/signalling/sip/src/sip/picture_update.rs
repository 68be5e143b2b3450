//! The body of an INFO request that asks for a key frame (RFC 5168).

use super::{HeaderName, Message};

pub const CONTENT_TYPE: &str = "application/media_control+xml";

/// The body of a request for all video streams of a session.
pub const REQUEST: &str = "<?xml version=\"1.0\" encoding=\"utf-8\"?>\r\n\
    <media_control><vc_primitive><to_encoder><picture_fast_update/></to_encoder></vc_primitive></media_control>\r\n";

/// Whether an INFO asks for a key frame. The report of an error may quote such a request, and is not one.
pub fn is_request(message: &Message) -> bool {
    let kind = message.header(HeaderName::ContentType).and_then(|value| value.split(';').next());
    let names = |element: &str| memchr::memmem::find(message.body(), element.as_bytes()).is_some();
    kind.is_some_and(|kind| kind.trim().eq_ignore_ascii_case(CONTENT_TYPE))
        && names("picture_fast_update")
        && !names("general_error")
}
