//! History and the roles of the console on a node by itself, through its gRPC services.

use std::time::Duration;

use sbc_console::{ACCOUNT_KEY, ROLE_KEY};
use sbc_files::time::unix_ms;
use sbc_kit::eventually;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::calls_client::CallsClient;
use sbc_proto::admin::v1::config_client::ConfigClient;
use sbc_proto::admin::v1::events_client::EventsClient;
use sbc_proto::admin::v1::history_client::HistoryClient;
use sbc_proto::admin::v1::takeover_client::TakeoverClient;
use sbc_proto::admin::v1::trunks_client::TrunksClient;
use sbc_record::story::NO_MEDIA_AFTER_MS;
use tokio::runtime::Runtime;
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Code, Request};

use crate::admin::channel;
use crate::process::{Answered, Node, Phone, sbc_node};

/// A node, and a client of its services.
struct NodeClient {
    node: Node,
    channel: Channel,
    runtime: Runtime,
}

impl NodeClient {
    /// Starts a node whose configuration `edit` has changed.
    fn start(edit: impl Fn(String) -> String) -> NodeClient {
        let node = Node::start();
        node.edit(edit);
        NodeClient::connect(node.restarted())
    }

    fn connect(node: Node) -> NodeClient {
        let runtime = Runtime::new().unwrap();
        NodeClient { channel: runtime.block_on(channel(&node)), node, runtime }
    }

    fn history(&self) -> HistoryClient<Channel> {
        HistoryClient::new(self.channel.clone())
    }

    /// Waits until a search finds so many calls.
    fn calls(&self, count: usize) -> Vec<pb::PastCall> {
        eventually("calls in history", || {
            let reply =
                self.runtime.block_on(self.history().search(pb::SearchCallsRequest::default()));
            Some(reply.ok()?.into_inner().calls).filter(|calls| calls.len() == count)
        })
    }

    /// Waits for the ladder of a call, by its id or a Call-ID, to have a line with this summary.
    fn ladder(&self, id: &str, summary: &str) -> Vec<pb::TraceEvent> {
        eventually("the ladder", || {
            let request = pb::PastCallRequest { local: false, id: id.to_owned() };
            let ladder =
                self.runtime.block_on(self.history().call(request)).ok()?.into_inner().ladder;
            ladder.iter().any(|event| event.summary == summary).then_some(ladder)
        })
    }

    fn alarms(&self) -> Vec<pb::AlarmEntry> {
        let reply = self.runtime.block_on(self.history().alarms(pb::AlarmsRequest::default()));
        reply.map(|reply| reply.into_inner().alarms).unwrap_or_default()
    }
}

/// A request as a console sends it for the account `ann`.
fn with_role<T>(role: &str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert(ROLE_KEY, role.parse().unwrap());
    request.metadata_mut().insert_bin(ACCOUNT_KEY, MetadataValue::from_bytes(b"ann"));
    request
}

/// The INFO by which the caller sends the DTMF digit 7.
fn dtmf_info(caller: &Phone, call: &Answered) -> String {
    let body = "Content-Type: application/dtmf-relay\r\nContent-Length: 10\r\n\r\nSignal=7\r\n";
    let info = caller.in_dialog("INFO", &call.invite, &call.answered, 2);
    info.replace("Content-Length: 0\r\n\r\n", body)
}

#[test]
fn dtmf_reaches_applications_but_no_console() {
    let asked = NodeClient::connect(Node::start());
    let node = &asked.node;
    let (caller, callee) = (Phone::at(node.pbx), Phone::at(node.carrier));
    let call = caller.call_with(&callee, node.inside, "keys");
    let id = node.ctl("calls list")["calls"][0]["id"].as_str().unwrap().to_owned();
    let mut events = EventsClient::new(asked.channel.clone());
    let watchers = asked.runtime.block_on(async {
        let (action, side) = ("listen".to_owned(), "caller".to_owned());
        let listen = pb::ChangeCallRequest { id, action, side, ..pb::ChangeCallRequest::default() };
        CallsClient::new(asked.channel.clone()).change(listen).await.unwrap();
        let kinds = vec!["call.digit".to_owned(), "call.ended".to_owned()];
        let wanted = pb::WatchEventsRequest { kinds, ..pb::WatchEventsRequest::default() };
        [events.watch(wanted.clone()).await, events.watch(with_role("administer", wanted)).await]
    });
    caller.send(node.inside, &dtmf_info(&caller, &call));
    callee.answer(&callee.receive("INFO "), 200, "OK", false);
    caller.send(node.inside, &caller.in_dialog("BYE", &call.invite, &call.answered, 3));
    let first_kinds = watchers.map(|watcher| {
        let mut watcher = watcher.unwrap().into_inner();
        let first =
            async { tokio::time::timeout(Duration::from_secs(60), watcher.message()).await };
        asked.runtime.block_on(first).unwrap().unwrap().unwrap().kind
    });
    assert_eq!(first_kinds, ["call.digit", "call.ended"]);
}

