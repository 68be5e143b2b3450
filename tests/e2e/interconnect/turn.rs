//! Chromium behind a firewall that blocks UDP, with the TURN server that the API has named.
//!
//! ```text
//! browser 10.1.0.30 ─ TCP ─ coturn 10.1.0.10 ─ UDP ─ SBC ─ phone 10.2.0.10
//! ```

use std::path::Path;

use media_types::AudioCodec::Pcma;
use sbc_kit::http;
use sbc_tests::net::{ip, nft, stream_in, wait_listening};
use sbc_tests::proc::Proc;
use sbc_tests::three::{LONG, Plan, Three};

use crate::codecs::lines::{CALLEE_HZ, CALLER_HZ};
use crate::codecs::softphone::Softphone;
use crate::edge::{browser, certificate, chromium, tone};
use crate::encrypted_failover::wait_hears;

const COTURN: &str = "/usr/bin/turnserver";
const TURN_SECRET: &str = "shared-with-coturn";
const TOKEN: &str = "a-token-for-the-web-application";
const FIREWALL: &str = "table inet office {\n chain out {\n type filter hook output priority 0;\n \
                        oifname != \"lo\" meta l4proto udp drop\n }\n }";

fn config(dir: &Path, config: String) -> String {
    if !dir.join("sbc.pem").exists() {
        certificate(dir);
    }
    let browsers = "\"wss://10.1.0.100:7443\"]\n\
                    tls = { certificates = [{ chain = \"../sbc.pem\", key = \"../sbc.key\" }] }\n\
                    websocket = { origins = [\"http://127.0.0.1:8080\"] }";
    let inside = "name = \"inside\"\n";
    let config = config
        .replace("\"tcp://10.1.0.100:5060\"]", browsers)
        .replace(inside, &format!("{inside}media-security = \"plain\"\n"));
    format!(
        "{config}[[trunk]]\nname = \"phones\"\ninterface = \"access\"\n\
         [[route]]\nsource = \"phones\"\ntarget = \"inside\"\n\
         [registrar]\ntrunk = \"phones\"\ndomains = \"example.com\"\nephemeral-secrets = \"only-for-the-sbc\"\n\
         turn = {{ urls = \"turn:10.1.0.10:3478?transport=tcp\", secret = \"{TURN_SECRET}\" }}\n\
         [control]\nlisten = \"127.0.0.1:8088\"\ntoken = \"{TOKEN}\"\n"
    )
}

/// Puts the office of the browser on the outside network, in a namespace that the nodes do not use.
fn office(three: &Three) -> String {
    let ns = three.net.ns("swo");
    ip(&format!("-n {ns} addr add 10.1.0.30/24 dev br0"));
    ip(&format!("-n {ns} route add default via 10.1.0.10"));
    nft(&ns, FIREWALL);
    ns
}

fn coturn(three: &Three) -> Proc {
    let options = format!(
        "-n --no-cli --no-tls --no-dtls --log-file=stdout --pidfile=coturn.pid --db=coturn.db --relay-threads=1 \
         --listening-ip=10.1.0.10 --relay-ip=10.1.0.10 --realm=example.com --use-auth-secret \
         --static-auth-secret={TURN_SECRET} --no-tcp-relay --denied-peer-ip=0.0.0.0-255.255.255.255 \
         --allowed-peer-ip=10.1.0.100"
    );
    let args: Vec<String> = options.split(' ').map(str::to_owned).collect();
    let ns = three.net.ns("out");
    let coturn = Proc::start(&ns, three.dir.path(), "coturn", Path::new(COTURN), &args);
    wait_listening(&ns, 3478);
    coturn
}

#[test]
fn a_browser_without_udp_talks_through_coturn_also_after_a_kill() {
    if !super::can_run(COTURN) {
        return;
    }
    let Some(place) = chromium() else { return };
    let mut three = Three::with(Plan { edit: config, ..Plan::default() });
    let _coturn = coturn(&three);
    let stream = stream_in(&three.ns(1), "127.0.0.1:8088");
    let issued =
        http::ask(stream, "POST /v1/users/alice/credentials", &[&http::bearer(TOKEN)], "{}");
    let issued = issued.expect("a response");
    assert!(http::status(&issued) == 200 && !issued.contains(TURN_SECRET), "{issued}");

    let [own, sbc] =
        ["10.2.0.10:5060", "10.2.0.100:5060"].map(|it| it.parse().expect("an address"));
    let mut phone = Softphone::new(&three.net.ns("in"), own, sbc, Pcma, CALLEE_HZ);
    let dir = three.dir.path().to_owned();
    let tone = format!("PHONE_TONE={}", tone(&dir, CALLER_HZ));
    let env = ["PHONE_CALL=1234", &tone, &format!("PHONE_ISSUED={}", http::body(&issued))];
    let web = browser(
        &place,
        (&office(&three), &dir, "web"),
        "wss://10.1.0.100:7443/",
        &env,
        &["alice", "-"],
    );
    web.wait_output("registered", LONG * 2);
    phone.invited();
    phone.answer();
    web.wait_output(&format!("hears {CALLEE_HZ} Hz"), LONG);
    phone.handset.wait_hears(CALLER_HZ);

    super::kill_holder(&mut three, 1);
    phone.handset.wait_hears(CALLER_HZ);
    wait_hears(&web);
}
