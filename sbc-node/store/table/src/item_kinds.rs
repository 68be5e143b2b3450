//! Every kind of item in the cluster: the prefix of its names, its bound, and whether a backup holds it.
//! Debug builds assert that each item without an expiry is of one of them.

#[derive(Debug)]
pub struct Kind {
    pub prefix: &'static str,
    /// The most rows of a [`Table`](crate::Table). Kinds without a number here are bounded by their owner.
    pub rows_max: usize,
    /// `None` for items that belong to the calls, phones and nodes of one cluster.
    pub saved: Option<BackupRule>,
}

/// The place of a kind of item in a backup.
#[derive(Debug)]
pub struct BackupRule {
    /// Its name in the summary; empty if the summary leaves it out.
    pub plural: &'static str,
    pub content: Content,
}

/// The content of one item. A cluster that has customers refuses a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Content {
    Setting,
    /// A customer's entry on each line.
    Lines,
    /// A customer, or the mark that hides a removed user in the files of the nodes.
    User,
}

const fn left_out(prefix: &'static str) -> Kind {
    Kind { prefix, rows_max: usize::MAX, saved: None }
}

const fn saved(prefix: &'static str, plural: &'static str, content: Content) -> Kind {
    Kind { saved: Some(BackupRule { plural, content }), ..left_out(prefix) }
}

impl Kind {
    const fn at_most(self, rows_max: usize) -> Kind {
        Kind { rows_max, ..self }
    }

    pub fn name(&self, key: &str) -> String {
        [self.prefix, key].concat()
    }

    /// The rest of a name; `None` if the item is of another kind.
    pub fn key<'n>(&self, name: &'n [u8]) -> Option<&'n str> {
        str::from_utf8(name.strip_prefix(self.prefix.as_bytes())?).ok()
    }
}

macro_rules! kinds {
    ($($(#[$doc:meta])* $name:ident = $kind:expr;)*) => {
        $($(#[$doc])* pub const $name: Kind = $kind;)*
        /// In the order of a restore: a user comes before its settings.
        pub const KINDS: &[Kind] = &[$($name),*];
    };
}

kinds! {
    ACME_ACCOUNTS = saved("acme/account/", "ACME accounts", Content::Setting);
    CERTIFICATES = saved("acme/certificate/", "certificates", Content::Setting);
    ACCOUNTS = saved("console/account/", "accounts of the console", Content::Setting).at_most(1_000);
    DOCUMENT_BLOBS = saved("document/blob/", "", Content::Setting);
    DOCUMENTS = saved("document/versions/", "", Content::Setting);
    SWITCHES = saved("switch/trunk/", "", Content::Setting);
    BLOCKED_CALLERS = saved("blocked/b/", "blocked callers", Content::Lines);
    NUMBERS = saved("numbers/b/", "numbers", Content::Lines);
    USERS = saved("user/all/", "users", Content::User);
    OWNERS = saved("own/all/", "", Content::Setting);
    SETTINGS = saved("set/all/", "settings of users", Content::Setting);
    XCAP_DOCUMENTS = saved("xcap/all/", "XCAP documents", Content::Setting).at_most(200_000);
    CPL_SCRIPTS = saved("cpl/all/", "CPL scripts", Content::Setting).at_most(100_000);

    CHAT_ROOMS = saved("chat/room/", "chat rooms", Content::Setting).at_most(10_000);
    ACME_REQUESTS = left_out("acme/request/");
    BOT_CALLS = left_out("bot/call/").at_most(150_000);
    BOT_DELEGATIONS = left_out("bot/delegation/").at_most(20_000);
    BOT_UPDATES = left_out("bot/update/").at_most(20_000);
    /// Standing orders for media captures, and the calls that each node has captured for each of them.
    CAPTURE_ORDERS = left_out("capture/order/").at_most(20);
    CAPTURE_TALLIES = left_out("capture/tally/");
    CDR_BUNDLES = left_out("cdr/bundle/");
    HELD_CDRS = left_out("cdr/held/");
    CLOUD_REPORTS = left_out("cloud/node/");
    /// The TCP connections at a floating address, in 256 rows at most.
    CONNECTIONS = left_out("connection/open/");
    /// Further sessions live on the node that began them.
    SESSIONS = left_out("console/session/").at_most(1_000);
    /// Only on a node without a cluster, in place of `OWNERS`.
    CPL_OWNERS = left_out("cpl/owner/");
    CREDIT_SESSIONS = left_out("credit/call/").at_most(200_000);
    /// The appearances of a shared line.
    LINES = left_out("line/user/").at_most(200_000);
    /// Stored messages and MWI.
    MESSAGES = left_out("msg/");
    PUBLICATIONS = left_out("pub/");
    QUEUE_AGENTS = left_out("queue/agent/");
    QUEUE_CALLBACKS = left_out("queue/callback/").at_most(20_000);
    QUEUE_CALLERS = left_out("queue/caller/");
    /// The one item that tells a repeated restore how far it has come.
    RESTORE = left_out("restore/last");
    SUBSCRIPTIONS = left_out("sub/");
    WATCHERS = left_out("watch/");
    /// Only on a node without a cluster, in place of `OWNERS`.
    XCAP_OWNERS = left_out("xcap/owner/");

    SMS_BASES = left_out("sms/bases/");
    SMS_BINDS = left_out("sms/bind/");
    // Each SMSC has a key prefix in these, and the bound is that of one key prefix.
    SMS_CLOSED = left_out("sms/closed/").at_most(100_000);
    SMS_INCOMING = left_out("sms/in/").at_most(10_000);
    SMS_JOINED = left_out("sms/joined/").at_most(100_000);
    SMS_OUTGOING = left_out("sms/out/").at_most(10_000);
    SMS_PARTS = left_out("sms/parts/").at_most(10_000);
    SMS_REPORTS = left_out("sms/receipts/").at_most(10_000);
    SMS_SUBMITTED = left_out("sms/submitted/").at_most(100_000);
    SMS_TALLIES = left_out("sms/tallies/").at_most(100_000);
    SMS_UNMATCHED = left_out("sms/unmatched/").at_most(1_000);

    XMPP_CONNECTIONS = left_out("xmpp/connection/");
    // Each gateway to XMPP has a key prefix in these, and the bound is that of one key prefix.
    XMPP_CONTACTS = left_out("xmpp/contact/");
    XMPP_REQUESTS = left_out("xmpp/errand/").at_most(2_000);
    XMPP_SUBSCRIBERS = left_out("xmpp/subscriber/").at_most(50_000);
    XMPP_WATCHERS = left_out("xmpp/watcher/").at_most(50_000);
}

/// The place of an item's kind in [`KINDS`]; `None` if only a later release knows it.
pub fn index_of(name: &[u8]) -> Option<usize> {
    KINDS.iter().position(|kind| name.starts_with(kind.prefix.as_bytes()))
}
