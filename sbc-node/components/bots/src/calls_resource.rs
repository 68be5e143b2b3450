//! Serves Twilio's Calls resource from the rows of the cluster, so that any node can.

use std::sync::Arc;
use std::time::Duration;

use sbc_bot_types::{
    CallsError, CallsReply, CallsRequest, Form, NotCalled, OutgoingCall, Parameters, side_id_of,
};
use sbc_files::time::unix_ms;
use sbc_http::Url;
use sbc_table::RowUpdates;

use crate::bot::Bot;
use crate::gateway::Gateway;
use crate::script::forms::{BAD_NUMBER, Fields};
use crate::script::ledger::State;
use crate::script::row::{self, CallRow, Delegation, Status};
use crate::script::verb::Verb;
use crate::script::web::parsed;
use crate::script_worker::Callbacks;
use crate::session::check_call;

/// A bot may name a call before this node has its row.
const ROW_WITHIN: Duration = Duration::from_secs(1);
const DONE_WITHIN: Duration = Duration::from_secs(5);
/// Twilio's numbers of errors.
const FOREIGN_FROM: u32 = 21_210;
const UNREACHABLE: u32 = 21_214;
const NOT_IN_PROGRESS: u32 = 21_220;

fn unavailable(why: impl std::fmt::Display) -> CallsError {
    CallsError::of_status(503, why)
}

fn no_call() -> CallsError {
    CallsError::of_status(404, "this account has no such call")
}

/// Reads a form, which may hold TwiML.
async fn read<T: Send + 'static>(
    bot: &Bot,
    form: Form,
    read: impl FnOnce(&Fields<'_>) -> Result<T, CallsError> + Send + 'static,
) -> Result<T, CallsError> {
    let hosts = Arc::clone(&bot.web.as_ref().ok_or_else(no_call)?.hosts);
    let base = bot.settings.script.webhook.as_deref().and_then(|url| Url::parse(url).ok());
    let result = parsed(move || read(&Fields { form: &form, hosts: &hosts, base })).await;
    result.ok_or_else(|| unavailable("the form cannot be read"))?
}

fn outgoing(bot: &Bot, row: &CallRow, headers: Parameters) -> OutgoingCall {
    OutgoingCall {
        trunk: bot.settings.trunk.to_string(),
        to: row.to.clone(),
        caller: row.from.clone(),
        headers,
        ..OutgoingCall::default()
    }
}

impl Gateway {
    /// Serves a request with the credentials of a trunk. `caller` is the node that must make a new call, if
    /// this one has no address for it. Without `has_majority` the rows of this node may be outdated.
    ///
    /// # Errors
    /// The error for the client.
    pub async fn serve_calls(
        self: &Arc<Self>,
        trunk: &str,
        request: CallsRequest,
        caller: Option<u64>,
        has_majority: bool,
    ) -> CallsReply {
        let bot = self.bot_of(trunk).ok_or_else(no_call)?;
        match request {
            CallsRequest::Create(form) => {
                let call = self.checked_call(&bot, form).await?;
                match caller {
                    None => self.create(&bot, call).await,
                    Some(node) => self.create_on(node, trunk, call).await,
                }
            }
            CallsRequest::Fetch(sid) => {
                let call = side_id_of(&sid);
                Ok(self.row(trunk, call, has_majority).await?.resource(&bot.settings, call))
            }
            CallsRequest::Update(sid, form) => {
                let call = side_id_of(&sid);
                self.update(&bot, call, self.row(trunk, call, has_majority).await?, form).await
            }
        }
    }

    /// A bot takes 404 for the end of its call, so it gets 503 if the call may be up without a row.
    async fn row(
        &self,
        trunk: &str,
        call: &str,
        has_majority: bool,
    ) -> Result<CallRow, CallsError> {
        let key = row::key(trunk, call);
        if let Some(row) = self.ledger.latest(&key, ROW_WITHIN).await {
            return Ok(row);
        }
        let may_be_up = |rows: &State| rows.has_session(&key) || !rows.calls.admits(&key);
        if !has_majority || self.ledger.look(may_be_up) {
            return Err(unavailable("the cluster cannot tell now whether it has this call"));
        }
        Err(no_call())
    }

