//! The steps of a script. They are stored in the cluster, so their fields are only added.

use sbc_bot_types::{BotSettings, HttpMethod, Parameters, Tracks};
use serde::{Deserialize, Serialize};

/// A URL that has passed the gate of the hosts, or stands in the configuration.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    pub(crate) url: String,
    pub(crate) method: HttpMethod,
}

impl std::fmt::Debug for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?} {}", self.method, sbc_base::redact::url(&self.url))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Verb {
    /// The stream to the `url` of the trunk.
    Bot,
    Connect(Stream),
    Start(Stream),
    /// With the name of a started stream.
    Stop(String),
    /// `<Say>` and `<Play>`.
    Play {
        clip: Clip,
        times: u32,
    },
    Keys(String),
    /// `<Pause>`, or the wait for digits that ends a `<Gather>`. They share a stored form so that a node of
    /// an earlier release can take over the call: it plays the prompts, and goes on as if no key was pressed.
    Pause {
        seconds: u32,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        gather: Option<Gather>,
    },
    Dial(Dial),
    /// Asks for the next document. The fields are sent beside those of the call.
    Redirect {
        target: Target,
        fields: Parameters,
    },
    Reject {
        is_busy: bool,
    },
    Hangup,
    /// With the name of its element.
    Unsupported(String),
}

impl Verb {
    /// The script of a call that has been given no other.
    pub(crate) fn first(settings: &BotSettings) -> Verb {
        match settings.script.webhook.clone() {
            Some(url) => Verb::redirect(Target { url, method: settings.script.method }),
            None => Verb::Bot,
        }
    }

    pub(crate) fn redirect(target: Target) -> Verb {
        Verb::Redirect { target, fields: Parameters::new() }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Clip {
    Speech(Utterance),
    File(Target),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Utterance {
    pub(crate) text: String,
    pub(crate) language: Option<String>,
    pub(crate) voice: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stream {
    pub(crate) target: Target,
    pub(crate) name: String,
    pub(crate) parameters: Parameters,
    pub(crate) tracks: Tracks,
    pub(crate) callback: Option<Target>,
    /// The `action` of a `<Connect>`, for a call that ends in the stream. It also follows as a redirection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) action: Option<Target>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gather {
    /// The number of verbs before this one that are nested in the `<Gather>`. A digit interrupts them.
    pub(crate) prompts: usize,
    pub(crate) digits_max: usize,
    pub(crate) finish_key: Option<char>,
    pub(crate) action: Target,
    /// `actionOnEmptyResult`.
    pub(crate) reports_empty: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dial {
    pub(crate) to: String,
    pub(crate) headers: Parameters,
    pub(crate) timeout_s: u32,
    pub(crate) action: Option<Target>,
    /// Whether no further number of the same `<Dial>` follows.
    pub(crate) is_last: bool,
    /// An attribute that would change the call at Twilio, and has no effect here.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) ignored: Option<String>,
}
