//! The SBC as the P-CSCF of Kamailio's S-CSCF, which has its subscribers from a scripted HSS.

use std::path::Path;

use nix::sys::signal::Signal;
use sbc_kit::dialog::Dialog;
use sbc_kit::message::{credentials, header, headers, status};
use sbc_tests::net::{run, wait_listening};
use sbc_tests::proc::Proc;
use sbc_tests::three::{LONG, Plan, Three};
use sbc_tests::wait_for;

use super::can_run;
use crate::core_phone::{CorePhone, kill_holder, peer_file, sdp, with_core};
use crate::upstream::kamailio;

const MODULE: &str = "/usr/lib/x86_64-linux-gnu/kamailio/modules/ims_registrar_scscf.so";
const ACCESS: &str = "P-Access-Network-Info: IEEE-802.11\r\n";
/// The S-CSCF refuses each message with this word.
const FORGED: &str = "P-Asserted-Identity: <sip:forged@core.example>\r\n\
    P-Charging-Vector: icid-value=forged\r\nP-Visited-Network-ID: forged\r\n\
    P-Access-Network-Info: ADSL;dsl-location=forged;network-provided\r\n";
const REG: (&str, &str) = ("NOTIFY", "Event: reg");

/// A phone with the identities that `tests/peers/hss.py` gives the subscriber with this digit.
struct Handset {
    phone: CorePhone,
    imsi: String,
    sip: String,
    tel: String,
    registration: Dialog,
}

impl Handset {
    fn start(three: &Three, digit: u16) -> Handset {
        let imsi = format!("00101000000000{digit}");
        let phone = CorePhone::start(three, &imsi, 5060 + digit, Some(FORGED));
        let barred = format!("sip:{imsi}@core.example");
        let registration =
            Dialog { target: "sip:core.example".into(), ..phone.dialog(&barred, &barred) };
        let [sip, tel] =
            [format!("sip:+493011{digit}@core.example"), format!("tel:+493011{digit}")];
        Handset { phone, imsi, sip, tel, registration }
    }

    /// Registers as in TS 24.229 §5.1.1.2.3, and returns the last response.
    fn register(&mut self, password: &str, seconds: u32) -> String {
        let private = format!("{}@core.example", self.imsi);
        let contact = format!("<{}>;expires={seconds};+g.3gpp.smsip", self.phone.contact);
        let mut send = |authorization: &str| {
            self.phone.ask(&mut self.registration, "REGISTER", |head| {
                head.header("Contact", &contact)
                    .lines(authorization)
                    .lines(ACCESS)
                    .lines(FORGED)
                    .end()
            })
        };
        let first = format!(
            "Authorization: Digest username=\"{private}\", realm=\"core.example\", \
             uri=\"sip:core.example\", nonce=\"\", response=\"\", integrity-protected=\"forged\"\r\n"
        );
        let challenge = send(&first);
        assert_eq!(status(&challenge), Some(401), "{challenge}");
        send(&credentials(
            &challenge,
            401,
            (&private, password),
            ("REGISTER", "sip:core.example", ""),
        ))
    }

    /// Calls the other's number in the name of its own, and checks the identities that both see.
    fn call(&self, callee: &Handset) -> Dialog {
        let mut call = self.phone.dialog(&self.tel, &callee.tel);
        let more = format!("P-Preferred-Identity: <{}>\r\n{ACCESS}{FORGED}", self.tel);
        let ok = self.phone.expect(200, (&mut call, "INVITE"), &more, &sdp(7_000, 1, "sendrecv"));
        assert_eq!(header(&ok, "P-Asserted-Identity"), format!("<{}>", callee.tel));
        let invite = callee.phone.last_has(("INVITE", "P-Called-Party-ID"), &self.tel);
        assert_eq!(header(&invite, "P-Called-Party-ID"), format!("<{}>", callee.tel));
        let asserted: Vec<&str> = headers(&invite, "P-Asserted-Identity").collect();
        assert_eq!(asserted, [format!("<{}>", self.tel)]);
        call
    }
}

