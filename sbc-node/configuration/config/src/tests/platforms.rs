//! The keys that `platform` sets for a trunk.

use super::*;

#[test]
fn a_platform_stands_for_its_keys_and_those_of_the_trunk_win() {
    use sbc_core::routing::{Hold, MediaSecurity, Transfers};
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
    for platform in ["google-voice", "zoom", "webex", "twilio", "telnyx"] {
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
    let named = file("teams", "").replace("sbc.example.com", "203.0.113.5");
    assert_eq!(
        problems_in(&named),
        ["line 22: Teams calls an SBC only by name: set advertise of interface \"outside\""]
    );
    let unknown = problems_in(&file("team", "peers = \"192.0.2.77\""));
    assert!(unknown.len() == 1 && unknown[0].contains("teams-bypass"), "{unknown:?}");
}
