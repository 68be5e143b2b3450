//! The event packages that the SBC serves (RFC 6665 §7), and all that differs between them.
//!
//! A new package is a variant, a row of [`Package::properties`], a number in `user.proto`, and a file
//! that writes its document.

use super::composed::Composed;
use super::resource::Subject;
use super::{
    Presence, appearances, dialog_info, feature_keys, mwi, pidf, reginfo, user_documents,
    watcher_info,
};
use crate::sip::value::{Event, FromValue};
use crate::sip::{HeaderName, Message};

/// The event package that a watcher subscribes to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Package {
    /// The calls of a user (RFC 4235).
    Dialog,
    /// Whether and how a user can be reached (RFC 3856).
    Presence,
    /// MWI: messages in the user's mailbox (RFC 3842).
    Summary,
    /// The DND and forwarding keys of the user's phones.
    FeatureKeys,
    /// The registered contacts of a user (RFC 3680).
    Reg,
    /// The watchers of the user's presence (RFC 3857).
    WatcherInfo,
    /// The appearance states of a shared line (BroadSoft).
    CallInfo,
    /// A phone's claim to one key of a shared line (BroadSoft).
    LineSeize,
}

/// The senders that may subscribe to a user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Audience {
    /// The users of its domain, and trusted trunks.
    Colleagues,
    /// The user itself, and trusted trunks.
    UserAndServers,
    /// Only the user itself.
    User,
}

/// The rules of one package.
pub(super) struct Properties {
    /// Its name in Event and Allow-Events.
    pub(super) event: &'static str,
    /// Empty if its NOTIFYs have no body.
    media_type: &'static str,
    audience: Audience,
    /// A subscription to a list may have it (RFC 4662).
    pub(super) is_for_lists: bool,
    /// Its document depends on the user's calls, on all nodes.
    pub(super) shows_calls: bool,
    /// The least time between two NOTIFYs that changes cause.
    pub(super) pace_ms: u64,
    /// Writes the present state. No NOTIFY leaves if the watcher has been notified of the same.
    pub(super) write: fn(&Presence, &Subject<'_>) -> Composed,
}

impl Package {
    /// All packages, in the order of Allow-Events.
    pub const ALL: &[Package] = &[
        Package::Dialog,
        Package::Presence,
        Package::Summary,
        Package::FeatureKeys,
        Package::Reg,
        Package::WatcherInfo,
        Package::CallInfo,
        Package::LineSeize,
    ];

    pub(super) fn properties(self) -> Properties {
        match self {
            Package::Dialog => Properties {
                event: "dialog",
                media_type: dialog_info::TYPE,
                audience: Audience::Colleagues,
                is_for_lists: true,
                shows_calls: true,
                pace_ms: 0,
                write: dialog_info::document,
            },
            Package::Presence => Properties {
                event: "presence",
                media_type: pidf::TYPE,
                audience: Audience::Colleagues,
                is_for_lists: true,
                shows_calls: true,
                // RFC 3856 §6.10 asks for 5 s, which nobody wants to wait.
                pace_ms: 1_000,
                write: user_documents::presence,
            },
            Package::Summary => Properties {
                event: "message-summary",
                media_type: mwi::TYPE,
                audience: Audience::UserAndServers,
                is_for_lists: false,
                shows_calls: false,
                pace_ms: 0,
                write: user_documents::message_summary,
            },
            Package::FeatureKeys => Properties {
                event: "as-feature-event",
                media_type: feature_keys::TYPE,
                audience: Audience::User,
                is_for_lists: false,
                shows_calls: false,
                pace_ms: 0,
                write: feature_keys::document,
            },
            Package::Reg => Properties {
                event: "reg",
                media_type: reginfo::TYPE,
                // Contacts show private addresses.
                audience: Audience::UserAndServers,
                is_for_lists: false,
                shows_calls: false,
                pace_ms: 1_000,
                write: reginfo::document,
            },
            Package::WatcherInfo => Properties {
                event: "presence.winfo",
                media_type: watcher_info::TYPE,
                audience: Audience::User,
                is_for_lists: false,
                shows_calls: false,
                pace_ms: 1_000,
                write: watcher_info::document,
            },
            Package::CallInfo => Properties {
                event: "call-info",
                media_type: "",
                audience: Audience::User,
                is_for_lists: false,
                shows_calls: false,
                pace_ms: 0,
                write: appearances::appearance_states,
            },
            Package::LineSeize => Properties {
                event: "line-seize",
                media_type: "",
                audience: Audience::User,
                is_for_lists: false,
                shows_calls: false,
                pace_ms: 0,
                write: appearances::seizure,
            },
        }
    }

    /// The package of a request; `None` for events that the SBC does not serve.
    pub fn of(message: &Message) -> Option<Package> {
        let event = Event::from_value(message.header(HeaderName::Event)?).ok()?;
        let mut all = Package::ALL.iter().copied();
        all.find(|package| event.package.eq_ignore_ascii_case(package.properties().event))
    }

    /// The value of Allow-Events.
    pub fn allow_events() -> String {
        let events: Vec<_> = Package::ALL.iter().map(|it| it.properties().event).collect();
        events.join(", ")
    }

    /// The media type of its documents.
    pub fn media_type(self) -> &'static str {
        self.properties().media_type
    }

    pub fn audience(self) -> Audience {
        self.properties().audience
    }

    /// Whether a phone must prove its user even if `open-methods` has SUBSCRIBE. That holds for all that
    /// colleagues may not see, except MWI, which earlier releases have served to such phones.
    pub fn needs_password(self) -> bool {
        self.audience() != Audience::Colleagues && self != Package::Summary
    }
}
