//! Requests outside calls that are being forwarded, and subscriptions. The operations are in `outside/`.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use hashbrown::HashMap;
use slab::Slab;
use smallvec::SmallVec;

use crate::call::{Leg, PendingRequest, SubKey};
use crate::contract::{Destination, TextSender};
use crate::ids::ShardHint;
use crate::media::Side;
use crate::net::{ConnId, Target};
use crate::registrar::{LocatedContact, PasswordId};
use crate::routing::{Plan, Trunk};
use crate::sip::{Message, Method};
use crate::timer::TimerKey;
use crate::user_id::UserId;

/// A request that is being forwarded outside any dialog.
pub(crate) struct Relay {
    /// Distinguishes this relay from an earlier one in the same slot.
    pub(crate) number: u32,
    pub(crate) pending: PendingRequest,
    /// The request as the script has left it.
    pub(crate) request: Message,
    pub(crate) from: Arc<Trunk>,
    /// The request under way is a gateway's text that can reach its phone only in IP fragments.
    pub(crate) is_fragmented: bool,
    /// The registered user that has sent it.
    pub(crate) user: Option<UserId>,
    /// Set for a MESSAGE that may go to an SMSC.
    pub(crate) text: Option<Box<TextSender>>,
    pub(crate) plan: Plan,
    pub(crate) next_hop: usize,
    pub(crate) hop: usize,
    pub(crate) addresses: SmallVec<Target, 2>,
    /// Contacts of the registered user that are left to try, the best last, with their targets, and the
    /// one in use.
    pub(crate) contacts: Vec<(usize, LocatedContact)>,
    pub(crate) contact: Option<LocatedContact>,
    /// The number of devices, or of members of a group, that got a MESSAGE and have not answered.
    pub(crate) devices: usize,
    /// The parent relay, if this one delivers the parent's MESSAGE to a single device or member.
    pub(crate) parent: Option<(u32, u32)>,
    /// The last failure status of a target.
    pub(crate) failure: Option<u16>,
    /// A target was left out because it is not reached over TLS.
    pub(crate) insecure: bool,
    /// The subscription that a SUBSCRIBE or REFER makes once it is accepted.
    pub(crate) subscription: Option<SubKey>,
    /// Our tag in the dialog that the request creates.
    pub(crate) tag: Option<Arc<str>>,
    /// The Replaces in the Refer-To of a REFER, as the other side knows the dialog.
    pub(crate) replaces: Option<String>,
    /// The request as last sent, if the trunk may challenge it.
    pub(crate) sent: Option<Bytes>,
    pub(crate) dest: Option<Destination>,
    pub(crate) challenges: u8,
}

/// Requests outside dialogs of one shard.
#[derive(Default)]
pub struct Relays {
    pub(crate) slots: Slab<Box<Relay>>,
    pub(crate) last: u32,
    pub subscriptions: Subscriptions,
}

/// Subscriptions of one shard.
#[derive(Default)]
pub struct Subscriptions {
    pub(crate) slots: Slab<Box<Subscription>>,
    /// Our tags, with the subscription and side they belong to. If several share a tag on B, the
    /// first one is listed.
    pub(crate) tags: HashMap<Arc<str>, (u32, Side)>,
    pub(crate) last: u32,
    /// The number of subscriptions of each phone's user, by a hash of its address.
    pub(crate) by_user: HashMap<ShardHint, u32>,
    /// Requests that wait until the registrar says where their phone is.
    pub(crate) seeking: Vec<Seeking>,
}

/// A request for a phone, while another shard looks for the phone's connection.
pub(crate) struct Seeking {
    pub(crate) key: SubKey,
    pub(crate) pending: PendingRequest,
}

/// Two dialogs tied together.
pub(crate) struct Subscription {
    pub(crate) number: u32,
    pub(crate) hint: ShardHint,
    pub(crate) a: Leg,
    /// `None` until the request was sent to a target.
    pub(crate) b: Option<Leg>,
    /// The password of the subscribing user. A change of it ends the subscription.
    pub(crate) password: Option<PasswordId>,
    /// CSeq of the REFER on A and on B; `None` for a SUBSCRIBE.
    pub(crate) refer: Option<(u32, u32)>,
    /// Further subscriptions whose dialogs on B share our tag.
    pub(crate) forks: SmallVec<u32, 0>,
    pub(crate) exchanges: SmallVec<SubscriptionRequest, 1>,
    pub(crate) next_exchange: u16,
    pub(crate) timer: Option<TimerKey>,
    /// The time at which it expires unless renewed, and the time at which a request was last passed
    /// on.
    pub(crate) expires: Instant,
    pub(crate) used: Instant,
    /// Removed once no request is under way.
    pub(crate) over: bool,
    /// The time of its creation or last renewal, in Unix milliseconds.
    pub(crate) renewed_ms: u64,
    /// The latest time at which the path to the subscriber is known to have been right, in Unix
    /// milliseconds.
    pub(crate) heard_ms: u64,
    /// The expiry of its row in the replicated state, in Unix milliseconds; 0 without a row.
    pub(crate) row_until_ms: u64,
    /// The path to a peer differs from that in the row.
    pub(crate) moved: bool,
}

/// A request that crosses from one dialog to the other.
pub(crate) struct SubscriptionRequest {
    pub(crate) number: u16,
    pub(crate) to: Side,
    pub(crate) method: Method,
    pub(crate) pending: PendingRequest,
    /// The request is being resent, because the connection of the first try had closed.
    pub(crate) again: bool,
    /// The peer's connection by which the request was sent, if the leg had one.
    pub(crate) conn: Option<ConnId>,
}
