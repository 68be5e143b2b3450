//! The requests of a client, and the failover of accounting records between its peers (RFC 6733 §5.5.4).
//!
//! A request for credit goes once to the peer that it names, because a server may charge a repetition again.

use std::collections::HashMap;
use std::sync::atomic::AtomicU32;

use futures_util::future::join_all;
use parking_lot::Mutex;
use sbc_files::time::unix_ms;
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::charging;
use crate::message::{Message, REPEATED};
use crate::peer::{Local, Peer};
use crate::{
    AccountingRecord, Application, CreditAnswer, CreditRequest, Failure, OnRequest, PeerConfig,
    PeerState, PeerStatus, RecordType,
};

/// The lost records whose identifiers are kept. At this bound all are forgotten.
const LOST_MAX: usize = 65_536;

pub struct Client {
    local: Local,
    peers: Vec<Peer>,
    /// The End-to-End Identifiers of records that a server may have, by call and number.
    lost: Mutex<HashMap<(String, u32), u32>>,
}

impl Client {
    /// A client without connections. [`Client::run`] opens them.
    ///
    /// # Errors
    /// The files for TLS cannot be used.
    pub fn new(
        config: &PeerConfig,
        node: &str,
        application: Application,
    ) -> anyhow::Result<Client> {
        if let Some(tls) = &config.tls {
            tls.client()?;
        }
        // RFC 6733 §3: an End-to-End Identifier must not come again soon after a restart.
        let first_id = u32::try_from((unix_ms() << 10) % (1 << 32)).unwrap_or(0);
        let local = Local {
            config: config.clone(),
            host: config.host_of(node),
            application,
            next_id: AtomicU32::new(first_id),
            has_connected: Notify::new(),
        };
        let peers = config.peers.iter().map(Peer::new).collect();
        Ok(Client { local, peers, lost: Mutex::default() })
    }

    /// Keeps a connection to each peer, as long as it is polled.
    pub async fn run(&self, on_request: OnRequest<'_>) {
        join_all(self.peers.iter().map(|peer| peer.keep(&self.local, on_request))).await;
    }

    /// The peers in the order in which they get new sessions.
    pub fn peers(&self) -> Vec<PeerStatus> {
        self.in_order().map(Peer::status).collect()
    }

    /// One sentence for each peer that has no connection, or does not answer in time.
    pub fn faults(&self) -> Vec<String> {
        self.peers.iter().filter_map(|peer| peer.fault(&self.local)).collect()
    }

    /// Ends within the [patience](PeerConfig::patience) of the configuration.
    ///
    /// # Errors
    /// No server has answered.
    pub async fn credit(&self, request: &CreditRequest) -> Result<CreditAnswer, Failure> {
        let Some(peer) = self.peers.iter().find(|peer| peer.name == request.peer) else {
            return Err(Failure::NotTaken(format!("{} is not a peer any more", request.peer)));
        };
        let Local { config, host, .. } = &self.local;
        let mut message = charging::credit(config, host, request, unix_ms() / 1_000);
        message.end_to_end = self.local.next_id();
        let answer = self.ask(peer, message).await?;
        charging::credit_answer(&answer.avps)
            .ok_or_else(|| Failure::Lost(peer.named("the answer is malformed")))
    }

    /// Sends an Accounting-Request to one peer after the other, and returns the Result-Code of the server.
    ///
    /// # Errors
    /// The reason why no server has answered.
    pub async fn account(&self, record: &AccountingRecord) -> Result<u32, String> {
        self.wait_for_first_connection().await;
        let name = (record.call.call.clone(), record.number);
        let mut request = charging::accounting(&self.local.config, &self.local.host, record);
        // RFC 6733 §3: a repetition has the T flag, and the identifier of the first request.
        let former_id = self.lost.lock().remove(&name);
        request.flags |= if former_id.is_some() { REPEATED } else { 0 };
        request.end_to_end = former_id.unwrap_or_else(|| self.local.next_id());
        let is_open = |peer: &&Peer| peer.status().state == PeerState::Open;
        let open: Vec<&Peer> = self.in_order().filter(is_open).collect();
        let mut fault = None;
        for (at, peer) in open.iter().enumerate() {
            let result = tokio::select! {
                result = self.ask(peer, request.clone()) => result,
                () = peer.has_gone_silent.notified(), if at + 1 < open.len() => {
                    Err(Failure::Lost(peer.named("it does not answer the watchdog")))
                }
            };
            match result {
                Ok(answer) => match answer.avps.result() {
                    // RFC 6733 §7.1.4: the server has not stored it, as with a full disk.
                    Some(code @ 4000..=4999) => {
                        fault = Some(peer.named(&format!("answered {code}")))
                    }
                    result => return result.ok_or_else(|| peer.named("no Result-Code")),
                },
                Err(Failure::NotTaken(why)) => fault = Some(why),
                Err(Failure::Lost(why)) => {
                    request.flags |= REPEATED;
                    fault = Some(why);
                }
            }
        }
        // An interim record is never repeated.
        if request.flags & REPEATED != 0 && record.kind != RecordType::Interim {
            let mut lost = self.lost.lock();
            if lost.len() >= LOST_MAX {
                lost.clear();
            }
            lost.insert(name, request.end_to_end);
        }
        Err(fault.or_else(|| self.faults().pop()).unwrap_or_else(|| "no peer answers".to_owned()))
    }

    /// The peers as configured, but the slow ones last.
    fn in_order(&self) -> impl Iterator<Item = &Peer> {
        let (slow, others): (Vec<_>, Vec<_>) = self.peers.iter().partition(|peer| peer.is_slow());
        others.into_iter().chain(slow)
    }

    async fn ask(&self, peer: &Peer, request: Message) -> Result<Message, Failure> {
        match peer.exchange(&self.local, request).await {
            // RFC 6733 §7.1.3: such an error is the peer's, and another one may do better.
            Ok(answer) => match answer.avps.result() {
                Some(code @ 3000..=3999) => {
                    Err(Failure::NotTaken(peer.named(&format!("answered {code}"))))
                }
                Some(_) | None => Ok(answer),
            },
            Err(Failure::NotTaken(why)) => Err(Failure::NotTaken(peer.named(&why))),
            Err(Failure::Lost(why)) => Err(Failure::Lost(peer.named(&why))),
        }
    }

    /// A record that comes right after a start or a reload must not fail because the client is new.
    async fn wait_for_first_connection(&self) {
        let connected = self.local.has_connected.notified();
        if self.peers.iter().all(|peer| peer.status().state == PeerState::New) {
            let _ = timeout(self.local.config.timeout, connected).await;
        }
    }
}
