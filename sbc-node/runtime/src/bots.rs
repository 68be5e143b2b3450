//! The gateway to voice bots as management uses it. Not every build has one.

use futures_util::future::BoxFuture;
use sbc_bot_types::{CallsReply, CallsRequest, NotCalled, OutgoingCall};

pub trait BotGateway: Send + Sync {
    /// Connects to a bot and calls for it. Returns the id of the call once that has begun.
    fn call(&self, call: OutgoingCall) -> BoxFuture<'_, Result<String, NotCalled>>;

    /// Serves a request of Twilio's Calls resource that has the credentials of this trunk.
    fn serve_calls<'a>(
        &'a self,
        trunk: &'a str,
        request: CallsRequest,
    ) -> BoxFuture<'a, CallsReply>;
}
