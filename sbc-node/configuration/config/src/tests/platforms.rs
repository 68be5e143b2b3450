//! The keys that `platform` sets for a trunk, and those of its dialect.

use super::*;

#[test]
fn a_platform_stands_for_its_keys_and_those_of_the_trunk_win() {
    use sbc_contract::routing::{Hold, MediaSecurity, OwnUser, SessionTimerMode, Transfers};
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).to_string_lossy().into_owned();
    let key = rcgen::KeyPair::generate().unwrap();
    let certificate = rcgen::CertificateParams::default().self_signed(&key).unwrap();
    std::fs::write(path("a.pem"), certificate.pem()).unwrap();
    std::fs::write(path("a.key"), key.serialize_pem()).unwrap();
    let (chain, key) = (path("a.pem"), path("a.key"));
    let tls = format!(
        "listen = \"tls://192.0.2.10:5061\"\nadvertise = \"sbc.example.com\"\n\
        tls = {{ certificates = [{{ chain = \"{chain}\", key = \"{key}\" }}] }}"
    );
    let file = |platform: &str, more: &str| {
        let trunk = format!("interface = \"outside\"\nplatform = \"{platform}\"\n{more}");
        MINIMAL
            .replace("listen = [\"udp://192.0.2.10\", \"tcp://192.0.2.10\"]\nadvertise = \"203.0.113.5\"", &tls)
            .replace("interface = \"outside\"\npeers = \"sip.carrier.example\"", &trunk)
    };
    let config = good(&file("teams", "probe = false"));
    let teams = &config.routing.trunks[1];
    assert_eq!((teams.peers.len(), teams.sources.len()), (3, 2));
    assert_eq!(teams.media_security, Some(MediaSecurity::Sdes));
    assert_eq!((teams.hold, teams.transfers), (Hold::Inactive, Transfers::CarryOut));
    assert!(teams.early_offer && teams.trusted && !teams.ice && teams.probe.is_none());
    assert!(good(&file("teams-bypass", "")).routing.trunks[1].ice);
    for platform in ["google-voice", "zoom", "webex", "twilio", "telnyx", "openai", "livekit"] {
        let config = good(&file(platform, "peers = \"192.0.2.77\""));
        let trunk = &config.routing.trunks[1];
        assert_eq!(trunk.media_security, Some(MediaSecurity::Sdes), "{platform}");
        assert_eq!(&*trunk.peers[0].host, "192.0.2.77", "{platform}");
    }
    // A call may come from any region of the platform.
    let telnyx = &good(&file("telnyx", "")).routing.trunks[1];
    for region in ["192.76.120.10", "185.246.41.140", "103.115.244.145", "64.16.250.13"] {
        let address: std::net::IpAddr = region.parse().unwrap();
        assert!(telnyx.sources.iter().any(|source| source.net.contains(address)), "{region}");
    }
    let account = "credentials = { realm = \"*\", username = \"4930\", password = \"p\" }";
    let whatsapp = &good(&file("whatsapp", account)).routing.trunks[1];
    assert!(!whatsapp.takes_reinvites && whatsapp.dialect.from_user == Some(OwnUser::Account));
    assert!(whatsapp.full_ice && whatsapp.session_timer.mode == SessionTimerMode::Off);
    assert!(whatsapp.dialect.has_transport_param);
    let mobile = &good(&file("mobile", "peers = \"tls://192.0.2.77\"")).routing.trunks[1];
    // Each band of AMR has two payload formats.
    assert_eq!((mobile.dialect.user_phone, mobile.audio.transcode.len()), (Some(true), 4));
    // A further customer shares the sources of the first, and needs no name of the interface.
    let customer = file("teams", "outbound-only = true\ncontact-host = \"b.example\"");
    assert!(
        good(&customer.replace("sbc.example.com", "203.0.113.5")).routing.trunks[1]
            .sources
            .is_empty()
    );
    let twin = |name: &str| {
        format!(
            "[[trunk]]\nname = \"{name}\"\ninterface = \"outside\"\nplatform = \"teams\"\n\
             outbound-only = true\ncontact-host = \"b.example\"\n"
        )
    };
    let twins = problems_in(&[file("teams", ""), twin("one"), twin("two")].concat());
    assert!(twins.concat().ends_with("trunk \"one\" has this contact-host too"), "{twins:?}");
    let named = file("teams", "").replace("sbc.example.com", "203.0.113.5");
    assert_eq!(
        problems_in(&named),
        ["line 22: Teams calls an SBC only by name: set advertise of interface \"outside\""]
    );
    let unknown = problems_in(&file("team", "peers = \"192.0.2.77\""));
    assert!(unknown.len() == 1 && unknown[0].contains("teams-bypass"), "{unknown:?}");
}

#[test]
fn the_keys_of_a_dialect_come_from_a_class_and_are_checked() {
    use sbc_contract::routing::{CallerHeader, DialledHeader, OwnUser};
    let file = |keys: &str| {
        let trunk = "peers = \"sip.carrier.example\"";
        let own = MINIMAL.replace(trunk, &format!("{trunk}\nclass = \"c\""));
        format!("{own}\n[[class]]\nname = \"c\"\n{keys}\n")
    };
    let config = good(&file("from-user = \"acme\"\ntgrp = \"a\"\ntrunk-context = \"+49\""));
    let dialect = &config.routing.trunks[1].dialect;
    assert_eq!(dialect.trunk_group.as_deref(), Some(";tgrp=a;trunk-context=+49"));
    assert_eq!(dialect.caller_in, CallerHeader::PPreferredIdentity);
    let keys = "contact-user = \"desk\"\ncontact-host = \"b.example\"\nuser-phone = true\n\
        from-user = \"acme\"\ncaller-in = \"remote-party-id\"\ndialled-in = \"to\"\nreinvite = false";
    let of_class = &good(&file(keys)).routing.trunks[1];
    let own = |keys: &str| file(keys).replace("class = \"c\"", "class = \"c\"\nuser-phone = false");
    let with_own = &good(&own(keys)).routing.trunks[1];
    for (trunk, user_phone) in [(of_class, true), (with_own, false)] {
        let dialect = &trunk.dialect;
        assert_eq!(dialect.user_phone, Some(user_phone));
        assert_eq!(dialect.contact_user, Some(OwnUser::Text("desk".into())));
        assert_eq!(dialect.contact_host.as_deref(), Some("b.example"));
        assert_eq!(dialect.from_user, Some(OwnUser::Text("acme".into())));
        assert_eq!(dialect.caller_in, CallerHeader::RemotePartyId);
        assert_eq!(dialect.dialled_in, DialledHeader::To);
        assert!(!trunk.takes_reinvites);
    }
    for (keys, problem) in [
        ("from-user = \"{account}\"", "needs a trunk with register or credentials"),
        ("contact-user = \"a@b\"", "neither a user part"),
        ("contact-host = \"a.example:5061\"", "not a host name"),
        ("tgrp = \"a;b\"", "cannot be the value of tgrp"),
        ("trunk-context = \"a\"", "needs tgrp"),
        ("reinvite = false\nsession-timer.mode = \"require\"", "has no session timer"),
    ] {
        let problems = problems_in(&file(keys));
        assert!(problems.len() == 1 && problems[0].contains(problem), "{problems:?}");
    }
}
