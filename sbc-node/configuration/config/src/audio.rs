//! `[[sound]]`, and the keys of trunks and routes for announcements, music on hold and transcoding.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use media_anchor::config::{Sound, Sounds};
use sbc_contract::media::{AmrBand, AudioCodec, Mos};
use sbc_contract::routing::{Announcements, AudioPolicy, DtmfMode, TrunkConfig};
use sbc_contract::sdp::Codec;
use serde::Deserialize;
use toml::Spanned;

use super::convert::Context;
use super::raw;

/// Memory for all audio files and tones, each encoded for every codec.
const SOUNDS_BYTES_MAX: usize = 256 << 20;
const FILE_BYTES_MAX: u64 = 512 << 20;
const OPUS_FEC_BIT_RATE_MIN: u32 = 24_000;

/// The tone of `max-duration-warning`, in hertz and milliseconds.
const WARNING_TONE: &str = "1400/400";

/// Words for the statuses that mean the same to a caller.
const STATUS_WORDS: [(&str, &[u16]); 4] = [
    ("busy", &[486, 600]),
    ("declined", &[603]),
    ("unavailable", &[408, 480]),
    ("unknown", &[404, 410, 484, 604]),
];

/// Announcements by status, as `announce` lists them.
type AnnounceText = BTreeMap<String, Spanned<String>>;

/// `[[sound]]`
///
/// A prompt, tone or music for `announce`, `ringback`, `hold-music` and applications; see
/// [audio.md#announcements-and-music-on-hold](audio.md#announcements-and-music-on-hold).
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct SoundText {
    /// Name by which other settings refer to it.
    name: Spanned<String>,
    /// A WAV file, or a raw one such as `.ulaw`, `.alaw` and `.sln`. A reload reads it again. Default: none.
    file: Option<Spanned<PathBuf>>,
    /// Instead of a file: tones as hertz and milliseconds, `"425/1000,0/4000"` or
    /// `"440+480/2000,0/4000"`. Default: none.
    tones: Option<Spanned<String>>,
}

/// Reads and encodes all audio files and tones.
pub(super) fn sounds(cx: &mut Context<'_>, file: &raw::File) -> Sounds {
    let mut sounds = Sounds::new();
    let mut bytes = 0;
    for raw in &file.sound {
        let name = &raw.get_ref().name;
        cx.name(name);
        let Some(sound) = sound(cx, raw) else { continue };
        bytes += sound.size();
        if bytes > SOUNDS_BYTES_MAX {
            cx.problem(
                raw.span(),
                "the [[sound]] entries need more than 256 MiB, which is over two hours",
            );
            break;
        }
        if sounds.insert(name.get_ref().as_str().into(), sound).is_some() {
            cx.problem(name.span(), format!("there are two sounds \"{}\"", name.get_ref()));
        }
    }
    let warns = file.trunk.iter().any(|trunk| trunk.get_ref().max_duration_warning.is_some());
    if (warns || file.supervision.is_some())
        && let Ok(tone) = Sound::from_tones(WARNING_TONE)
    {
        sounds.insert(TrunkConfig::WARNING_TONE.into(), tone);
    }
    sounds
}

fn sound(cx: &mut Context<'_>, raw: &Spanned<SoundText>) -> Option<Sound> {
    let (read, span) = match (&raw.get_ref().file, &raw.get_ref().tones) {
        (Some(path), None) => {
            let bytes = cx.bytes(path, FILE_BYTES_MAX)?;
            let named = |error| format!("{}: {error}", path.get_ref().display());
            let read = Sound::from_file(path.get_ref(), &bytes);
            if let (Ok(_), Some(error)) = (&read, Sound::misnamed(&bytes)) {
                cx.mistake(path.span(), named(error));
            }
            (read.map_err(named), path.span())
        }
        (None, Some(tones)) => {
            (Sound::from_tones(tones.get_ref()).map_err(|error| error.to_string()), tones.span())
        }
        (_, _) => (Err("a sound has either file or tones".to_owned()), raw.span()),
    };
    read.map_err(|why| cx.problem(span, why)).ok()
}

fn keepalive(cx: &mut Context<'_>, raw: &Spanned<super::value::Span>) -> Duration {
    let every = raw.get_ref().0;
    if !(Duration::from_secs(1)..=Duration::from_secs(300)).contains(&every) {
        cx.problem(raw.span(), "rtp-keepalive is from 1s to 5m");
    }
    every
}

