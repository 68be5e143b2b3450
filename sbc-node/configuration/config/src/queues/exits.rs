//! Converts the keys of a queue that decide when its callers leave it, and by which way.

use std::time::Duration;

use sbc_queue_types::{Address, CallbackKey, Holiday, LeaveKey, Queue};
use toml::Spanned;

use super::raw::{CallbackText, QueueText};
use super::targets::Targets;
use crate::audio::sound_name;
use crate::convert::Context;
use crate::guard::named_zone;
use crate::raw::File;
use crate::value::{Span, SpanOrOff};

const HOLIDAYS_MAX: usize = 1_000;

/// Completes a queue that has its fallback.
pub(super) fn add(
    cx: &mut Context<'_>,
    file: &File,
    targets: &mut Targets<'_>,
    (text, name): (&QueueText, &Address),
    queue: &mut Queue,
) {
    if let Some(given) = &text.max_wait {
        let SpanOrOff(limit) = *given.get_ref();
        let limit = Spanned::new(given.span(), Span(limit.unwrap_or(Duration::MAX)));
        queue.wait_max = cx.span(Some(&limit), queue.wait_max);
    }
    if text.holidays.len() > HOLIDAYS_MAX {
        cx.problem(text.name.span(), format!("a queue has {HOLIDAYS_MAX} holidays at most"));
    }
    queue.holidays = text.holidays.iter().filter_map(|day| holiday(cx, day)).collect();
    queue.zone = text.time_zone.as_ref().map(|zone| named_zone(cx, zone));
    queue.without_agents = text.without_agents;
    queue.goodbye = text.goodbye.as_ref().map(|sound| sound_name(cx, file, sound));
    queue.service_level = cx.span(text.service_level.as_ref(), queue.service_level);
    queue.callback = text.callback.as_ref().map(|text| callback(cx, file, text));
    let Some(leave) = &text.leave else { return };
    let key = key_of(cx, &leave.key);
    if queue.callback.as_ref().is_some_and(|callback| callback.key == key) {
        cx.problem(
            leave.key.span(),
            format!("the DTMF digit {key} is already used for the callback"),
        );
    }
    let to = leave.to.as_ref().map(|to| targets.chosen(cx, to, name));
    match to.or_else(|| queue.fallback.clone()) {
        Some(to) => queue.leave = Some(LeaveKey { key, to }),
        None => cx.problem(
            leave.key.span(),
            "the DTMF digit has no destination: set leave.to or fallback",
        ),
    }
}

fn holiday(cx: &mut Context<'_>, text: &Spanned<String>) -> Option<Holiday> {
    let day = text.get_ref();
    day.parse().inspect_err(|why| cx.problem(text.span(), format!("holiday {day:?}: {why}"))).ok()
}

fn callback(cx: &mut Context<'_>, file: &File, text: &CallbackText) -> CallbackKey {
    let plain = CallbackKey::new(key_of(cx, &text.key), sound_name(cx, file, &text.accepted));
    CallbackKey {
        refused: text.refused.as_ref().map(|sound| sound_name(cx, file, sound)),
        attempts: cx.bounded(text.attempts.as_ref(), plain.attempts, 1..=10),
        retry_after: cx.span(text.retry_after.as_ref(), plain.retry_after),
        wait_max: cx.span(text.max_wait.as_ref(), plain.wait_max),
        ..plain
    }
}

pub(super) fn key_of(cx: &mut Context<'_>, text: &Spanned<String>) -> char {
    match text.get_ref().parse() {
        Ok(key @ ('0'..='9' | '*' | '#')) => key,
        Ok(_) | Err(_) => {
            cx.problem(text.span(), "a DTMF digit is one of 0 to 9, * and #");
            '?'
        }
    }
}
