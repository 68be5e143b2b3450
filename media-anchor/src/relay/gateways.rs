//! The fax gateways of one relay thread. They run in a child process, which is started with the first
//! fax.

use std::sync::Arc;
use std::time::Instant;

use hashbrown::HashMap;
use media_fax::{Client, GatewayId, Settings};
use media_sockets::{Interest, Poller};

use crate::engine::{Engine, FaxCommand, FaxStep};
use crate::ids::SessionId;
use crate::services::Services;

/// The key of the child's socket in epoll.
pub(super) const FAX: u64 = u64::MAX - 3;

/// Maximum number of packets from the child before other sockets are served.
const RECEIVED_MAX: usize = 256;

#[derive(Default)]
pub(super) struct Gateways {
    services: Arc<Services>,
    client: Option<Client>,
    ids: HashMap<(SessionId, u8), GatewayId>,
    streams: HashMap<GatewayId, (SessionId, u8)>,
    /// The client's totals as last added to the shared counters.
    published: media_fax::Totals,
}

impl Gateways {
    pub(super) fn new(services: Arc<Services>) -> Gateways {
        Gateways { services, ..Gateways::default() }
    }

    pub(super) fn command(
        &mut self,
        FaxCommand { session, stream, step }: FaxCommand,
        poller: &Poller,
    ) {
        let open = self.client.as_mut().zip(self.ids.get(&(session, stream)).copied());
        match (step, open) {
            (FaxStep::Open(settings), _) => match self.open(settings, poller) {
                Some(id) => {
                    self.ids.insert((session, stream), id);
                    self.streams.insert(id, (session, stream));
                    self.services.counts.fax_gateways.add(1);
                }
                None => self.services.counts.fax_refused.add(1),
            },
            (FaxStep::Audio { codec, header, payload }, Some((client, id))) => {
                client.audio(id, codec, header, &payload);
            }
            (FaxStep::Udptl(datagram), Some((client, id))) => {
                if client.udptl(id, &datagram).is_err() {
                    self.services.counts.fax_dropped.add(1);
                }
            }
            (FaxStep::Close, Some((client, id))) => {
                client.close(id);
                self.ids.remove(&(session, stream));
                self.streams.remove(&id);
                self.services.counts.fax_gateways.subtract(1);
            }
            (FaxStep::Audio { .. } | FaxStep::Udptl(_), None) => {
                self.services.counts.fax_dropped.add(1);
            }
            (FaxStep::Close, None) => {}
        }
    }

    fn open(&mut self, settings: Settings, poller: &Poller) -> Option<GatewayId> {
        if self.client.is_none() {
            let program = self.services.fax_program.clone()?;
            let watched = Client::new(program)
                .and_then(|client| poller.add(&client, FAX, Interest::READ).map(|()| client));
            match watched {
                Ok(client) => self.client = Some(client),
                Err(error) => tracing::error!(%error, "the fax gateway cannot be started"),
            }
        }
        self.client.as_mut()?.open(Instant::now(), settings)
    }

    /// Passes the output of the gateways to the engine.
    pub(super) fn receive(&mut self, now: Instant, engine: &mut Engine) {
        let Some(client) = &mut self.client else { return };
        for _ in 0..RECEIVED_MAX {
            let Some((id, made)) = client.receive(now) else { return };
            if let Some((session, stream)) = self.streams.get(&id) {
                engine.fax(now, *session, *stream, made);
            }
        }
    }

    /// Replaces a child that is dead or silent, and publishes the counters.
    pub(super) fn tick(&mut self, now: Instant) {
        let Some(client) = &mut self.client else { return };
        if client.deadline().is_some_and(|at| at <= now) {
            client.maintain(now);
        }
        let totals = client.totals();
        let published = std::mem::replace(&mut self.published, totals);
        self.services.counts.fax_crashes.add(totals.crashes - published.crashes);
        self.services.counts.fax_dropped.add(totals.dropped - published.dropped);
    }
}
