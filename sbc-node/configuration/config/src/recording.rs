//! `[recording]`: the destinations of call recordings, and `record` of trunks and routes.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use hashbrown::HashMap;
use sbc_contract::routing::{
    MediaSecurity, RECORDERS_MAX, RecordMode, RecordPolicy, RecorderConfig, RecordingConfig,
    RoutingConfig,
};
use sbc_recordings::{Bucket, Disposal, Limits, RecordingsConfig, S3Config};
use serde::Deserialize;
use toml::Spanned;

use super::convert::Context;
use super::secret::{SecretText, UrlText};
use super::value::Span;
use super::{lookup, raw};

/// Stands for the directory in `record-to`.
const FILE: &str = "file";
/// A callee repeats its answer for 32 s, and a required recording may have to try several peers in that time.
const TIMEOUT_MAX: Duration = Duration::from_secs(10);
/// A smaller `max-bytes` is probably meant in another unit, and would delete every recording.
const BYTES_RANGE: std::ops::RangeInclusive<u64> = 16 << 20..=1 << 60;
/// S3 allows 1,024 bytes for the whole key.
const PREFIX_BYTES_MAX: usize = 900;

/// `[recording]`
///
/// The destinations of recordings. `record` of a trunk or route says which calls are recorded. See
/// [recording.md](recording.md).
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub(super) struct Recording {
    /// The directory for WAV files. Default: none, so no files are written.
    directory: Option<PathBuf>,
    /// Retention of finished files in days, 1 to 36,500. Default: unlimited.
    days: Option<Spanned<u32>>,
    /// Total size above which the oldest finished files are deleted, regardless of `days`; at least
    /// 16 MiB. Default: no limit.
    max_bytes: Option<Spanned<u64>>,
    /// Raises an alarm below this percentage of free disk space; 0 disables it. Default: `10`.
    alarm_free_percent: Option<Spanned<u8>>,
    /// The storage that finished files are moved to.
    s3: Option<Spanned<S3>>,
    /// Timeout for a recorder's responses, 10 s at most. Default: `"4s"`.
    timeout: Option<Spanned<Span>>,
    /// Interval of OPTIONS pings in each recorder dialog. Default: `"30s"`.
    keepalive: Option<Spanned<Span>>,
    /// The recording servers.
    recorder: Vec<Spanned<Recorder>>,
}

/// `[recording.s3]`
///
/// Moves each finished file to a bucket of
/// [S3-compatible storage](recording.md#s3-compatible-storage).
/// A file stays in `directory` until the server has confirmed it.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct S3 {
    /// The endpoint, such as `"https://s3.eu-central-1.amazonaws.com"`. Credentials and a query in it
    /// are not used.
    url: Spanned<UrlText>,
    /// The bucket, which must exist.
    bucket: Spanned<String>,
    /// The region in signatures. Default: `"us-east-1"`.
    region: Option<Spanned<String>>,
    /// The folder of the objects, such as `"sbc/frankfurt"`. Default: none.
    prefix: Option<Spanned<String>>,
    /// `true` puts the bucket before the host name, and `false` into the path. Default: `false`.
    virtual_host: Option<bool>,
    /// The id of the access key.
    access_key: Spanned<SecretText>,
    /// The secret access key.
    secret_key: Spanned<SecretText>,
    /// CA bundle (PEM) that verifies `url`. Default: the system's.
    ca: Option<Spanned<PathBuf>>,
}

impl Recording {
    pub(super) fn has_recorder_at(&self, trunk: &str) -> bool {
        let mut trunks = self.recorder.iter().flat_map(|recorder| &recorder.get_ref().trunks);
        trunks.any(|name| name.get_ref() == trunk)
    }
}

/// `[[recording.recorder]]`
///
/// A SIPREC recording server and its standbys. Up to four independent recorders are allowed.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Recorder {
    /// For `record-to` and CDRs.
    name: Spanned<String>,
    /// Trunks of the server and its standbys, in failover order.
    trunks: Vec<Spanned<String>>,
    /// The user part of the Request-URI. Default: `"recorder"`.
    user: Option<Box<str>>,
}

/// The directory of the relay's files.
pub(super) fn directory(cx: &Context<'_>, file: &raw::File) -> Option<PathBuf> {
    file.recording.directory.as_ref().map(|directory| cx.path(directory))
}

