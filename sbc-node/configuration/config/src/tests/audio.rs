//! `[[sound]]`, and the keys of trunks and routes for audio.

use sbc_contract::media::{AudioCodec, Mos};
use sbc_contract::routing::{DtmfMode, TrunkConfig};

use super::*;

const RING: &str = "[[sound]]\nname = \"ring\"\ntones = \"425/1000,0/4000\"\n";

/// The minimal file with a `[[sound]]`, and with further keys for the trunk `pbx`.
fn with_pbx(keys: &str) -> String {
    let peers = "peers = \"10.0.0.20\"\n";
    format!("{}{RING}", MINIMAL.replace(peers, &format!("{peers}{keys}\n")))
}

#[test]
fn a_trunk_gets_its_codecs_dtmf_mode_and_announcements() {
    let config = good(&with_pbx(
        "codecs = { transcode = [\"G.729A\", \"alaw\", \"OPUS/48000\"] }\ndtmf = \"info\"\n\
         ringback = \"ring\"\nmin-mos = 3.1",
    ));
    let audio = &config.routing.trunks[0].audio;
    assert_eq!(audio.transcode, [AudioCodec::G729, AudioCodec::Pcma, AudioCodec::Opus]);
    assert_eq!((audio.dtmf, audio.min_mos), (DtmfMode::Info, Mos(310)));
    assert_eq!(config.media.sounds[audio.ringback.as_ref().unwrap()].duration_ms(), 5_000);
}

#[test]
fn a_duration_warning_brings_its_tone() {
    let config = good(&with_pbx("max-duration = \"1h\"\nmax-duration-warning = \"30s\""));
    assert_eq!(config.routing.trunks[0].max_duration_warning, Some(Duration::from_secs(30)));
    assert_eq!(config.media.sounds[TrunkConfig::WARNING_TONE].duration_ms(), 400);
}

#[test]
fn a_status_comes_before_its_word_and_a_word_before_other() {
    let keys = "announce = { other = \"ring\", Busy = \"busy\", 600 = \"everywhere\" }";
    let sounds = RING.replace("ring", "busy") + &RING.replace("ring", "everywhere");
    let route = "[[route]]\nname = \"last\"\nreject = 403\nannounce = { 403 = \"ring\" }\n";
    let config = good(&format!("{}{sounds}{route}", with_pbx(keys)));
    let announce = &config.routing.trunks[0].audio.announce;
    let heard = [600, 486, 503, 407].map(|status| announce.sound(status).map(|name| &**name));
    assert_eq!(heard, [Some("everywhere"), Some("busy"), Some("ring"), None]);
    let (name, of_route) = &config.calls.route_announcements[0];
    assert_eq!((&**name, of_route.by_status.len()), ("last", 1));
}

#[test]
fn what_cannot_work_is_named() {
    for (keys, expected) in [
        ("codecs = { transcode = [\"EVS\"] }", "cannot convert EVS, only PCMU, PCMA, G722"),
        ("hold-music = \"jazz\"", "there is no [[sound]] \"jazz\""),
        ("announce = { 407 = \"ring\" }", "407 is not a refusal that a caller hears"),
        ("announce = { engaged = \"ring\" }", "\"engaged\" is neither a status nor busy"),
        ("rtp-keepalive = \"20ms\"", "rtp-keepalive is from 1s to 5m"),
        ("max-duration-warning = \"0s\"", "max-duration-warning is at least 1s"),
        ("max-duration = \"1m\"\nmax-duration-warning = \"60s\"", "less than max-duration"),
        ("max-duration-warning = \"1m\"\n[calls]\nmax-duration = \"1m\"", "less than max-duration"),
        ("min-mos = 36.0", "a MOS is between 1 and 4.5"),
        ("[[sound]]\nname = \"ring\"\ntones = \"425/100\"", "there are two sounds \"ring\""),
        ("[[sound]]\nname = \"none\"", "a sound has either file or tones"),
        ("[[sound]]\nname = \"gone\"\nfile = \"gone.wav\"", "cannot read /etc/sbc/gone.wav"),
        ("dtmf = \"info\"\n[calls]\nanchor-media = false", "anchor-media is off"),
    ] {
        let problems = problems_in(&with_pbx(keys));
        assert!(problems.len() == 1 && problems[0].contains(expected), "{keys}: {problems:?}");
    }
}

#[test]
fn a_compressed_file_with_the_name_of_a_raw_one_is_a_mistake() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("sbc.toml");
    for (bytes, mistakes) in [(b"ID3\x04\0\0\0\0", 1), (&[0xff; 8], 0)] {
        std::fs::write(dir.path().join("music.ulaw"), bytes).unwrap();
        let text = with_pbx("[[sound]]\nname = \"music\"\nfile = \"music.ulaw\"");
        std::fs::write(&file, text).unwrap();
        let found = crate::load(&file).unwrap().mistakes;
        assert_eq!(found.len(), mistakes, "{found:?}");
        assert!(found.iter().all(|it| it.message.contains("the file is MP3")), "{found:?}");
    }
}
