//! `[recording]`: the destinations of call recordings, and `record` of trunks and routes.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use sbc_core::routing::{
    MediaSecurity, RECORDERS_MAX, RecordMode, RecordPolicy, RecorderConfig, RecordingConfig,
    RoutingConfig,
};
use serde::Deserialize;
use toml::Spanned;

use super::convert::Context;
use super::raw;
use super::value::Span;

/// Stands for the directory in `record-to`.
const FILE: &str = "file";
/// A callee repeats its answer for 32 s, and a required recording may have to try several peers in that time.
const TIMEOUT_MAX: Duration = Duration::from_secs(10);

/// `[recording]`
///
/// The destinations of recordings. `record` of a trunk or route says which calls are recorded. See
/// [recording.md](recording.md).
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub(super) struct Recording {
    /// The directory for WAV files. Default: none, so no files are written.
    directory: Option<PathBuf>,
    /// The time that a recorder may take to answer a request, 10 s at most. Default: `"4s"`.
    timeout: Option<Spanned<Span>>,
    /// The interval at which each dialog with a recorder is checked by OPTIONS. Default: `"30s"`.
    keepalive: Option<Spanned<Span>>,
    /// The recording servers.
    recorder: Vec<Spanned<Recorder>>,
}

/// `[[recording.recorder]]`
///
/// A recording server that gets calls by SIPREC, and its spares. Four at most; each works on its own.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Recorder {
    /// For `record-to` and CDRs.
    name: Spanned<String>,
    /// The trunks of the server and its spares. If one fails, the next takes over.
    trunks: Vec<Spanned<String>>,
    /// The user part of the Request-URI. Default: `"recorder"`.
    user: Option<Box<str>>,
}

/// The directory of the relay's files.
pub(super) fn directory(cx: &Context<'_>, file: &raw::File) -> Option<PathBuf> {
    file.recording.directory.as_ref().map(|directory| cx.path(directory))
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
    for (raw, route) in file.route.iter().map(Spanned::get_ref).zip(&routing.routes) {
        let policy = policy(cx, file, &config, raw.record.as_ref(), &raw.record_to);
        let (Some(record), Some(policy)) = (&raw.record, policy) else { continue };
        if routing.routes.iter().filter(|other| other.name == route.name).count() > 1 {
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