/// The handling of the relay's files.
pub(super) fn files(cx: &mut Context<'_>, file: &raw::File) -> Option<RecordingsConfig> {
    let raw = &file.recording;
    let limits = [raw.days.as_ref().map(Spanned::span), raw.max_bytes.as_ref().map(Spanned::span)];
    let limit = limits.into_iter().flatten().next();
    let Some(directory) = directory(cx, file) else {
        let span = limit.or(raw.s3.as_ref().map(Spanned::span))?;
        cx.problem(span, "[recording] has no directory");
        return None;
    };
    let disposal = match (&raw.s3, limit) {
        (Some(_), Some(span)) => {
            let message = "with [recording.s3] a file is deleted only when it is stored: \
                           set the limit in a lifecycle rule of the bucket";
            cx.problem(span, message);
            return None;
        }
        (Some(raw), None) => Disposal::Move(Box::new(s3(cx, raw.get_ref())?)),
        (None, _) => Disposal::Keep(Limits {
            days: raw.days.as_ref().map(|days| cx.bounded(Some(days), 1, 1..=36_500)),
            max_bytes: raw.max_bytes.as_ref().map(|max| cx.bounded(Some(max), 0, BYTES_RANGE)),
        }),
    };
    let alarm_free_percent = cx.bounded(raw.alarm_free_percent.as_ref(), 10, 0..=99);
    Some(RecordingsConfig { directory, alarm_free_percent, disposal })
}

fn s3(cx: &mut Context<'_>, raw: &S3) -> Option<S3Config> {
    cx.name(&raw.bucket);
    raw.region.iter().for_each(|region| cx.name(region));
    for key in [&raw.access_key, &raw.secret_key] {
        if key.get_ref().expose().is_empty() {
            cx.problem(key.span(), "the text is empty");
        }
    }
    let prefix = raw.prefix.as_ref().map(|prefix| folder(cx, prefix)).unwrap_or_default();
    if let Err(problem) = sbc_http::check(raw.url.get_ref().expose()) {
        cx.problem(raw.url.span(), problem);
        return None;
    }
    let mut url = sbc_http::Url::parse(raw.url.get_ref().expose()).ok()?;
    // The URL is shown in logs, and signatures are the only credentials that S3 takes.
    url.set_username("").and(url.set_password(None)).ok()?;
    url.set_query(None);
    url.set_fragment(None);
    let config = S3Config {
        url,
        bucket: raw.bucket.get_ref().clone(),
        region: raw.region.as_ref().map_or("us-east-1", |region| region.get_ref()).to_owned(),
        prefix,
        virtual_host: raw.virtual_host.unwrap_or(false),
        access_key: raw.access_key.get_ref().secret(),
        secret_key: raw.secret_key.get_ref().secret(),
        ca: raw.ca.as_ref().and_then(|path| lookup::authorities(cx, path)),
    };
    if let Err(error) = Bucket::check(&config) {
        cx.problem(raw.url.span(), error.to_string());
    }
    Some(config)
}

/// A folder of objects with `/` at its end, or nothing.
fn folder(cx: &mut Context<'_>, prefix: &Spanned<String>) -> String {
    let folder = prefix.get_ref().trim_matches('/');
    if folder.is_empty() {
        return String::new();
    }
    // A URL has no way to spell `.` and `..` as names (RFC 3986 §5.2.4).
    let is_bad = |name: &str| matches!(name, "" | "." | "..") || name.contains(char::is_control);
    if folder.len() > PREFIX_BYTES_MAX || folder.split('/').any(is_bad) {
        let message = format!("the prefix is not a path of {PREFIX_BYTES_MAX} bytes at most");
        cx.problem(prefix.span(), message);
    }
    format!("{folder}/")
}

