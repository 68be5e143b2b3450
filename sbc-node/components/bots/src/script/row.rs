//! A call with a script as the cluster stores it, and as Twilio's requests and its Calls resource show it.

use std::collections::VecDeque;

use sbc_bot_types::{BotSettings, CallsReply, Parameters};
use sbc_files::time::Utc;
use sbc_table::{JsonRow, Kind, item_kinds};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::cookies::Cookies;
use super::verb::{Stream, Target, Verb};

const API_VERSION: &str = "2010-04-01";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Status {
    #[default]
    Queued,
    Initiated,
    Ringing,
    InProgress,
    Completed,
    Busy,
    NoAnswer,
    Canceled,
    Failed,
}

impl Status {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Status::Queued => "queued",
            Status::Initiated => "initiated",
            Status::Ringing => "ringing",
            Status::InProgress => "in-progress",
            Status::Completed => "completed",
            Status::Busy => "busy",
            Status::NoAnswer => "no-answer",
            Status::Canceled => "canceled",
            Status::Failed => "failed",
        }
    }

    /// The word of `StatusCallbackEvent` that asks for this status.
    fn event(self) -> Option<&'static str> {
        match self {
            Status::Queued => None,
            Status::Initiated => Some("initiated"),
            Status::Ringing => Some("ringing"),
            Status::InProgress => Some("answered"),
            Status::Completed
            | Status::Busy
            | Status::NoAnswer
            | Status::Canceled
            | Status::Failed => Some("completed"),
        }
    }

    pub(crate) fn is_final(self) -> bool {
        self.event() == Some("completed")
    }

    /// The end of a call that has got this SIP status.
    pub(crate) fn of_failure(status: u16, has_rung: bool) -> Status {
        match status {
            486 | 600 | 603 => Status::Busy,
            // A dialler must not count an attempt if the carrier has stayed silent.
            408 | 487 if !has_rung => Status::Failed,
            408 | 480 | 487 => Status::NoAnswer,
            _ => Status::Failed,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StatusCallback {
    pub(crate) target: Target,
    pub(crate) events: Vec<String>,
}

impl StatusCallback {
    pub(crate) fn at_the_end(target: Target) -> StatusCallback {
        StatusCallback { target, events: vec!["completed".to_owned()] }
    }
}

/// `MachineDetection` and the fields that go with it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Detection {
    pub(crate) awaits_beep: bool,
    pub(crate) timeout_s: u32,
    /// The script does not wait for the verdict.
    pub(crate) is_async: bool,
    pub(crate) callback: Option<Target>,
}

/// A request to a server of the bot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    pub(crate) target: Target,
    pub(crate) fields: Parameters,
    pub(crate) cookies: Cookies,
}

impl Request {
    /// A call has one of these for each of its states at most.
    pub(crate) fn is_status_callback(&self) -> bool {
        self.fields.contains_key("CallbackSource")
    }
}

/// Only the node that has the call writes it. Its key is [`key`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CallRow {
    pub(crate) node: u64,
    /// The id of the call into which a transfer has brought the bot. The key keeps the first id.
    pub(crate) moved_to: Option<String>,
    pub(crate) from: String,
    pub(crate) to: String,
    /// The number that has forwarded an incoming call, and the display name of its caller.
    pub(crate) forwarded_from: Option<String>,
    pub(crate) caller_name: Option<String>,
    /// The caller has asked for privacy, so a `<Dial>` must not present its number.
    pub(crate) is_withheld: bool,
    pub(crate) is_outgoing: bool,
    pub(crate) status: Status,
    /// The final response to an outgoing call.
    pub(crate) sip_status: Option<u16>,
    pub(crate) created_ms: u64,
    pub(crate) updated_ms: u64,
    pub(crate) answered_ms: Option<u64>,
    pub(crate) answered_by: Option<String>,
    /// Until its verdict.
    pub(crate) detection: Option<Detection>,
    pub(crate) ring_s: Option<u32>,
    pub(crate) limit_s: Option<u32>,
    pub(crate) callback: Option<StatusCallback>,
    pub(crate) callbacks_sent: u32,
    /// The first one is under way, and begins again after a takeover.
    pub(crate) verbs: VecDeque<Verb>,
    /// It is asked in place of the next document, if that fails.
    pub(crate) fallback: Option<Target>,
    pub(crate) cookies: Cookies,
    /// The streams of `<Start>` that are open.
    pub(crate) started: Vec<Stream>,
    /// The first verb is a `<Dial>` whose target has answered in a second call of the gateway.
    pub(crate) is_bridged: bool,
    /// The time of that answer.
    pub(crate) bridged_ms: Option<u64>,
    /// The id of the last [`Update`] that was carried out.
    pub(crate) update: u64,
}

impl JsonRow for CallRow {
    const KIND: &'static Kind = &item_kinds::BOT_CALLS;
}

/// The key has the trunk, so the credentials of one trunk cannot name the call of another.
pub(crate) fn key(trunk: &str, call: &str) -> String {
    format!("{call}/{trunk}")
}

/// The call and the trunk of a [`key`].
pub(crate) fn parts_of(key: &str) -> Option<(&str, &str)> {
    key.split_once('/')
}

