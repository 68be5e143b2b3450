//! The rule for each header: whether and when it crosses the SBC. `b2bua/src/message/hide.rs` applies
//! the rules, the check of the configuration uses them
//! ([`HeaderPolicy::may_name`](super::HeaderPolicy::may_name)), and a test compares them with
//! `docs/reference/headers.md`.

use crate::sip::HeaderName;

/// The treatment of a header that one side sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum HeaderRule {
    /// Never crosses: the SBC writes its own for each side, and no policy can change that.
    Own,
    /// Always crosses. The SBC's host replaces that of the other side in the few headers that have
    /// one.
    Always,
    /// Describes the body and crosses with it.
    Body,
    /// Names users. Crosses between trusted trunks (RFC 3325), or if both policies have its full
    /// name.
    Identity,
    /// Authorises early media (RFC 5009). Crosses from a trusted trunk, or one that accepts its full name.
    Network,
    /// Names the product. The SBC writes its own, unless both policies have the header's full name.
    Product,
    /// Crosses from a core that challenges phones to these phones.
    Challenge,
    /// Crosses from phones to a core that challenges them, except credentials for the SBC's own
    /// realm.
    Credentials,
    /// Location of the caller (RFC 6442). Crosses in emergency calls, otherwise by policy.
    Location,
    /// Crosses if the header policies of both trunks name it.
    Policy,
}

impl HeaderRule {
    /// All rules, in the order of the documentation.
    pub const ALL: [HeaderRule; 10] = [
        HeaderRule::Always,
        HeaderRule::Body,
        HeaderRule::Identity,
        HeaderRule::Network,
        HeaderRule::Location,
        HeaderRule::Policy,
        HeaderRule::Product,
        HeaderRule::Challenge,
        HeaderRule::Credentials,
        HeaderRule::Own,
    ];

    /// The rule for a header.
    #[inline]
    pub fn of(name: HeaderName) -> HeaderRule {
        use HeaderName as H;
        match name {
            H::Via
            | H::From
            | H::To
            | H::CallId
            | H::CSeq
            | H::MaxForwards
            | H::ContentLength
            | H::ContentType
            | H::Contact
            | H::Route
            | H::RecordRoute
            | H::Path
            | H::ServiceRoute
            | H::Allow
            | H::Supported
            | H::Require
            | H::ProxyRequire
            | H::Unsupported
            | H::SessionExpires
            | H::MinSe
            | H::RAck
            | H::RSeq
            | H::Replaces
            | H::ReferTo
            | H::TargetDialog
            | H::Join
            | H::Timestamp
            | H::FlowTimer => HeaderRule::Own,
            H::Accept
            | H::AcceptContact
            | H::AcceptEncoding
            | H::AcceptLanguage
            | H::AllowEvents
            | H::Date
            | H::Event
            | H::Expires
            | H::GeolocationError
            | H::InfoPackage
            | H::MinExpires
            | H::Priority
            | H::Privacy
            | H::Reason
            | H::RecvInfo
            | H::ReferredBy
            | H::ReferSub
            | H::RejectContact
            | H::RequestDisposition
            | H::ResourcePriority
            | H::RetryAfter
            | H::SipEtag
            | H::SipIfMatch
            | H::Subject
            | H::SubscriptionState
            | H::SuppressIfMatch
            | H::UserToUser
            | H::Warning => HeaderRule::Always,
            H::ContentDisposition
            | H::ContentEncoding
            | H::ContentId
            | H::ContentLanguage
            | H::ContentTransferEncoding
            | H::MimeVersion => HeaderRule::Body,
            H::PAssertedIdentity
            | H::PPreferredIdentity
            | H::RemotePartyId
            | H::Diversion
            | H::HistoryInfo => HeaderRule::Identity,
            H::PEarlyMedia => HeaderRule::Network,
            H::UserAgent | H::Server => HeaderRule::Product,
            H::ProxyAuthenticate | H::WwwAuthenticate | H::AuthenticationInfo => {
                HeaderRule::Challenge
            }
            H::Authorization | H::ProxyAuthorization => HeaderRule::Credentials,
            H::Geolocation | H::GeolocationRouting => HeaderRule::Location,
            H::AlertInfo
            | H::CallInfo
            | H::ErrorInfo
            | H::FeatureCaps
            | H::Identity
            | H::IdentityInfo
            | H::InReplyTo
            | H::Organization
            | H::PAccessNetworkInfo
            | H::PAssociatedUri
            | H::PCalledPartyId
            | H::PChargingFunctionAddresses
            | H::PChargingVector
            | H::PVisitedNetworkId
            | H::ReplyTo
            | H::SessionId
            | H::Other => HeaderRule::Policy,
        }
    }

