//! Methods and status codes: those of the registries, and a variant for unknown ones.
//!
//! The B2BUA decides how a method affects a call.

use std::fmt;

macro_rules! methods {
    ($($id:ident $name:literal;)*) => {
        /// A SIP method. Case-sensitive (RFC 3261 §7.1): `invite` is an [`Method::Other`].
        #[derive(Clone, Debug, PartialEq, Eq, Hash)]
        pub enum Method { $($id,)* Other(Box<str>) }

        impl Method {
            /// Every method that has an id of its own.
            pub const KNOWN: &'static [Method] = &[$(Method::$id,)*];

            /// The method of a token. The caller has checked that it is one.
            #[inline]
            pub fn new(token: &str) -> Method {
                Method::known(token.as_bytes()).unwrap_or_else(|| Method::Other(token.into()))
            }

            /// `None` for an extension method, and for bytes that are not a method.
            #[inline]
            pub(super) fn known(token: &[u8]) -> Option<Method> {
                $(if token == $name.as_bytes() { return Some(Method::$id); })*
                None
            }

            /// The name as written in messages.
            #[inline]
            pub fn as_str(&self) -> &str {
                match self { $(Method::$id => $name,)* Method::Other(name) => name }
            }
        }
    };
}

methods! {
    Invite "INVITE";
    Ack "ACK";
    Bye "BYE";
    Cancel "CANCEL";
    Register "REGISTER";
    Options "OPTIONS";
    Prack "PRACK";
    Update "UPDATE";
    Info "INFO";
    Subscribe "SUBSCRIBE";
    Notify "NOTIFY";
    Refer "REFER";
    Message "MESSAGE";
    Publish "PUBLISH";
}

impl Method {
    /// Whether the SBC knows the method at all; others get 501 (RFC 3261 §21.5.2).
    pub fn is_known(&self) -> bool {
        !matches!(self, Method::Other(_))
    }
}