/// The last change that the Calls resource has ordered for the call with the same key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Update {
    pub(crate) id: u64,
    /// They replace the script.
    pub(crate) verbs: Option<Vec<Verb>>,
    pub(crate) fallback: Option<Target>,
    /// Ends the call if it still rings.
    pub(crate) cancels: bool,
    pub(crate) callback: Option<Target>,
    pub(crate) limit_s: Option<u32>,
}

impl JsonRow for Update {
    const KIND: &'static Kind = &item_kinds::BOT_UPDATES;
}

/// A call that a node without a floating address asks another one to create. Its [`key`] has a random id.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Delegation {
    pub(crate) node: u64,
    /// The request has failed by then, so a node that has restarted must not call.
    pub(crate) until_ms: u64,
    /// The checked call, and the headers of its INVITE. The reply takes their place.
    pub(crate) call: Option<(CallRow, Parameters)>,
    pub(crate) reply: Option<CallsReply>,
}

impl JsonRow for Delegation {
    const KIND: &'static Kind = &item_kinds::BOT_DELEGATIONS;
}

impl CallRow {
    /// Returns the status callback that the change causes.
    pub(crate) fn enter(
        &mut self,
        status: Status,
        now_ms: u64,
        settings: &BotSettings,
        call: &str,
    ) -> Option<Request> {
        self.status = status;
        self.updated_ms = now_ms;
        if status == Status::InProgress {
            self.answered_ms = Some(now_ms);
        }
        let request = self.status_callback(settings, call);
        self.callbacks_sent += u32::from(request.is_some());
        if status.is_final() {
            self.verbs.clear();
            self.started.clear();
            self.callback = None;
            self.fallback = None;
            self.cookies = Cookies::default();
            self.detection = None;
        }
        request
    }

    fn status_callback(&self, settings: &BotSettings, call: &str) -> Option<Request> {
        let (callback, event) = (self.callback.as_ref()?, self.status.event()?);
        if !callback.events.iter().any(|wanted| wanted == event) {
            return None;
        }
        let mut request = self.request(callback.target.clone(), settings, call);
        let further = [
            ("CallbackSource", Some("call-progress-events".to_owned())),
            ("SequenceNumber", Some(self.callbacks_sent.to_string())),
            ("Timestamp", Some(Utc(self.updated_ms).rfc2822())),
            ("CallDuration", self.duration_s().map(|seconds| seconds.to_string())),
            ("Duration", self.duration_s().map(|seconds| seconds.div_ceil(60).to_string())),
            ("SipResponseCode", self.sip_status.map(|status| status.to_string())),
        ];
        let further =
            further.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)));
        request.fields.extend(further);
        Some(request)
    }

    /// A request with the fields that Twilio sends for each call.
    pub(crate) fn request(&self, target: Target, settings: &BotSettings, call: &str) -> Request {
        let (account, sid) = (settings.account_sid(), settings.call_sid(call));
        let fields = [
            ("AccountSid", account),
            ("CallSid", &*sid),
            ("ApiVersion", API_VERSION),
            ("CallStatus", self.status.as_str()),
            ("Direction", self.direction()),
            ("From", &*self.from),
            ("Caller", &*self.from),
            ("To", &*self.to),
            ("Called", &*self.to),
        ];
        let optional = [
            ("AnsweredBy", &self.answered_by),
            ("ForwardedFrom", &self.forwarded_from),
            ("CallerName", &self.caller_name),
        ];
        let known =
            optional.into_iter().filter_map(|(name, value)| Some((name, value.as_deref()?)));
        let fields = fields.into_iter().chain(known);
        Request {
            target,
            fields: fields.map(|(name, value)| (name.into(), value.into())).collect(),
            cookies: self.cookies.clone(),
        }
    }

    /// The call in the Calls resource.
    pub(crate) fn resource(&self, settings: &BotSettings, call: &str) -> String {
        let (account, sid) = (settings.account_sid(), settings.call_sid(call));
        let date = |ms: u64| Utc(ms).rfc2822();
        // Only callbacks have the status `initiated`.
        let status = if self.status == Status::Initiated { Status::Queued } else { self.status };
        let resource = json!({
            "sid": sid,
            "account_sid": account,
            "api_version": API_VERSION,
            "uri": format!("/{API_VERSION}/Accounts/{account}/Calls/{sid}.json"),
            "from": self.from,
            "from_formatted": self.from,
            "to": self.to,
            "to_formatted": self.to,
            "direction": self.direction(),
            "status": status.as_str(),
            "forwarded_from": self.forwarded_from,
            "caller_name": self.caller_name,
            "answered_by": self.answered_by,
            "date_created": date(self.created_ms),
            "date_updated": date(self.updated_ms),
            "start_time": self.answered_ms.map(date),
            "end_time": self.status.is_final().then(|| date(self.updated_ms)),
            "duration": self.duration_s().map(|seconds| seconds.to_string()),
            "parent_call_sid": null,
            "price": null,
            "queue_time": "0",
            "subresource_uris": {},
        });
        resource.to_string()
    }

    fn direction(&self) -> &'static str {
        if self.is_outgoing { "outbound-api" } else { "inbound" }
    }

    /// `None` until the call has ended.
    fn duration_s(&self) -> Option<u64> {
        let talked_ms = self.answered_ms.map_or(0, |since| self.updated_ms.saturating_sub(since));
        self.status.is_final().then(|| talked_ms.div_ceil(1_000))
    }
}