    /// Whether a trunk's policy may name such a header.
    pub fn may_be_named(self) -> bool {
        match self {
            HeaderRule::Own
            | HeaderRule::Body
            | HeaderRule::Challenge
            | HeaderRule::Credentials => false,
            HeaderRule::Always
            | HeaderRule::Identity
            | HeaderRule::Network
            | HeaderRule::Product
            | HeaderRule::Location
            | HeaderRule::Policy => true,
        }
    }

    /// Whether a pattern that ends in `*` covers such a header. Headers that name users must be
    /// written in full, so that nobody reveals them by accident.
    pub fn is_covered(self) -> bool {
        matches!(self, HeaderRule::Location | HeaderRule::Policy)
    }
}

/// Whether a header would reveal a caller who asked for privacy (RFC 3323 §4.1, RFC 5379 §5).
/// Untrusted trunks do not get such headers then, whatever the policies say.
pub fn is_personal(name: HeaderName) -> bool {
    use HeaderName as H;
    matches!(
        name,
        H::PAssertedIdentity
            | H::PPreferredIdentity
            | H::RemotePartyId
            | H::Diversion
            | H::HistoryInfo
            | H::ReferredBy
            | H::ReplyTo
            | H::InReplyTo
            | H::Organization
            | H::CallInfo
            | H::Subject
            | H::Identity
            | H::IdentityInfo
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::routing::HeaderPolicy;

    fn names(rule: HeaderRule) -> Vec<&'static str> {
        HeaderName::all().filter(|n| HeaderRule::of(*n) == rule).map(HeaderName::as_str).collect()
    }

    /// The headers that the documentation lists for a rule.
    fn documented(page: &str, rule: &str) -> Vec<String> {
        let marker = format!("| {rule} |");
        let row = page.lines().find(|line| line.starts_with(&marker));
        let row =
            row.unwrap_or_else(|| panic!("docs/reference/headers.md has no row \"{marker}\""));
        let cell = row.split('|').nth(2).unwrap();
        cell.split('`').skip(1).step_by(2).map(str::to_owned).collect()
    }

    #[test]
    fn the_documentation_names_each_header_where_the_table_has_it() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/reference/headers.md");
        let page = std::fs::read_to_string(path).unwrap();
        for rule in HeaderRule::ALL {
            let mut wanted = names(rule);
            let mut found = documented(&page, &format!("{rule:?}").to_lowercase());
            wanted.sort_unstable();
            found.sort_unstable();
            assert_eq!(found, wanted, "{rule:?}");
        }
        let mut personal: Vec<_> =
            HeaderName::all().filter(|n| is_personal(*n)).map(HeaderName::as_str).collect();
        let mut found = documented(&page, "withheld");
        personal.sort_unstable();
        found.sort_unstable();
        assert_eq!(found, personal);
    }

    #[test]
    fn a_name_that_the_check_accepts_takes_effect() {
        for name in HeaderName::all() {
            let rule = HeaderRule::of(name);
            assert_eq!(HeaderPolicy::may_name(name.as_str()), rule.may_be_named(), "{name}");
            let policy = HeaderPolicy {
                accept: vec![name.as_str().to_ascii_uppercase().into()],
                pass: vec![name.as_str().into()],
                set: vec![],
            };
            let crosses = HeaderPolicy::crosses(&policy, &policy, name, name.as_str());
            assert_eq!(crosses, rule.may_be_named(), "{name}");
            if let Some(compact) = name.compact() {
                assert_eq!(HeaderPolicy::may_name(&compact.to_string()), rule.may_be_named());
                let crosses =
                    HeaderPolicy::crosses(&policy, &policy, name, compact.encode_utf8(&mut [0; 4]));
                assert_eq!(crosses, rule.may_be_named(), "{name} as {compact}");
            }
        }
    }
}