/// The settings of the node `node`. The trunks of `routing` get their policies.
pub(super) fn convert(
    cx: &mut Context<'_>,
    file: &raw::File,
    node: &str,
    routing: &mut RoutingConfig,
) -> RecordingConfig {
    let raw = &file.recording;
    let default = RecordingConfig::default();
    let mut config = RecordingConfig {
        node: node.into(),
        files: raw.directory.is_some(),
        timeout: cx.span(raw.timeout.as_ref(), default.timeout),
        keepalive: cx.span(raw.keepalive.as_ref(), default.keepalive),
        ..default
    };
    if let Some(timeout) = raw.timeout.as_ref().filter(|_| config.timeout > TIMEOUT_MAX) {
        cx.problem(timeout.span(), "the timeout is 10s at most");
    }
    for raw in &raw.recorder {
        let recorder = recorder(cx, raw.get_ref(), routing);
        if &*recorder.name == FILE || config.recorder(&recorder.name).is_some() {
            cx.problem(
                raw.get_ref().name.span(),
                format!("the name \"{}\" is taken", recorder.name),
            );
        }
        if config.recorders.len() == RECORDERS_MAX {
            cx.problem(raw.span(), format!("there may be {RECORDERS_MAX} recorders at most"));
        }
        config.recorders.push(recorder);
    }
    for (raw, trunk) in file.trunk.iter().map(Spanned::get_ref).zip(&mut routing.trunks) {
        trunk.record = policy(cx, file, &config, raw.record.as_ref(), &raw.record_to);
        if let Some(record) = &raw.record
            && trunk.media_security == Some(MediaSecurity::EndToEnd)
        {
            cx.warning(
                record.span(),
                "calls that are encrypted from end to end cannot be recorded",
            );
        }
    }
    let mut namesakes: HashMap<&str, usize> = HashMap::new();
    for route in &routing.routes {
        *namesakes.entry(&*route.name).or_default() += 1;
    }
    for (raw, route) in file.route.iter().map(Spanned::get_ref).zip(&routing.routes) {
        let policy = policy(cx, file, &config, raw.record.as_ref(), &raw.record_to);
        let (Some(record), Some(policy)) = (&raw.record, policy) else { continue };
        if namesakes.get(&*route.name).is_some_and(|count| *count > 1) {
            cx.problem(record.span(), "a route that records needs a name of its own");
        }
        config.routes.insert(route.name.clone(), policy);
    }
    config
}

fn recorder(cx: &mut Context<'_>, raw: &Recorder, routing: &RoutingConfig) -> RecorderConfig {
    cx.name(&raw.name);
    if raw.trunks.is_empty() {
        cx.problem(raw.name.span(), "the recorder has no trunks");
    }
    for name in &raw.trunks {
        let why = match routing.trunks.iter().find(|trunk| *trunk.name == **name.get_ref()) {
            None => "does not exist",
            Some(trunk) if trunk.users || trunk.peers.is_empty() => "has no peers",
            Some(trunk) if trunk.ice || trunk.media_security == Some(MediaSecurity::Dtls) => {
                "uses ICE or DTLS, but a recorder gets RTP, or SRTP with keys in SDP"
            }
            Some(_) => continue,
        };
        cx.dependent(name.span(), format!("trunk \"{}\" {why}", name.get_ref()));
    }
    RecorderConfig {
        name: raw.name.get_ref().as_str().into(),
        trunks: raw.trunks.iter().map(|name| Arc::from(name.get_ref().as_str())).collect(),
        user: raw.user.clone().filter(|user| !user.is_empty()).unwrap_or_else(|| "recorder".into()),
    }
}

/// `record` and `record-to` of a trunk or route.
fn policy(
    cx: &mut Context<'_>,
    file: &raw::File,
    config: &RecordingConfig,
    record: Option<&Spanned<RecordMode>>,
    to: &[Spanned<String>],
) -> Option<RecordPolicy> {
    let Some(record) = record else {
        cx.dependent(to.first()?.span(), "record-to has no effect without record");
        return None;
    };
    if file.calls.anchor_media == Some(false) {
        cx.dependent(record.span(), "calls cannot be recorded while calls.anchor-media is off");
    }
    let mut policy = config.everywhere(*record.get_ref());
    if to.is_empty() {
        if !policy.file && policy.recorders.is_empty() {
            cx.dependent(record.span(), "[recording] has neither a directory nor a recorder");
        }
        return Some(policy);
    }
    for name in to {
        match name.get_ref().as_str() {
            FILE if !config.files => cx.dependent(name.span(), "[recording] has no directory"),
            FILE => {}
            other if config.recorder(other).is_some() => {}
            other => cx.dependent(name.span(), format!("there is no recorder \"{other}\"")),
        }
    }
    let is_named = |wanted: &str| to.iter().any(|name| name.get_ref() == wanted);
    policy.file = is_named(FILE);
    policy.recorders.retain(|name| is_named(name));
    Some(policy)
}