    /// The row of a new call, and the headers of its INVITE. A request that fails here writes nothing.
    async fn checked_call(
        &self,
        bot: &Bot,
        form: Form,
    ) -> Result<(CallRow, Parameters), CallsError> {
        let first = Verb::first(&bot.settings);
        let (row, headers) = read(bot, form, |fields| fields.create(first)).await?;
        check_call(&outgoing(bot, &row, headers.clone()))
            .map_err(|why| CallsError::bad_request(BAD_NUMBER, why))?;
        bot.settings
            .check_caller(&row.from)
            .map_err(|why| CallsError::bad_request(FOREIGN_FROM, why))?;
        // The bot could neither fetch nor end a call without a row.
        if !self.ledger.look(|rows| rows.calls.has_share(&bot.settings.trunk, 0)) {
            return Err(unavailable("the trunk has too many calls"));
        }
        Ok((row, headers))
    }

    async fn create(
        self: &Arc<Self>,
        bot: &Bot,
        (mut row, headers): (CallRow, Parameters),
    ) -> CallsReply {
        row.created_ms = unix_ms();
        row.updated_ms = row.created_ms;
        let call = outgoing(bot, &row, headers);
        match self.call_with(call, Some(row.clone())).await {
            Ok(call) => {
                let (trunk, to) = (&bot.settings.trunk, sbc_sip::redact::uri(&row.to));
                tracing::info!(%call, %trunk, %to, "a bot has started a call");
                Ok(row.resource(&bot.settings, &call))
            }
            // A callee may refuse at once, and a bot expects that in its callback.
            Err(NotCalled::Refused { call, status, .. })
                if Status::of_failure(status, false) != Status::Failed =>
            {
                Ok(row.resource(&bot.settings, &call))
            }
            Err(why @ NotCalled::Refused { status: ..500, .. }) => {
                Err(CallsError::bad_request(UNREACHABLE, why))
            }
            Err(why) => Err(unavailable(why)),
        }
    }

    async fn create_on(&self, node: u64, trunk: &str, call: (CallRow, Parameters)) -> CallsReply {
        let key = row::key(trunk, &format!("{:x}", rand::random::<u128>()));
        let until_ms = unix_ms() + DONE_WITHIN.as_secs() * 1_000;
        let delegation = Delegation { node, until_ms, call: Some(call), reply: None };
        if !self.ledger.put_delegation(&key, &delegation) {
            return Err(unavailable("too many calls are being created"));
        }
        let reply = self.ledger.wait_for(2 * DONE_WITHIN, |rows| rows.delegations.get(&key)?.reply);
        reply.await.ok_or_else(|| unavailable("the node that has the address does not answer"))?
    }

    async fn update(&self, bot: &Bot, call: &str, row: CallRow, form: Form) -> CallsReply {
        let key = row::key(&bot.settings.trunk, call);
        let id = rand::random_range(1..=u64::MAX);
        let update = read(bot, form, move |fields| fields.update(id)).await?;
        // The node of an incoming call runs its script while it rings, and its row may be a moment behind.
        let has_script = !row.status.is_final() && (!row.is_outgoing || row.answered_ms.is_some());
        if update.verbs.is_some() && !update.cancels && !has_script {
            let is_up =
                |rows: &State| rows.calls.get(&key).filter(|it| it.status == Status::InProgress);
            if row.status.is_final() || self.ledger.wait_for(ROW_WITHIN, is_up).await.is_none() {
                return Err(CallsError::bad_request(
                    NOT_IN_PROGRESS,
                    "the call is not in progress",
                ));
            }
        }
        if row.status.is_final() {
            return Ok(row.resource(&bot.settings, call));
        }
        if !self.ledger.request_update(&key, &update) {
            return Err(unavailable("too many calls are being updated"));
        }
        let is_stored = |rows: &State| rows.updates.get(&key).is_some_and(|it| it.id == id);
        let ends = update.verbs == Some(vec![Verb::Hangup]) && update.cancels;
        let done = |rows: &State| {
            let row = rows.calls.get(&key)?;
            let is_ending = ends || update.cancels && row.answered_ms.is_none();
            (row.status.is_final() || row.update == id && !is_ending).then_some(row)
        };
        // A stored update is carried out even if its call is just being taken over.
        let stored = |rows: &State| rows.calls.get(&key).filter(|_| is_stored(rows));
        let row = match self.ledger.wait_for(DONE_WITHIN, done).await {
            Some(row) => Some(row),
            None => self.ledger.look(stored),
        };
        let row = row.ok_or_else(|| unavailable("the cluster has not confirmed the update"))?;
        Ok(row.resource(&bot.settings, call))
    }

