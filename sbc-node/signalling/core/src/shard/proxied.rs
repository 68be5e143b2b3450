//! Passes the messages of proxy interfaces to the proxy, behind the guard, and its results on to the edge.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use rand::Rng;

use super::Core;
use super::guarded::{self, Admission};
use super::received::Received;
use crate::b2bua::{Cx, Env, Refuse, Sighting, refused};
use crate::contract::{Destination, Direction, Input, Output};
use crate::ids::Ids;
use crate::media::Anchor;
use crate::net::{Flow, Mode};
use crate::proxy::{self, Onward, Proxy, RefusalReport, ShardView};
use crate::sip::{self, Limits, Message, Method};

impl Core {
    /// Like [`Core::sample`], for the messages of the proxy and the ids of their ladders.
    pub fn sample_proxied(&mut self, below: u64) {
        self.env.tracer.proxied_below = below;
    }

    /// Handles the messages of the proxy, and reads the others into `others`.
    pub(super) fn proxy_messages(
        &mut self,
        now: Instant,
        messages: impl Iterator<Item = (Flow, Bytes)>,
        others: &mut Vec<(Flow, Received)>,
        anchor: &mut dyn Anchor,
    ) {
        let Some(proxy) = self.proxy.as_deref_mut() else { return };
        let mut cx = Cx { now, env: &mut self.env, users: &mut self.users, anchor };
        proxy.tick(view(&mut cx));
        collect(proxy, &mut cx);
        for (flow, data) in messages {
            if !proxy.serves(&flow) {
                others.push((flow, Received::read(data, &cx.env.config.limits)));
                continue;
            }
            let Some((data, onward)) = self.link.open(cx.env, now, &flow, data) else { continue };
            match Received::read_for_proxy(data, &cx.env.config.limits) {
                Received::Valid(response)
                    if !response.is_request() && Proxy::answers_probe(&response) =>
                {
                    others.push((flow, Received::Valid(response)));
                }
                received => receive(proxy, &mut cx, flow, received, onward),
            }
            collect(proxy, &mut cx);
        }
    }

    /// Shows the proxy another input than a message. Returns true if nothing else needs it.
    pub(super) fn proxy_input(
        &mut self,
        now: Instant,
        input: &Input,
        anchor: &mut dyn Anchor,
    ) -> bool {
        let Some(proxy) = self.proxy.as_deref_mut() else { return false };
        self.now = now;
        let mut cx = Cx { now, env: &mut self.env, users: &mut self.users, anchor };
        if matches!(input, Input::Tick) {
            proxy.tick(view(&mut cx));
        }
        let is_taken = proxy.input(view(&mut cx), input);
        collect(proxy, &mut cx);
        is_taken
    }
}

/// Gives the proxy the configuration in force. A shard has one from its first proxy interface on.
pub(super) fn configure(proxy: &mut Option<Box<Proxy>>, env: &mut Env, now: Instant) {
    let config = Arc::clone(&env.config);
    if let Some(proxy) = proxy {
        return proxy.configure(config);
    }
    if config.interfaces.iter().any(|interface| interface.mode == Mode::Proxy) {
        let mut seed = [0; 32];
        env.txn.ids().rng().fill_bytes(&mut seed);
        let ids = Ids::new(seed, *env.txn.ids_ref().hints());
        *proxy = Some(Box::new(Proxy::new(config, ids, now)));
    }
}

fn view<'a>(cx: &'a mut Cx<'_>) -> ShardView<'a> {
    ShardView {
        now: cx.now,
        clock: cx.env.clock,
        is_draining: cx.env.node.is_draining,
        routing: &mut cx.env.routing,
    }
}

fn receive(
    proxy: &mut Proxy,
    cx: &mut Cx<'_>,
    flow: Flow,
    received: Received,
    onward: Option<Onward>,
) {
    if let Received::Valid(message) | Received::Invalid(message, _) = &received
        && is_tracing(cx.env)
    {
        trace(proxy, cx, Direction::Received, Destination::Flow(flow), message);
    }
    match received {
        Received::Valid(message) if message.is_request() => {
            request(proxy, cx, flow, message, onward)
        }
        Received::Valid(response) => proxy.message(view(cx), flow, response, None),
        Received::Invalid(..) | Received::Unparseable(..) => {
            if let Some((request, why)) = received.count_malformed(cx.env) {
                refuse(proxy, cx, &flow, &request, &why);
            }
        }
        // The proxy sends no STUN requests.
        Received::Stun(_) => cx.env.stats.stray_stun += 1,
    }
}

fn request(
    proxy: &mut Proxy,
    cx: &mut Cx<'_>,
    flow: Flow,
    message: Message,
    onward: Option<Onward>,
) {
    let message = super::users::with_rport(cx, &flow, &message).unwrap_or(message);
    let in_dialog = !proxy::is_new(&message);
    match guarded::judge(cx, &flow, &message, in_dialog, |_| proxy.is_retransmission(&message)) {
        Admission::Pass => proxy.message(view(cx), flow, message, onward),
        Admission::Drop => {}
        Admission::Refuse(why) => refuse(proxy, cx, &flow, &message, &why),
    }
}

/// Answers a request that does not reach the proxy. No CDR records it.
fn refuse(proxy: &mut Proxy, cx: &mut Cx<'_>, flow: &Flow, message: &Message, why: &Refuse) {
    if message.method() == Some(&Method::Ack) {
        return;
    }
    let with_rport = super::users::with_rport(cx, flow, message);
    let message = with_rport.as_ref().unwrap_or(message);
    let response = proxy.answer(view(cx), flow, message, (why.status, &why.reason), &why.headers);
    refused::request(cx, flow, message, why, Some(&response));
}

/// Moves the results of the proxy to the outputs of the shard.
fn collect(proxy: &mut Proxy, cx: &mut Cx<'_>) {
    while let Some(output) = proxy.poll() {
        if let Output::Transmit(sent) = &output
            && is_tracing(cx.env)
            && let Ok(message) = sip::parse(sent.data.clone(), &Limits::NONE)
        {
            trace(proxy, cx, Direction::Sent, sent.dest, &message);
        }
        cx.env.out.push_back(output);
    }
    while let Some(RefusalReport { flow, request, refusal, response }) = proxy.poll_refusal() {
        let refusal = *refusal;
        let why = Refuse {
            silent: refusal.is_silent,
            cause: refusal.cause,
            about: refusal.about,
            ..Refuse::new(refusal.status, refusal.why)
        };
        refused::request(cx, &flow, &request, &why, response.as_ref());
    }
}

fn is_tracing(env: &Env) -> bool {
    env.tracer.proxied_below > 0 || env.tracer.has_watchers()
}

fn trace(
    proxy: &Proxy,
    cx: &mut Cx<'_>,
    direction: Direction,
    destination: Destination,
    message: &Message,
) {
    let ladder = proxy.ladder(message);
    if cx.env.tracer.traces_proxied(ladder) {
        let sighting = Sighting::new(cx.now, direction, destination, message.as_written().clone());
        cx.env.trace_proxied(ladder, message.is_request(), sighting);
    }
}