/// The media services of a trunk.
/// `plain` has the values of the plain keys, and the defaults of the others.
pub(super) fn of_trunk(
    cx: &mut Context<'_>,
    file: &raw::File,
    raw: &raw::Trunk,
    plain: &AudioPolicy,
) -> AudioPolicy {
    let min_mos = raw.min_mos.as_ref().and_then(|limit| mos(cx, limit));
    let bit_rate = raw.codecs.opus_bit_rate.as_ref();
    let policy = AudioPolicy {
        transcode: raw.codecs.transcode.iter().flat_map(|name| codecs(cx, name)).collect(),
        repacketize: raw.codecs.repacketize,
        opus_bit_rate: bit_rate.map(|rate| cx.bounded(Some(rate), 0, 6_000..=64_000)),
        opus_fec: raw.codecs.opus_fec,
        announce: announcements(cx, file, &raw.announce),
        ringback: raw.ringback.as_ref().map(|name| sound_name(cx, file, name)),
        hold_music: raw.hold_music.as_ref().map(|name| sound_name(cx, file, name)),
        keepalive: raw.rtp_keepalive.as_ref().map(|every| keepalive(cx, every)),
        min_mos: min_mos.unwrap_or(plain.min_mos),
        ..plain.clone()
    };
    let is_used = policy.reads_audio() || policy.announce != Announcements::default();
    if is_used && file.calls.anchor_media == Some(false) {
        let why = "transcode, dtmf, rtp-keepalive, rtcp-reports and [[sound]] need the media to pass the SBC: anchor-media is off";
        cx.problem(raw.name.span(), why);
    }
    if raw.max_kbps.is_some() && file.calls.anchor_media == Some(false) {
        cx.problem(raw.name.span(), "max-kbps needs the SBC to rewrite SDP: anchor-media is off");
    }
    if raw.direct_media.is_some() && policy.reads_audio() {
        let why = "direct-media excludes transcode, repacketize, dtmf, ringback, hold-music, \
                   rtcp-reports and rtp-keepalive, which need the media to pass the SBC";
        cx.problem(raw.name.span(), why);
    }
    if let Some(rate) = bit_rate
        && policy.opus_fec
        && *rate.get_ref() < OPUS_FEC_BIT_RATE_MIN
    {
        let why = format!("below {OPUS_FEC_BIT_RATE_MIN} bit/s, Opus may have no room for FEC");
        cx.warning(rate.span(), why);
    }
    let lacks_tones = |codec: &AudioCodec| {
        matches!(codec, AudioCodec::G729 | AudioCodec::Opus | AudioCodec::Amr(_))
    };
    if policy.dtmf == DtmfMode::Inband && policy.transcode.iter().any(lacks_tones) {
        cx.warning(
            raw.name.span(),
            "tones do not survive G729, opus and AMR: such calls use SIP INFO",
        );
    }
    policy
}

/// The announcements of the routes that have their own.
pub(super) fn of_routes(cx: &mut Context<'_>, file: &raw::File) -> Vec<(Arc<str>, Announcements)> {
    let mut all = Vec::new();
    for (index, route) in file.route.iter().map(Spanned::get_ref).enumerate() {
        if !route.announce.is_empty() {
            all.push((super::route::name(index, route), announcements(cx, file, &route.announce)));
        }
    }
    all
}

/// The formats that a name in `transcode` adds to offers.
fn codecs(cx: &mut Context<'_>, name: &Spanned<String>) -> Vec<AudioCodec> {
    let written = name.get_ref().split('/').next().unwrap_or_default().trim();
    let written = Codec::new(0, written, 0);
    let Some(codec) = AudioCodec::all().find(|codec| written.is_called(codec.name())) else {
        let known = Vec::from_iter(AudioCodec::all().map(AudioCodec::name)).join(", ");
        cx.problem(name.span(), format!("the SBC cannot convert {}, only {known}", name.get_ref()));
        return Vec::new();
    };
    let AudioCodec::Amr(format) = codec else { return vec![codec] };
    media_anchor::load_amr();
    if !format.band.is_installed() {
        let packages = match format.band {
            AmrBand::Narrow => "libopencore-amrnb0",
            AmrBand::Wide => "libopencore-amrwb0 and libvo-amrwbenc0",
        };
        cx.problem(
            name.span(),
            format!("this machine has no {}: install {packages}", codec.name()),
        );
    }
    // 3GPP TS 26.114 §6.2.2.2 offers both payload formats, in this order.
    vec![codec, AudioCodec::Amr(format.octet_aligned())]
}

fn mos(cx: &mut Context<'_>, limit: &Spanned<f64>) -> Option<Mos> {
    let score = (100..=450).map(Mos).find(|mos| (mos.value() - limit.get_ref()).abs() <= 0.005);
    if score.is_none() {
        cx.problem(limit.span(), "a MOS is between 1 and 4.5");
    }
    score
}

pub(super) fn sound_name(
    cx: &mut Context<'_>,
    file: &raw::File,
    name: &Spanned<String>,
) -> Arc<str> {
    if !file.sound.iter().any(|sound| sound.get_ref().name.get_ref() == name.get_ref()) {
        cx.dependent(name.span(), format!("there is no [[sound]] \"{}\"", name.get_ref()));
    }
    name.get_ref().as_str().into()
}

fn announcements(cx: &mut Context<'_>, file: &raw::File, raw: &AnnounceText) -> Announcements {
    let mut announcements = Announcements::default();
    // Digits sort before letters, so a status comes before a word that includes it.
    for (key, name) in raw {
        let sound = sound_name(cx, file, name);
        let of_word = STATUS_WORDS.iter().find(|(word, _)| key.eq_ignore_ascii_case(word));
        match (key.parse::<u16>(), of_word) {
            (Ok(status), _) if Announcements::is_for_people(status) => {
                announcements.by_status.push((status, sound));
            }
            (Ok(status), _) => {
                cx.problem(name.span(), format!("{status} is not a refusal that a caller hears"));
            }
            (_, Some((_, statuses))) => {
                announcements.by_status.extend(statuses.iter().map(|s| (*s, sound.clone())));
            }
            (_, None) if key.eq_ignore_ascii_case("other") => announcements.other = Some(sound),
            (_, None) => {
                let words = "busy, declined, unavailable, unknown or other";
                cx.problem(name.span(), format!("\"{key}\" is neither a status nor {words}"));
            }
        }
    }
    announcements
}