    /// Takes the updates of the [ledger](Gateway::ledger), and makes the calls that other nodes ask for.
    pub fn take_rows(self: &Arc<Self>, updates: &RowUpdates) {
        for (key, Delegation { node, until_ms, call, .. }) in self.ledger.take(updates) {
            let bot = row::parts_of(&key).and_then(|(_, trunk)| self.bot_of(trunk));
            let (Some(bot), Some(call), true) = (bot, call, unix_ms() < until_ms) else { continue };
            let gateway = Arc::clone(self);
            self.runtime.spawn(async move {
                let reply = Some(gateway.create(&bot, call).await);
                gateway
                    .ledger
                    .put_delegation(&key, &Delegation { node, until_ms, call: None, reply });
            });
        }
    }

    /// Reports the end of the calls that no node has any more. Call it every few seconds, with the members
    /// that are not down. `is_up` says whether the cluster has the call with an id.
    pub fn sweep(&self, nodes: &[u64], is_up: impl Fn(&str) -> bool) {
        let _runtime = self.runtime.enter();
        for (key, mut row) in self.ledger.sweep(nodes, is_up) {
            let Some((call, trunk)) = row::parts_of(&key) else { continue };
            let Some(bot) = self.bot_of(trunk) else { continue };
            let end = if row.answered_ms.is_some() { Status::Completed } else { Status::Failed };
            let request = row.enter(end, unix_ms(), &bot.settings, call);
            if let (Some(request), Some(web)) = (request, &bot.web) {
                Callbacks::new(&bot, web).send(request);
            }
            self.ledger.save(&key, row);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use bytes::Bytes;
    use futures_util::future::BoxFuture;
    use sbc_bot_types::{BotReport, BotSettings, call_id_of};
    use sbc_table::Row as _;

    use super::*;
    use crate::bot::tests::settings;
    use crate::sbc::{NewCall, Path, Sbc};

    struct NoShards;

    impl Sbc for NoShards {
        fn third_party(&self, _: Path, _: String, _: sbc_supervision_types::SupervisionAction) {}

        fn send(&self, _: Path, _: Bytes) {}

        fn report(&self, _: Path, _: String, _: BotReport) {}

        fn new_call(&self, _: SocketAddr) -> BoxFuture<'_, Option<NewCall>> {
            Box::pin(async { None })
        }

        fn new_call_beside(&self, path: Path, _: &str) -> BoxFuture<'_, Option<NewCall>> {
            self.new_call(path.peer)
        }

        fn watch(&self, _: Path, _: Arc<str>) -> BoxFuture<'_, ()> {
            Box::pin(async {})
        }
    }

    fn gateway() -> Arc<Gateway> {
        let mut settings = settings("");
        settings.script.webhook = Some("https://bot.example/".to_owned());
        settings.numbers = Some(vec!["1".into(), "+4930555*".into()]);
        let (relay, _) = media_sockets::InternalNetwork::new(1).unwrap();
        let gateway = Gateway::start(Arc::new(NoShards), relay, [127, 0, 0, 1].into(), 1).unwrap();
        gateway.configure(vec![Bot::new(settings).unwrap()], None);
        gateway
    }

    #[tokio::test]
    async fn only_a_checked_call_goes_to_the_node_with_the_address_and_nothing_else_of_its_form() {
        let gateway = gateway();
        let create = |query: String| {
            let form = form_urlencoded::parse(query.as_bytes()).into_owned().collect();
            gateway.serve_calls("assistant", CallsRequest::Create(form), Some(2), true)
        };
        let long = "1".repeat(100_000);
        for query in [
            "From=1".to_owned(),
            "To=2&From=1&Twiml=hello".to_owned(),
            "To=sip:a@b?Route=c&From=1".to_owned(),
            format!("To={long}&From=1"),
            format!("To=2&From={long}"),
        ] {
            assert_eq!(create(query).await.unwrap_err().status, 400);
            assert!(gateway.ledger.writes().is_empty());
        }
        let other_node = async {
            gateway.ledger.has_writes().await;
            let write = gateway.ledger.writes().remove(0);
            let value = write.value.unwrap();
            assert!(value.len() < 1_000);
            let asked = Delegation::decode(&value).unwrap();
            let (row, headers) = asked.call.clone().unwrap();
            assert_eq!((&*row.to, &*headers["X-A"]), ("sip:a@b:5080", "1"));
            let done = Delegation { call: None, reply: Some(Ok("made".to_owned())), ..asked };
            let changes = vec![(write.name, Some(done.encode()))];
            gateway.take_rows(&RowUpdates { changes, ..RowUpdates::default() });
        };
        let creating = create(format!("To=sip:a@b:5080?X-A=1&From=1&Other={long}"));
        assert_eq!(tokio::join!(creating, other_node).0, Ok("made".to_owned()));
    }

    #[tokio::test]
    async fn a_call_from_a_foreign_number_gets_twilios_error() {
        let gateway = gateway();
        for from in ["100", "sip:100@b.example", "+4930556", "+4930555x", "sip:+4930555;x@b"] {
            let form = [("To", "2"), ("From", from)].map(|(name, it)| (name.into(), it.into()));
            let request = CallsRequest::Create(form.into_iter().collect());
            let refusal = gateway.serve_calls("assistant", request, None, true).await.unwrap_err();
            assert_eq!((refusal.status, refusal.code), (400, FOREIGN_FROM), "{from}");
        }
        let settings = &gateway.bot_of("assistant").unwrap().settings;
        let checked = ["1", "+4930555200", "11"].map(|caller| settings.check_caller(caller));
        assert_eq!(checked, [Ok(()), Ok(()), Err(NotCalled::ForeignCaller)]);
    }

    #[test]
    fn the_called_side_of_a_bots_call_to_itself_has_a_sid_of_its_own() {
        let gateway = gateway();
        let settings = BotSettings { account: Some("AC1".into()), ..settings("") };
        let call = "0123456789abcdef";
        let key = row::key("assistant", call);
        let _session = gateway.ledger.attach(&key);
        assert_eq!(gateway.id_of_callee("assistant", call), call, "a second attempt");
        gateway.ledger.note_outgoing(&key);
        assert_eq!(gateway.id_of_callee("other", call), call);
        let called = gateway.id_of_callee("assistant", call);
        let sids = [call, &called].map(|id| settings.call_sid(id));
        assert_eq!(
            sids,
            ["CA00000000000000000123456789abcdef", "CA00000000000000010123456789abcdef"]
        );
        assert_eq!(sids.each_ref().map(|sid| side_id_of(sid)), [call, &called]);
        assert_eq!(sids.each_ref().map(|sid| call_id_of(sid)), [call, call]);
    }

    #[tokio::test]
    async fn a_call_without_a_row_is_unknown_only_if_it_cannot_be_up() {
        let gateway = gateway();
        let _session = gateway.ledger.attach(&row::key("assistant", "here"));
        let status = async |request: CallsRequest, has_majority: bool| {
            gateway.serve_calls("assistant", request, None, has_majority).await.unwrap_err().status
        };
        let statuses = tokio::join!(
            status(CallsRequest::Fetch("other".to_owned()), true),
            status(CallsRequest::Fetch("other".to_owned()), false),
            status(CallsRequest::Update("here".to_owned(), Form::new()), true),
        );
        assert_eq!(statuses, (404, 503, 503));
    }
}
