//! The gateway's view of the rest of the node.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use media_types::InterfaceId;
use sbc_bot_types::BotReport;
use sbc_supervision_types::SupervisionAction;

/// The path by which a SIP message has come to the gateway, and by which its answer goes back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Path {
    pub shard: usize,
    pub interface: InterfaceId,
    /// The address that stands for the bot in its trunk. No socket has it.
    pub peer: SocketAddr,
}

/// The names and the path of a call that a bot is about to make.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewCall {
    pub path: Path,
    /// The core's SIP address.
    pub sbc: SocketAddr,
    pub call_id: String,
    /// The id of the call in CDRs and in the API.
    pub id: String,
}

/// The shards of this node.
pub trait Sbc: Send + Sync + 'static {
    /// Gives a SIP message to a shard, without blocking. It may be lost, but must never reach another
    /// node: the call may have moved there, and has another connection to its bot then.
    fn send(&self, path: Path, message: Bytes);

    /// Gives a shard the report for the CDR of the call in which it has this tag, without blocking.
    fn report(&self, path: Path, tag: String, report: BotReport);

    /// Gives a shard the bot's request about a third party, for the same call and without blocking.
    fn third_party(&self, path: Path, tag: String, action: SupervisionAction);

    /// Names a call of the bot with this [`Path::peer`]. `None` if no shard answers.
    fn new_call(&self, peer: SocketAddr) -> BoxFuture<'_, Option<NewCall>>;

    /// The same for a call that stays with the one of this path and id: on its shard, and in a takeover.
    fn new_call_beside(&self, path: Path, call: &str) -> BoxFuture<'_, Option<NewCall>>;

    /// Has a shard report the dialog in which it has this tag: now, at a transfer, and when the dialog leaves it.
    /// The reports go to [`Gateway::follow_dialog`](crate::Gateway::follow_dialog), and none is lost.
    fn watch(&self, path: Path, tag: Arc<str>) -> BoxFuture<'_, ()>;
}