#[test]
fn calls_and_their_ladders_outlast_a_restart_without_a_file_of_call_records() {
    let asked = NodeClient::start(|text| {
        let text = text.replace("[cdr]\nfile =", "[history]\nladders = 0.0\ndirectory =");
        text.replace("cdr.jsonl", "past")
    });
    let node = &asked.node;
    let (caller, callee) = (Phone::at(node.pbx), Phone::at(node.carrier));
    // A call without audio, in which the caller sends DTMF.
    let call = caller.call_with(&callee, node.inside, "silent");
    caller.send(node.inside, &dtmf_info(&caller, &call));
    callee.answer(&callee.receive("INFO "), 200, "OK", false);
    let mut takeover = TakeoverClient::new(asked.channel.clone());
    let preview = asked.runtime.block_on(takeover.preview_drain(pb::PreviewDrainRequest {}));
    assert_eq!(preview.unwrap().into_inner().staying_calls, 1);
    let up_ms = unix_ms();
    eventually("a call that is long enough to expect audio", || {
        (unix_ms() > up_ms + NO_MEDIA_AFTER_MS + 500).then_some(())
    });
    caller.send(node.inside, &caller.in_dialog("BYE", &call.invite, &call.answered, 3));
    callee.answer(&callee.receive("BYE "), 200, "OK", false);
    // A call that is refused at once.
    node.ctl("trunks disable pbx");
    caller.send(node.inside, &caller.invite(node.inside, "refused"));
    asked.calls(2);
    eventually("stored ladders", || {
        (node.ctl("stats sbc_history_ladders")["stats"][0]["value"] == 2.0).then_some(())
    });

    let asked = NodeClient::connect(asked.node.crashed_and_restarted());
    let calls = asked.calls(2);
    let id = |cause: &str| &calls.iter().find(|call| call.cause == cause).expect(cause).id;
    let refused = asked.ladder(id("trunk-disabled"), "INVITE (SDP)");
    assert!(matches!(&refused[..], [_, answer, ..] if !answer.inbound), "{refused:?}");
    let silent = asked.ladder(id("no-audio"), "INFO");
    for side in ["A", "B"] {
        let info = silent.iter().find(|event| event.summary == "INFO" && event.side == side);
        assert!(info.unwrap().message.ends_with(b"Signal=x\r\n"), "{info:?}");
    }
    assert!(silent.iter().any(|event| event.note == "No media came from the caller"), "{silent:?}");
}

#[test]
fn a_role_is_checked_again_and_what_it_did_is_recorded() {
    let asked = NodeClient::start(|text| text + "[history]\n");
    let mut trunks = TrunksClient::new(asked.channel.clone());
    let carrier = || pb::TrunkRequest { name: "carrier".to_owned() };
    asked.runtime.block_on(async {
        for role in ["view", "root"] {
            let refused = trunks.disable(with_role(role, carrier())).await;
            assert_eq!(refused.unwrap_err().code(), Code::PermissionDenied);
        }
        let listed = trunks.list(with_role("view", pb::ListTrunksRequest {})).await.unwrap();
        assert!(listed.into_inner().trunks.iter().all(|trunk| trunk.enabled));
        trunks.disable(with_role("operate", carrier())).await.unwrap();
        let reload = with_role("operate", pb::ReloadConfigRequest::default());
        let refused = ConfigClient::new(asked.channel.clone()).reload(reload).await;
        assert_eq!(refused.unwrap_err().message(), "this needs the role administer");
        let forged =
            asked.history().copy(with_role("administer", pb::HistoryCopy::default())).await;
        assert_eq!(forged.unwrap_err().code(), Code::PermissionDenied);
    });
    let mut done: Vec<String> = eventually("the record of actions", || {
        let reply = asked.runtime.block_on(asked.history().audit(pb::PastEventsRequest::default()));
        let entries = reply.ok()?.into_inner().entries;
        let lines = entries
            .iter()
            .map(|e| format!("{} {} {}: {}", e.account, e.action, e.subject, e.error));
        (entries.len() == 5).then(|| lines.collect())
    });
    done.sort();
    let wanted = [
        "ann config.reload : this needs the role administer",
        "ann history.copy : only nodes may ask this",
        "ann trunks.disable name=carrier: ",
        "ann trunks.disable name=carrier: there is no role \"root\": the roles are view, operate and \
         administer",
        "ann trunks.disable name=carrier: this needs the role operate",
    ];
    assert_eq!(done, wanted);
}

#[test]
fn history_that_cannot_be_written_raises_an_alarm_and_catches_up_afterwards() {
    let node = Node::start();
    std::fs::write(node.path("history"), "a file in the place of the directory").unwrap();
    node.edit(|text| text + "[history]\n");
    let asked = NodeClient::connect(node.restarted());
    let node = &asked.node;
    node.ctl("trunks disable pbx");
    let caller = Phone::at(node.pbx);
    caller.send(node.inside, &caller.invite(node.inside, "1"));
    node.wait_cdrs(1);
    let raised = eventually("the alarm", || asked.alarms().pop());
    assert!(
        raised.text.starts_with("history: calls are not stored") && raised.ended_ms == 0,
        "{raised:?}"
    );

    std::fs::remove_file(node.path("history")).unwrap();
    asked.calls(1);
    let ended =
        eventually("its end", || asked.alarms().into_iter().find(|alarm| alarm.ended_ms > 0));
    assert_eq!((ended.id, ended.began_ms), (raised.id, raised.began_ms));
}

#[test]
fn accounts_are_added_listed_and_removed() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("accounts");
    let account = |words: &str| {
        let mut args = vec!["account"];
        args.extend(words.split(' ').chain(["--file", file.to_str().unwrap()]));
        sbc_node(&args)
    };
    let (code, password, _) = account("add ann --role operate --random");
    assert!(code == 0 && password.trim().len() >= 10, "{code}");
    assert!(!std::fs::read_to_string(&file).unwrap().contains(password.trim()));
    assert_eq!(account("add bob --role view").0, 1, "no password on standard input");
    assert_eq!(account("add bob --role root --random").0, 2);
    assert_eq!(account("list").1, "ann\toperate\n");
    assert_eq!((account("remove ann").0, account("remove ann").0), (0, 1));
    assert_eq!(account("list").1, "");
}
