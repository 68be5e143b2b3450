//! The reasons why a sign-in failed, in sentences for the login page. None of them has a token or a
//! secret.

/// The most characters that are shown of a text from outside.
const QUOTE_CHARS_MAX: usize = 200;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("Single sign-on is not set up correctly: {0}.")]
    Settings(String),
    #[error("The provider does not answer at {url}: {why}.")]
    Unreachable { url: String, why: String },
    #[error("The provider's answer at {url} cannot be used: {why}.")]
    BadAnswer { url: String, why: String },
    #[error("Too many people are signing in. Try again.")]
    Busy,
    #[error("This browser has not begun a sign-in, took too long, or refuses cookies. Try again.")]
    NotBegun,
    #[error("The answer belongs to another sign-in than the last one of this browser. Try again.")]
    OtherState,
    #[error("The provider has refused the sign-in: {0}.")]
    Refused(String),
    #[error("The provider has refused the console's request for a token: {0}.")]
    NoToken(String),
    #[error("The provider's token cannot be read: {0}.")]
    Malformed(&'static str),
    #[error(
        "The provider signs with {0}. The console accepts RS, PS and ES algorithms, and EdDSA."
    )]
    Algorithm(String),
    #[error("The signature of the token matches none of the provider's keys.")]
    Signature,
    #[error("The provider calls itself {found}, but `issuer` is {expected}.")]
    Issuer { found: String, expected: String },
    #[error("The token is for another client than `client-id`.")]
    Audience,
    #[error("The token has expired or is not valid yet. Check the clocks of node and provider.")]
    Time,
    #[error("The token was issued for another sign-in: its nonce differs.")]
    Nonce,
    #[error("The provider's user information is about another person than its token.")]
    Subject,
    #[error("The provider has not verified the address {0}, so it gives no role.")]
    Unverified(String),
    #[error(
        "The address {0} belongs to a private Google account, so it gives no role. Sign in with an \
         account of your organisation's Google Workspace."
    )]
    PrivateAccount(String),
    #[error(
        "The provider has left the claim `{0}` out of its token, as Entra ID does for people with \
         too many groups (more than 200). Let it send only the groups that are assigned to the \
         application, or use roles of the application and set `groups-claim` to `roles`."
    )]
    GroupsLeftOut(String),
}

/// A text from outside, short and on one line.
pub(super) fn quote(text: &str) -> String {
    sbc_base::printable::line(text).chars().take(QUOTE_CHARS_MAX).collect()
}

/// An error of OAuth 2.0 (RFC 6749 §4.1.2.1, §5.2).
pub(super) fn oauth(error: &str, description: Option<&str>) -> String {
    match description {
        Some(description) => format!("{} ({})", quote(error), quote(description)),
        None => quote(error),
    }
}
