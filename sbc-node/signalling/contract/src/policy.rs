//! Settings of calls that do not depend on a trunk. Those of a trunk are in `routing`.

use std::sync::Arc;
use std::time::Duration;

use crate::routing::RecordingConfig;

use crate::routing::Announcements;

/// Settings of all calls of a node.
#[derive(Clone, Debug)]
pub struct CallPolicy {
    /// Calls that one shard holds at most; beyond that, INVITEs get 503 with Retry-After.
    pub max_calls: usize,
    /// Requests outside dialogs (MESSAGE, OPTIONS, …) that one shard forwards at a time.
    pub max_relays: usize,
    /// `None` unless calls may have third parties.
    pub supervision: Option<Arc<crate::SupervisionPolicy>>,
    /// `None` unless there are chat rooms.
    pub chat: Option<Arc<crate::ChatPolicy>>,
    /// The zone of time switches that name none; `None` unless users may have CPL scripts.
    pub cpl_zone: Option<Arc<crate::zone::Zone>>,
    /// Subscriptions outside calls (SUBSCRIBE, REFER) that one shard holds; beyond it 503.
    pub max_subscriptions: usize,
    /// The maximum number of subscriptions of one phone's user.
    pub max_user_subscriptions: u32,
    /// Seconds in the Retry-After of our 503.
    pub retry_after_s: u32,
    /// The longest duration of a call; `None` for no limit. A trunk may set a shorter one.
    pub max_duration: Option<Duration>,
    /// The time for which a target may ring after its first provisional response (timer C, RFC 3261
    /// §16.6), if its trunk has no ring timeout of its own.
    pub ring_timeout: Duration,
    /// A call ends when both directions are silent for this long; `None` switches this off.
    pub media_timeout: Option<Duration>,
    /// Whether media goes through the relay. Without it, SDP crosses unchanged.
    pub anchor_media: bool,
    /// The time for which a 2xx waits for its dialog to be committed; `None` if calls are not
    /// replicated at all.
    pub commit_wait: Option<Duration>,
    /// Whether calls without a final response are replicated too; nothing waits for that.
    pub early_records: bool,
    /// The jump of our CSeq when another node takes over a call.
    pub adopt_cseq_step: u32,
    /// Calls per second, on all shards together, whose peers get a re-INVITE with a new address.
    pub reinvite_rate: u32,
    /// Targets of one route that are tried at most.
    pub max_attempts: usize,
    /// Early dialogs held per call at most; further ones are ignored.
    pub max_forks: usize,
    /// Requests that may cross inside one call at a time; beyond that they get 503.
    pub max_exchanges: usize,
    pub recording: Arc<RecordingConfig>,
    /// The announcements of the routes that have their own, by the name of the route.
    pub route_announcements: Vec<(Arc<str>, Announcements)>,
}

impl CallPolicy {
    /// Whether a shard with this many calls takes another. Emergency calls may exceed `max_calls` by a tenth.
    pub fn has_room(&self, calls: usize, is_emergency: bool) -> bool {
        let reserve = if is_emergency { self.max_calls.div_ceil(10) } else { 0 };
        calls < self.max_calls.saturating_add(reserve)
    }
}

impl Default for CallPolicy {
    fn default() -> Self {
        CallPolicy {
            supervision: None,
            chat: None,
            cpl_zone: None,
            max_calls: 100_000,
            max_relays: 20_000,
            max_subscriptions: 50_000,
            max_user_subscriptions: 1_000,
            retry_after_s: 10,
            max_duration: None,
            ring_timeout: Duration::from_secs(180),
            media_timeout: Some(Duration::from_secs(300)),
            anchor_media: true,
            commit_wait: Some(Duration::from_millis(500)),
            early_records: false,
            adopt_cseq_step: 1000,
            reinvite_rate: 600,
            max_attempts: 8,
            max_forks: 12,
            max_exchanges: 16,
            recording: Arc::default(),
            route_announcements: Vec::new(),
        }
    }
}