impl fmt::Display for Method {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The reason phrase that the defining RFC gives to a status code; a generic one otherwise.
///
/// The SBC itself answers with the statuses below. `make docs` copies the list to
/// `docs/reference/response-codes.md`, and `tests/tidy` checks that it is complete.
///
/// - silence: no usable Via; junk; a datagram of CR, LF, NUL or spaces (keepalive); an unknown
///   source with `unknown-source = "silent"`; an access rule or limit that drops the request; a
///   response without a transaction
/// - 400, with the defect in the reason phrase: a required header is missing, occurs twice or
///   cannot be parsed; two different Content-Lengths; a bad CSeq; INVITE, SUBSCRIBE or REFER
///   without a usable Contact; REFER without a usable Refer-To; an unreadable presence document
/// - 401, 407: a phone must authenticate, or its credentials are wrong or stale
/// - 402: a [prepaid call](charging.md#prepaid-calls-ro) without credit
/// - 403: an unknown source (`unknown-source = "reject"`); an access rule, a limit or a fraud
///   profile; a route or prefix with `reject`; REFER from a trunk with `transfers = "refuse"`; a
///   phone that is not registered, uses another user's address, or registers too many contacts; an
///   unauthorised SUBSCRIBE or PUBLISH; a phone's request that matches no tenant; call forwarding
///   to an emergency number; a stale STIR/SHAKEN signature with `invalid = "refuse"`; a challenge
///   of the target that the SBC cannot answer
/// - 404: no route matches; a request for a user of another tenant;
///   a REGISTER for an unknown user, or for a domain that is not served
/// - 405 with Allow: a known method that is not accepted here, such as REGISTER from a trunk; in a
///   subscription, anything except SUBSCRIBE from the subscriber and NOTIFY from the notifier
/// - 406 with Accept: a SUBSCRIBE for BLF, presence or MWI that does not accept the SBC's document
///   type
/// - 408: no target answered an INVITE in time
/// - 412: a PUBLISH whose SIP-If-Match names no publication (RFC 3903)
/// - 413: a published document above `max-document-bytes`; a MESSAGE to be stored that is above
///   `messages-bytes`
/// - 415 with Accept: a body or an encoding that is not understood
/// - 416: a Request-URI scheme that is not sip, sips or tel
/// - 420 with Unsupported: Require or Proxy-Require with an unsupported option tag
/// - 421 with Require: a SUBSCRIBE to a resource list without `Supported: eventlist` (RFC 4662)
/// - 422 with Min-SE: a Session-Expires below `min-se`
/// - 423 with Min-Expires: a registration, subscription or publication for less than `min-expires`
/// - 428: no STIR/SHAKEN signature, with `missing = "refuse"`
/// - 430: the [proxy](proxy.md#path) has lost the connection of a phone (RFC 5626)
/// - 436, 437, 438: with `invalid = "refuse"`, a STIR/SHAKEN signature whose certificate cannot be
///   fetched (436) or is not trusted (437), or which is invalid (438)
/// - 439: a phone requests SIP Outbound (RFC 5626), but a proxy in between does not support it
/// - 440: a request that the proxy would fork to more targets than its Max-Breadth allows
/// - 480 with Warning 380: a request for a `sips:` URI that came without TLS, or for which no
///   target has TLS ([tls.md](tls.md#sips))
/// - 480: a user without a registered contact; a redirection without a usable contact; a forwarding
///   loop; a MESSAGE for an offline user that cannot be stored; a call that the SBC ended before it
///   was answered; an appearance of a [shared line](office.md#shared-lines) that cannot be seized
/// - 481: an in-dialog request, a CANCEL or a Replaces that matches nothing on any node; INFO
///   outside a call; NOTIFY without a subscription, unless its trunk has `unsolicited-notify`
/// - 482: the same request arrived by several paths (merged request); a request has come back to
///   the proxy unchanged
/// - 483: Max-Forwards is 0
/// - 484: a feature code for call forwarding without its number
/// - 486: the called user has set do not disturb, or has no idle shared line appearance
/// - 487: the INVITE was cancelled
/// - 488: SDP that cannot be parsed or has a forbidden address; no codec that any target allows, or
///   `Transcoding Limit` if [transcoding](audio.md#transcoding) has no capacity; `No Common Codec`
///   if the answer has no codec of the offer; encryption that the trunk does not accept
///   ([srtp.md](srtp.md)); only streams over TCP, other than relayed MSRP; `Insufficient Bandwidth`
///   for a re-INVITE beyond `max-kbps`; active streams after the eighth `m=` line; a re-INVITE that
///   would break an active stream for one of these reasons (the call continues)
/// - 489: SUBSCRIBE without Event; a request to the SBC's own presence service for an event that it
///   does not serve
/// - 491, 500 with Retry-After: an offer while another offer is pending (glare, RFC 3261 §14.2);
///   491 also for a REFER before the answer or during a transfer
/// - 500: every trunk of the route is down or disabled; no target could be reached; the best
///   response of any target was 420, 421, 422 or 503; a CSeq that is out of order
/// - 501 with Allow: an unknown method
/// - 502: the target of a proxied request has sent a 2xx without the sender's Via
/// - 503 with Retry-After: this node is overloaded (a table or a shard's queue is full, or no media
///   port is left), the caller is over its rate, the user database or the upstream registrar does
///   not answer, or the node drains or stops
/// - 503 without Retry-After: `Insufficient Bandwidth` beyond `max-kbps`; the charging system of a
///   prepaid call does not answer; the target trunk, group or prefix is at its limit; the caller's
///   trunk is disabled; a ringing call
///   [cannot move with its virtual IP](failover.md#ringing-calls-in-a-planned-move); the name
///   of the target does not resolve; a [required recording](recording.md#required-recordings)
///   cannot begin. Without Retry-After, the status concerns this call only (RFC 3261 §21.5.4)
/// - 504: no final response to a request other than INVITE, or no PRACK
/// - 505: a SIP version that is not 2.0
/// - 513: a message, its headers or its body is over the limit
/// - 555: a REGISTER that names a push service which is not in `providers` (RFC 8599)
/// - 580: a caller whose [preconditions](mobile.md#preconditions) fail or time out
/// - 603: a script or an application rejects a request without giving a status; with the phrase
///   `Network Blocked`, a [screening rule](screening.md) with `then = "block"`
pub fn reason_phrase(status: u16) -> &'static str {
    match status {
        100 => "Trying",
        180 => "Ringing",
        181 => "Call Is Being Forwarded",
        182 => "Queued",
        183 => "Session Progress",
        199 => "Early Dialog Terminated",
        200 => "OK",
        202 => "Accepted",
        204 => "No Notification",
        300 => "Multiple Choices",
        301 => "Moved Permanently",
        302 => "Moved Temporarily",
        305 => "Use Proxy",
        380 => "Alternative Service",
        400 => "Bad Request",
        401 => "Unauthorized",
        402 => "Payment Required",
        403 => "Forbidden",
        404 => "Not Found",
        405 => "Method Not Allowed",
        406 => "Not Acceptable",
        407 => "Proxy Authentication Required",
        408 => "Request Timeout",
        410 => "Gone",
        412 => "Conditional Request Failed",
        413 => "Request Entity Too Large",
        414 => "Request-URI Too Long",
        415 => "Unsupported Media Type",
        416 => "Unsupported URI Scheme",
        417 => "Unknown Resource-Priority",
        420 => "Bad Extension",
        421 => "Extension Required",
        422 => "Session Interval Too Small",
        423 => "Interval Too Brief",
        424 => "Bad Location Information",
        428 => "Use Identity Header",
        429 => "Provide Referrer Identity",
        430 => "Flow Failed",
        433 => "Anonymity Disallowed",
        436 => "Bad Identity Info",
        437 => "Unsupported Credential",
        438 => "Invalid Identity Header",
        439 => "First Hop Lacks Outbound Support",
        440 => "Max-Breadth Exceeded",
        469 => "Bad Info Package",
        470 => "Consent Needed",
        480 => "Temporarily Unavailable",
        481 => "Call/Transaction Does Not Exist",
        482 => "Loop Detected",
        483 => "Too Many Hops",
        484 => "Address Incomplete",
        485 => "Ambiguous",
        486 => "Busy Here",
        487 => "Request Terminated",
        488 => "Not Acceptable Here",
        489 => "Bad Event",
        491 => "Request Pending",
        493 => "Undecipherable",
        494 => "Security Agreement Required",
        500 => "Server Internal Error",
        501 => "Not Implemented",
        502 => "Bad Gateway",
        503 => "Service Unavailable",
        504 => "Server Time-out",
        505 => "Version Not Supported",
        513 => "Message Too Large",
        555 => "Push Notification Service Not Supported",
        580 => "Precondition Failure",
        600 => "Busy Everywhere",
        603 => "Decline",
        604 => "Does Not Exist Anywhere",
        606 => "Not Acceptable",
        607 => "Unwanted",
        608 => "Rejected",
        _ => match status / 100 {
            1 => "Progress",
            2 => "Success",
            3 => "Redirection",
            4 => "Client Error",
            5 => "Server Error",
            _ => "Global Failure",
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn methods_are_case_sensitive_and_round_trip() {
        for method in Method::KNOWN {
            assert_eq!(&Method::new(method.as_str()), method);
        }
        assert_eq!(Method::new("invite"), Method::Other("invite".into()));
        assert!(!Method::new("NEWMETHOD").is_known());
    }
}