#[test]
fn phones_register_call_and_are_deregistered_by_an_s_cscf_through_a_kill() {
    if !can_run(MODULE) {
        return;
    }
    let edit = |_: &Path, config: String| {
        with_core(&config, "trusted = true\ncharging-vector = true\nioi = \"access\"", "ims = true")
    };
    let mut three = Three::with(Plan { edit, ..Plan::default() });
    let (dir, ns) = (three.dir.path().to_owned(), three.net.ns("in"));
    let script = sbc_tests::root().join("tests/peers/hss.py").display().to_string();
    let hss = Proc::start(&ns, &dir, "hss", Path::new("python3"), &[script]);
    wait_listening(&ns, 3868);
    run("cp", &format!("-r /usr/share/kamailio/dbtext/kamailio {}/tables", dir.display()));
    std::fs::write(dir.join("cx.xml"), peer_file("kamailio-scscf.xml", &dir)).expect("cx.xml");
    let _core = kamailio(&ns, &dir, &peer_file("kamailio-scscf.cfg", &dir));
    wait_for("the S-CSCF to connect", LONG, || hss.output().contains("ready").then_some(()));
    three.holder();

    let [mut alice, mut bob] = [1, 2].map(|digit| Handset::start(&three, digit));
    assert_eq!(status(&alice.register("wrong", 600)), Some(403));
    for handset in [&mut alice, &mut bob] {
        let ok = handset.register("secret", 600);
        assert_eq!(
            header(&ok, "P-Associated-URI"),
            format!("<{}>, <{}>", handset.sip, handset.tel)
        );
    }
    let mut watching = alice.phone.dialog(&alice.sip, &alice.sip);
    let watch = "Event: reg\r\nExpires: 600\r\n";
    alice.phone.expect(200, (&mut watching, "SUBSCRIBE"), watch, "");
    let state = alice.phone.last_has(REG, &format!("<uri>{}</uri>", alice.phone.contact));
    assert!(state.contains("+g.3gpp.smsip"), "{state}");
    assert!(!state.contains("terminated"), "{state}");
    alice.phone.expect(
        403,
        (&mut alice.phone.dialog(&alice.sip, &bob.sip), "SUBSCRIBE"),
        watch,
        "",
    );
    alice.phone.expect(403, (&mut alice.phone.dialog(&bob.tel, &bob.tel), "MESSAGE"), "", "");
    let mut call = alice.call(&bob);

    let successor = kill_holder(&mut three);
    alice.phone.expect(200, (&mut call, "BYE"), "", "");
    bob.phone.last_has(("BYE", ""), "BYE");
    // Neither phone has registered with this node.
    let mut call = bob.call(&alice);
    bob.phone.expect(200, (&mut call, "BYE"), "", "");
    bob.phone.expect(200, (&mut bob.phone.dialog(&bob.sip, &alice.sip), "MESSAGE"), FORGED, "");
    alice.phone.last_has(("MESSAGE", ""), &format!("P-Asserted-Identity: <{}>", bob.sip));
    alice.phone.expect(200, (&mut watching, "SUBSCRIBE"), watch, "");

    // The HSS ends Alice's registration.
    hss.signal(Signal::SIGUSR1);
    alice.phone.last_has(REG, "state=\"terminated\"");
    let is_listed = |handset: &Handset| {
        three.node(successor).ctl("registrations list").to_string().contains(&handset.imsi)
    };
    wait_for("the binding to end", LONG, || (!is_listed(&alice)).then_some(()));
    let refused =
        alice.phone.expect(403, (&mut alice.phone.dialog(&alice.sip, &bob.sip), "MESSAGE"), "", "");
    assert!(refused.starts_with("SIP/2.0 403 Register First"), "{refused}");
    assert!(is_listed(&bob));
    assert_eq!(status(&bob.register("secret", 0)), Some(200));
    assert!(!is_listed(&bob));

    for phone in [&alice.phone, &bob.phone] {
        phone.assert_core_is_hidden();
        let all = phone.received("").concat();
        for header in ["P-Charging", "P-Access-Network-Info", "P-Visited", "Service-Route", "Path:"]
        {
            assert!(!all.contains(header), "{header} in\n{all}");
        }
    }
}
