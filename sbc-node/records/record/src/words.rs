//! The fields of a CDR whose value is one of a set of words. A later release may write further words,
//! so each set keeps a word that it does not know.

use serde::{Deserialize, Serialize};

macro_rules! words {
    ($(#[$doc:meta])* $name:ident { $($variant:ident = $word:literal,)+ }) => {
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
        pub enum $name {
            $(#[serde(rename = $word)] $variant,)+
            /// A word of a later release.
            #[serde(untagged)]
            Other(String),
        }

        impl $name {
            pub(crate) fn is_known(&self) -> bool {
                !matches!(self, $name::Other(_))
            }

            /// The word in the CDR.
            pub fn as_str(&self) -> &str {
                match self {
                    $($name::$variant => $word,)+
                    $name::Other(word) => word,
                }
            }
        }
    };
}

words! {
    /// The party that ended a call.
    EndedBy {
        Caller = "caller",
        Callee = "callee",
        Sbc = "sbc",
    }
}

words! {
    /// The reason why the SBC ended or refused a call.
    EndCause {
        Refused = "refused",
        NoAck = "no-ack",
        SessionExpired = "session-expired",
        MediaTimeout = "media-timeout",
        DurationLimit = "duration-limit",
        PeerGone = "peer-gone",
        Operator = "operator",
        Shutdown = "shutdown",
        AddressMoved = "address-moved",
        SetupTimeout = "setup-timeout",
        Unreachable = "unreachable",
        Media = "media",
        MediaSecurity = "media-security",
        Transferred = "transferred",
        Crash = "crash",
        FeatureCode = "feature-code",
        Redirected = "redirected",
        NotRecorded = "not-recorded",
        RecordingLost = "recording-lost",
        BotLost = "bot-lost",
        NoAgent = "no-agent",
        NoCredit = "no-credit",
        InternalError = "internal-error",
    }
}

words! {
    /// The reason why a call was refused before any target was tried.
    Refusal {
        UnknownSource = "unknown-source",
        TrunkDisabled = "trunk-disabled",
        NoRoute = "no-route",
        Blocked = "blocked",
        BlockedCaller = "blocked-caller",
        NoTrunk = "no-trunk",
        MaxCalls = "max-calls",
        MaxCps = "max-cps",
        WrongPassword = "wrong-password",
        NoUserDirectory = "no-user-directory",
        Access = "access",
        RateLimit = "rate-limit",
        Overload = "overload",
        Fraud = "fraud",
        Script = "script",
        Identity = "identity",
    }
}

words! {
    /// The reason why a target gave no final response, or was not tried.
    AttemptCause {
        Unresolved = "unresolved",
        Unreachable = "unreachable",
        Tls = "tls",
        Password = "password",
        Silent = "silent",
        NoAnswer = "no-answer",
        Cancelled = "cancelled",
        Full = "full",
        Closed = "closed",
        Insecure = "insecure",
        Codec = "codec",
        Media = "media",
        Offline = "offline",
        DoNotDisturb = "do-not-disturb",
        Forwarded = "forwarded",
        NotRecorded = "not-recorded",
    }
}

words! {
    /// The reason why a connection to a target could not be secured.
    TlsFault {
        Expired = "expired",
        NotYetValid = "not-yet-valid",
        OtherName = "other-name",
        UnknownAuthority = "unknown-authority",
        Certificate = "certificate",
        OurCertificate = "our-certificate",
        Incompatible = "incompatible",
        NoTls = "no-tls",
        Closed = "closed",
        NotConfigured = "not-configured",
    }
}

words! {
    /// The reason why a trunk of a route could not take a call.
    Unusable {
        Disabled = "disabled",
        Full = "full",
        Down = "down",
    }
}

words! {
    /// The calls that a route blocks, if it takes only those of some callers.
    Barred {
        Caller = "caller",
        CallerAndNumber = "caller-and-number",
    }
}
