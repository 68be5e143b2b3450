//! Bots in the shapes of twelve public ones for Twilio, with Twilio's own libraries. `tests/peers/bots` has them.

use std::path::Path;

use data_encoding::HEXLOWER;
use media_types::AudioCodec::Pcma;
use sbc_kit::certificates::{Authority, for_names};
use sbc_kit::http;
use sbc_tests::bots::python;
use sbc_tests::net::stream_in;
use sbc_tests::proc::Proc;
use sbc_tests::three::LONG;
use sbc_tests::{can_make_namespaces, root};

use super::HOST;
use crate::bots::wait_echo;
use crate::codecs::lines::{ANY_CODEC, CALLER_HZ, Call, Lines};

const NODE: &str = "10.2.0.1";
const SECRET: &str = "the auth token of each bot";
const GREETING_HZ: u32 = 600;

#[derive(Clone, Copy, PartialEq)]
enum Language {
    Python,
    Node,
}

#[derive(Clone, Copy, PartialEq)]
enum Direction {
    In,
    Out,
}

/// The end of a call. A DTMF digit stands for the model's decision.
#[derive(Clone, Copy)]
enum End {
    ByPhone,
    ByBot,
    Transfer,
}

/// Each bot, and the lines that it must print.
const BOTS: [(&str, Language, Direction, End, &[&str]); 13] = {
    use {Direction::*, End::*, Language::*};
    [
        ("openai-python", Python, In, ByPhone, &["stop"]),
        ("openai-node", Node, In, ByPhone, &["stop"]),
        ("openai-demo", Node, In, ByBot, &[]),
        ("agents-sdk", Python, In, ByPhone, &["stop"]),
        ("deepgram", Python, In, ByPhone, &["stop"]),
        ("pipecat", Python, In, ByBot, &["the call is to 25"]),
        ("elevenlabs", Node, Out, ByPhone, &["stop"]),
        ("gemini", Python, In, ByBot, &[]),
        ("call-gpt", Node, In, Transfer, &["stop"]),
        ("dialogflow", Node, In, ByBot, &["stop"]),
        ("vocode", Python, In, ByBot, &["the call is completed", "stop"]),
        ("bolna", Python, Out, ByBot, &[]),
        ("openclaw", Node, Out, ByBot, &["the outbound-api call is completed", "stop"]),
    ]
};

/// The bot of a line has a number that begins with 2, and calls that line's callee as 1234.
fn settings(dir: &Path) -> String {
    let dir = dir.display();
    let mut all = format!(
        "{ANY_CODEC}\n[control]\nlisten = \"{NODE}:8088\"\ntoken = \"a token that no bot has\"\n\
         certificate = \"{dir}/node.pem\"\nkey = \"{dir}/node.key\"\n\
         [speech]\ncommand = [\"espeak-ng\", \"--stdin\", \"--stdout\"]\n"
    );
    for (line, (name, language, ..)) in BOTS.into_iter().enumerate() {
        let port = if language == Language::Node { ":8443" } else { "" };
        let account = HEXLOWER.encode(name.as_bytes());
        all += &format!(
            "[[trunk]]\nname = \"{name}\"\n[trunk.bot]\nwebhook = \"https://{HOST}{port}/{name}\"\n\
             account-sid = \"AC{account:0>32}\"\nsecret = \"{SECRET}\"\nca = \"{dir}/ca.pem\"\ntimeout = \"20s\"\n\
             [[route]]\nsource = \"from-{line}\"\nruri = \"2\"\ntarget = \"{name}\"\n\
             [[route]]\nsource = \"{name}\"\ntarget = \"to-{line}\"\n"
        );
    }
    all
}

#[test]
fn bots_in_the_shapes_of_public_ones_run_with_only_another_base_url() {
    const TEST: &str = "the shapes of public bots";
    let Some(python) = python(TEST).filter(|_| can_make_namespaces(TEST)) else { return };
    let folder = tempfile::tempdir().expect("a folder");
    let (dir, authority) = (folder.path(), Authority::named("the bots' authority"));
    authority.issue(&for_names(&[HOST])).write(dir, "bot");
    authority.issue(&for_names(&[NODE])).write(dir, "node");
    authority.write(&dir.join("ca.pem"));
    let (settings, mut lines) = (settings(dir), [["", ANY_CODEC]; BOTS.len()]);
    lines[0][1] = &settings;
    let lines = Lines::new(&lines);
    let ns = lines.bed.net.ns("in");
    let start = |name: &str, program: &Path| {
        let trust = ["SSL_CERT_FILE", "REQUESTS_CA_BUNDLE", "NODE_EXTRA_CA_CERTS"];
        let mut command = Vec::from(trust.map(|variable| format!("{variable}=ca.pem")));
        command.push(format!("NODE_PATH={}/target/bot-node/node_modules", root().display()));
        command.push(program.display().to_string());
        command.push(format!("{}/tests/peers/bots/{name}", root().display()));
        command.extend([HOST, "bot.pem", "bot.key", SECRET].map(str::to_owned));
        command.push(format!("https://{NODE}:8088"));
        Proc::start(&ns, dir, name, Path::new("env"), &command)
    };
    let (in_python, in_node) = (start("shapes.py", &python), start("shapes.js", Path::new("node")));
    in_python.wait_output("running on https:", 3 * LONG);
    in_python.wait_output("running on http:", LONG);
    in_node.wait_output("listening", LONG);

    for (line, (name, language, direction, end, facts)) in BOTS.into_iter().enumerate() {
        println!("{name}");
        let (process, port) =
            if language == Language::Node { (&in_node, 8_001) } else { (&in_python, 8_000) };
        let mut call: Call = lines.phones(line, [Pcma, Pcma]);
        let phone = if direction == Direction::In { &mut call.caller } else { &mut call.callee };
        if direction == Direction::In {
            phone.call(&format!("2{line}"));
            phone.expect(200);
        } else {
            let request = format!("POST /{name}/call?to=1234");
            let response = http::ask(stream_in(&ns, &format!("{HOST}:{port}")), &request, &[], "");
            assert!(response.is_ok_and(|it| it.contains("CA0")), "{}", process.output());
            phone.invited();
            phone.answer();
        }
        phone.handset.wait_heard(0, GREETING_HZ);
        wait_echo(phone, CALLER_HZ);
        match end {
            End::ByPhone => {
                phone.hang_up();
                phone.hung_up();
            }
            End::ByBot => {
                phone.handset.press_as_events("#");
                phone.gone();
            }
            End::Transfer => {
                phone.handset.press_as_events("#");
                // The bot has the Calls resource, so its `<Dial>` is bridged and the caller gets no re-INVITE.
                call.callee.invited();
                call.callee.answer();
                call.callee.acknowledged();
                call.wait_both_hear();
                call.end();
            }
        }
        facts.iter().for_each(|fact| process.wait_output(&format!("{name}: {fact}"), LONG));
        assert_eq!(process.output().matches(&format!("{name}: start")).count(), 1);
    }
    for record in lines.node().wait_cdrs(BOTS.len() + 1) {
        let bot = &record["bot"];
        assert!(bot["mistake"].is_null() && bot["script_fault"].is_null(), "{record}");
    }
    lines.bed.finish();
}
