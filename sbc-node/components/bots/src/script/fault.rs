//! The reasons why a script cannot go on as it is written.

use std::error::Error as _;
use std::fmt;

/// Callers may see these words as a reason phrase, so they name no host and quote no text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    #[error("{0} {1}")]
    Source(Source, SourceError),
    #[error("Webhook Loops By Redirect")]
    Loop,
    #[error("TwiML Is Not XML")]
    NotXml,
    #[error("TwiML Has A DTD")]
    Dtd,
    #[error("TwiML Lacks Response")]
    NoResponse,
    #[error("TwiML Is Too Large")]
    TooLarge,
    #[error("TwiML Has The Unsupported Verb {0}")]
    Unsupported(String),
    #[error("TwiML Has The Ignored Attribute {0}")]
    Ignored(String),
    #[error("TwiML Has A Bad {0}")]
    Bad(&'static str),
    /// With the scheme, the host and the port, for the operator.
    #[error("Host Is Not Among The Hosts Of The Bot")]
    Host(String),
    #[error("Another Host Leads Back To The Bot")]
    LeadsBack,
    #[error("Say Needs The Section Speech")]
    NoSpeech,
    #[error("TwiML Starts Too Many Streams")]
    Streams,
}

impl Fault {
    /// Twilio's number for this fault of a document.
    pub(crate) fn error_code(&self) -> u32 {
        match self {
            Fault::Source(_, SourceError::Unreachable(_)) => 11_205,
            Fault::Source(_, SourceError::TooLarge) | Fault::TooLarge => 11_750,
            Fault::Source(..) | Fault::Loop => 11_200,
            Fault::Host(_) | Fault::LeadsBack => 11_100,
            _ => 12_100,
        }
    }

    /// The words for the log, the alarm and the Calls resource.
    pub(crate) fn in_full(&self) -> String {
        match self {
            Fault::Host(host) => format!("{self}: {host}"),
            Fault::Source(_, SourceError::Unreachable(why) | SourceError::NoAudio(why)) => {
                format!("{self}: {why}")
            }
            _ => self.to_string(),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    Webhook,
    Play,
    Speech,
}

impl Source {
    pub(crate) fn fault(self, error: SourceError) -> Fault {
        Fault::Source(self, error)
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Source::Webhook => "Webhook",
            Source::Play => "Server Of Play",
            Source::Speech => "Speech",
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SourceError {
    #[error("Cannot Be Reached")]
    Unreachable(String),
    #[error("Does Not Answer In Time")]
    Timeout,
    #[error("Answers HTTP {0}")]
    Status(u16),
    #[error("Ends With An Error")]
    Exit,
    #[error("Sends Too Much")]
    TooLarge,
    #[error("Redirects Too Often")]
    Redirects,
    #[error("Sends Neither WAV Nor MP3")]
    NoAudio(String),
}

impl SourceError {
    pub(crate) fn of_http(error: &sbc_http::Error) -> SourceError {
        if matches!(error, sbc_http::Error::TooLong(_)) {
            return SourceError::TooLarge;
        }
        let innermost = std::iter::successors(error.source(), |&error| error.source()).last();
        SourceError::Unreachable(innermost.map_or_else(|| error.to_string(), ToString::to_string))
    }
}
