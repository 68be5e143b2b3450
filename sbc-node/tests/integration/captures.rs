//! Media captures on a standalone node: their rights, their audit, their SIP messages, and standing orders.

use sbc_console::{RECORDINGS_KEY, ROLE_KEY};
use sbc_kit::eventually;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::captures_client::CapturesClient;
use tokio::runtime::Runtime;
use tonic::{Code, Request};

use crate::admin::channel;
use crate::process::{Node, Phone};

fn node_with_history() -> Node {
    let node = Node::start();
    node.edit(|text| text + "[history]\nladders = 0.0\n");
    node.restarted()
}

fn by<T>((role, may_listen): (&'static str, bool), message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert(ROLE_KEY, role.parse().unwrap());
    if may_listen {
        request.metadata_mut().insert(RECORDINGS_KEY, "yes".parse().unwrap());
    }
    request
}

#[test]
fn audio_needs_the_right_for_recordings_besides_the_role() {
    let node = node_with_history();
    Runtime::new().unwrap().block_on(async {
        let mut client = CapturesClient::new(channel(&node).await);
        for (rights, audio, may_capture, may_export) in [
            (("view", false), false, false, true),
            (("view", true), true, false, true),
            (("operate", false), false, true, true),
            (("administer", false), true, false, false),
            (("operate", true), true, true, true),
        ] {
            let id = "00000000000000aa".to_owned();
            let start = pb::StartCaptureRequest { id: id.clone(), audio };
            let order = pb::OrderCapturesRequest { audio, ..Default::default() };
            let errors = [
                client.start(by(rights, start)).await.unwrap_err(),
                client.order(by(rights, order)).await.unwrap_err(),
                client
                    .export(by(rights, pb::ExportCaptureRequest { id, audio }))
                    .await
                    .unwrap_err(),
            ];
            let passes = errors.map(|error| error.code() != Code::PermissionDenied);
            assert_eq!(passes, [may_capture, may_capture, may_export], "{rights:?} {audio}");
        }
    });
}

#[test]
fn an_order_is_audited_outlasts_a_restart_and_is_erased_with_its_number() {
    let node = node_with_history();
    node.order("capture next --user anna --calls 3 --for 2h --audio");
    let subject = || Some(node.ctl("audit captures.order")["entries"][0].get("subject")?.clone());
    assert_eq!(eventually("the entry", subject), "scope=user party=anna calls_max=3 audio");
    assert_eq!(node.ctl_text("capture next --trunk nowhere").0, 1);

    let node = node.restarted();
    let orders = || node.ctl("capture list")["orders"].clone();
    eventually("the order", || (orders()[0]["party"] == "anna").then_some(()));
    node.order("erase anna");
    assert_eq!(orders(), serde_json::json!([]));
    assert!(!node.ctl("audit").to_string().contains("anna"));
}

#[test]
fn the_history_keeps_the_messages_of_a_captured_call_without_a_fault() {
    let node = node_with_history();
    let (caller, callee) = (Phone::at(node.pbx), Phone::at(node.carrier));
    node.order("capture next --trunk pbx");
    let call = caller.call_with(&callee, node.inside, "captured");
    caller.send(node.inside, &caller.in_dialog("BYE", &call.invite, &call.answered, 2));
    callee.answer(&callee.receive("BYE "), 200, "OK", false);
    node.wait_cdrs(1);

    // Only stored messages outlast the process.
    let node = node.restarted();
    let id = node.ctl("capture list")["parts"][0]["call"].as_str().unwrap().to_owned();
    node.order(&format!("calls export {id} --to {}", node.path("").display()));
    let file = std::fs::read(node.path(&format!("call-{id}.pcapng"))).unwrap();
    assert!(String::from_utf8_lossy(&file).contains("BYE sip:"));
}
