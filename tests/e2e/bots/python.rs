//! Bots that others' libraries run: Pipecat in both protocols, and our example with `websockets`.

mod calls_resource;
mod shapes;

use media_types::AudioCodec::{G722, Opus, Pcma, Pcmu};
use sbc_kit::certificates::{Authority, for_names};
use sbc_tests::bots::{python, start_echo};
use sbc_tests::proc::Proc;
use sbc_tests::{can_make_namespaces, root};

use super::wait_echo;
use crate::codecs::lines::{CALLER_HZ, Lines};

const HOST: &str = "10.2.0.10";
const BOTS: &str = r#"
[[trunk]]
name = "wrong-secret"
bot = { url = "wss://10.2.0.10:8443/twilio", ca = "@CA@", secret = "another one", timeout = "20s" }

[[trunk]]
name = "twilio"
bot = { url = "wss://10.2.0.10:8443/twilio", ca = "@CA@", secret = "the secret", timeout = "20s" }

[[group]]
name = "signed"
trunks = ["wrong-secret", "twilio"]

[[trunk]]
name = "vonage"
bot = { url = "wss://10.2.0.10:8443/vonage", ca = "@CA@", protocol = "vonage", timeout = "20s" }

[[trunk]]
name = "example"
bot = { url = "ws://10.2.0.10:8765/" }

[[route]]
ruri = "2"
target = "signed"

[[route]]
ruri = "3"
target = "vonage"

[[route]]
ruri = "4"
target = "example"
"#;

#[test]
fn pipecat_and_the_example_echo_callers_with_loss_and_jitter_and_hang_up() {
    const TEST: &str = "bots in Python";
    let Some(python) = python(TEST).filter(|_| can_make_namespaces(TEST)) else { return };
    let folder = tempfile::tempdir().expect("a folder");
    let (dir, authority) = (folder.path(), Authority::default());
    authority.issue(&for_names(&[HOST])).write(dir, "bot");
    authority.write(&dir.join("ca.pem"));
    let bots = BOTS.replace("@CA@", &dir.join("ca.pem").to_string_lossy());
    let lines = Lines::new(&[["", &bots], ["", ""], ["", ""], ["", ""]]);
    let ns = lines.bed.net.ns("in");
    let script = root().join("tests/peers/pipecat_bot.py").display().to_string();
    let arguments = [&script, HOST, "8443", "bot.pem", "bot.key", "the secret"].map(str::to_owned);
    let pipecat = Proc::start(&ns, dir, "pipecat", &python, &arguments);
    let _example = start_echo(&python, &ns, dir, HOST);
    pipecat.wait_output("Uvicorn running", 3 * sbc_tests::three::LONG);

    let calls = [(Pcma, "2000"), (G722, "3000"), (Opus, "3000"), (Pcmu, "4000")];
    for (line, (codec, number)) in calls.into_iter().enumerate() {
        let mut caller = lines.caller(line, codec);
        caller.handset.state().lose_every = Some(50);
        caller.handset.state().delay_every = Some(7);
        caller.call(number);
        caller.expect(200);
        wait_echo(&caller, CALLER_HZ);
        caller.handset.press_as_events("#");
        caller.gone();
        let record = lines.record(line);
        assert_eq!(record["ended_by"], "callee", "{record}");
        let bot = &record["bot"];
        assert!(bot["mistake"].is_null() && bot["first_audio_ms"].is_u64(), "{record}");
        assert_eq!((&bot["close_code"], &bot["reconnections"]), (&1_000.into(), &0.into()));
    }
    let first = lines.record(0);
    assert!(first["attempts"][0].to_string().contains("HTTP 403"), "{first}");
    let id = first["call"].as_str().expect("an id");
    assert!(pipecat.output().contains(&format!("twilio call {id} to 2000")));
    assert_eq!(pipecat.output().matches("digit #").count(), 3);
    lines.bed.finish();
}
