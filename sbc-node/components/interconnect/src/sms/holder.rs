//! The work of the one node that holds the bind to a centre. All its state is in rows, so the next holder
//! goes on where this one has stopped.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::convert::Infallible;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use rusmpp::CommandStatus;
use sbc_base::backoff::Backoff;
use sbc_config::interconnect::Receipts;
use sbc_files::time::{now_in_clock, offset_ms, unix_ms};
use sbc_stream::Stream;
use serde::{Deserialize, Serialize};
use tokio::sync::{RwLock, mpsc};
use tokio::time::{sleep, timeout};

use super::centre::{Centre, Fate, Folder, ROW_TTL};
use super::letter::{Incoming, Outgoing};
use super::link::{Delivered, Link};
use super::pdu::{self, Delivery};
use super::receipt::Share;
use super::text::{self, Place};
use crate::rows;

const LOOK_EVERY: Duration = Duration::from_millis(100);
const CONNECT_WITHIN: Duration = Duration::from_secs(10);
const RECONNECT: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));
/// The messages under way to the centre. Most centres allow 10.
const SUBMITS_MAX: usize = 8;
/// The messages under way to users. One for a silent phone takes half a minute.
const MESSAGES_MAX: usize = 256;
const DELIVERIES_MAX: usize = 256;
const THROTTLED_FOR: Duration = Duration::from_secs(1);
const USER_AGAIN_AFTER: Duration = Duration::from_secs(30);
/// A long message is delivered with gaps after this time.
const PARTS_WAIT_MS: u64 = 600_000;
/// The parts of a message with more of them, or with larger ones, are delivered one by one.
const PARTS_MAX: u8 = 32;
const PART_BYTES_MAX: usize = 256;
/// A longer text is refused. It must fit a row, and a MESSAGE.
const TEXT_BYTES_MAX: usize = 8 * 1024;

/// The row that names the holder.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Holder {
    pub(super) node: u64,
    pub(super) is_bound: bool,
}

/// The row of a long message that lacks parts.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Parts {
    from: String,
    to: String,
    since_ms: u64,
    /// The offset of the clock of that time. Earlier releases wrote none.
    clock_offset_ms: Option<i64>,
    coding: u8,
    total: u8,
    by_number: BTreeMap<u8, Vec<u8>>,
}

impl Parts {
    /// The octets are joined first, because a sender may cut a character in two.
    fn joined(self) -> Incoming {
        let numbers: Vec<_> = (1..=self.total).map(|number| self.by_number.get(&number)).collect();
        let runs = numbers.split(Option::is_none).map(|run| {
            let data: Vec<u8> = run.iter().flatten().copied().flatten().copied().collect();
            text::decode(self.coding, &data).unwrap_or_default()
        });
        Incoming::plain(self.from, self.to, runs.collect::<Vec<_>>().join("…"))
    }
}

/// The pause before a recipient's next try, if its message has to wait.
type Pause = anyhow::Result<Option<Duration>>;

impl Centre {
    /// Holds the bind whenever no other node does, as long as it is polled.
    pub(super) async fn run(&self) {
        let mut pause = RECONNECT.first;
        loop {
            sleep(LOOK_EVERY).await;
            if !self.rows.has_lease() || !self.claim(false).await {
                continue;
            }
            let began = Instant::now();
            let Err(error) = tokio::select! {
                end = self.bind() => end,
                end = self.watch_lease() => end,
            };
            let (host, port) = &self.config.server;
            let why = format!("{host}:{port}: {error:#}");
            if self.fault.lock().replace(why.clone()).as_ref() != Some(&why) {
                tracing::warn!(trunk = %self.config.trunk, error = why, "no bind to a message centre");
            }
            // Another node may be able to reach the centre.
            self.release().await;
            pause = if began.elapsed() > RECONNECT.max { RECONNECT.first } else { pause };
            sleep(pause).await;
            pause = RECONNECT.after(pause);
        }
    }

    /// Makes this node the holder, unless another live one is.
    async fn claim(&self, is_bound: bool) -> bool {
        let old = self.rows.bytes(&self.bind_row());
        let holder = serde_json::from_slice::<Holder>(&old).ok();
        if let Some(other) = holder.filter(|holder| self.rows.is_other_live_node(holder.node)) {
            self.fault.lock().take_if(|_| other.is_bound);
            return false;
        }
        let new = rows::encode(&Holder { node: self.rows.node(), is_bound });
        self.rows.swap(&self.bind_row(), &old, Some(new)).await
    }

    pub(super) fn holder(&self) -> Option<Holder> {
        self.rows.get::<Holder>(&self.bind_row()).filter(|holder| holder.node == self.rows.node())
    }

    pub(super) async fn release(&self) {
        if let Some(own) = self.holder() {
            self.rows.swap(&self.bind_row(), &rows::encode(&own), None).await;
        }
    }

    /// The lease ends before the cluster declares this node down, so two nodes never submit at once.
    async fn watch_lease(&self) -> anyhow::Result<Infallible> {
        while self.rows.has_lease() && self.holder().is_some() {
            sleep(LOOK_EVERY).await;
        }
        bail!("no majority confirms this node as the holder")
    }

    async fn bind(&self) -> anyhow::Result<Infallible> {
        let stream = timeout(CONNECT_WITHIN, self.connect()).await.context("no connection")??;
        let (link, reader) = Link::new(stream);
        let (delivered, deliveries) = mpsc::channel(DELIVERIES_MAX);
        // A submit holds it until its row is written, because its receipt may come sooner.
        let submitting = RwLock::new(());
        let sending = async {
            let bind = pdu::bind(&self.config).context("the account does not fit SMPP")?;
            match link.request(bind).await?.status {
                CommandStatus::EsmeRok => *self.fault.lock() = None,
                status => bail!("it refuses the bind with {status:?}"),
            }
            self.claim(true).await;
            // Deliveries begin only now. A failed bind would cancel one under way, and it would be sent again.
            let submit = |name| self.submit(&link, &submitting, name);
            tokio::select! {
                end = self.work_off(Folder::Outgoing, SUBMITS_MAX, submit) => end,
                end = self.work_off(Folder::Incoming, MESSAGES_MAX, |name| self.deliver(name)) => end,
                end = self.work_off(Folder::Receipts, MESSAGES_MAX, |name| self.deliver(name)) => end,
                end = self.watch_parts() => end,
            }
        };
        tokio::select! {
            biased;
            end = sending => end,
            end = link.read(reader, delivered) => end,
            end = self.take_deliveries(&link, &submitting, deliveries) => end,
            end = link.enquire() => end,
        }
    }

    async fn connect(&self) -> std::io::Result<Stream> {
        let (host, port) = &self.config.server;
        let stream = Box::new(sbc_stream::tcp(host, *port).await?);
        match &self.tls {
            Some(tls) => tls.secure(stream, host).await,
            None => Ok(stream),
        }
    }

    /// Passes the rows of a folder to `handle`: up to `window` at once, and one at a time for a recipient.
    async fn work_off<F: Future<Output = Pause>>(
        &self,
        folder: Folder,
        window: usize,
        handle: impl Fn(String) -> F,
    ) -> anyhow::Result<Infallible> {
        let path = self.path(folder);
        let mut running = FuturesUnordered::new();
        let mut busy = HashSet::new();
        let mut paused: HashMap<String, Instant> = HashMap::new();
        loop {
            let now = Instant::now();
            paused.retain(|_, until| *until > now);
            let mut due = Vec::new();
            self.rows.scan(&path, |name, _| {
                let to = name.split_once(' ').map_or("", |(_, to)| to);
                if busy.len() < window && !paused.contains_key(to) && busy.insert(to.to_owned()) {
                    due.push((to.to_owned(), name.to_owned()));
                }
                busy.len() < window
            });
            for (to, name) in due {
                let handling = handle(name);
                running.push(async move { (to, handling.await) });
            }
            tokio::select! {
                Some((to, pause)) = running.next() => {
                    busy.remove(&to);
                    paused.extend(pause?.map(|pause| (to, Instant::now() + pause)));
                }
                () = self.has_news.notified() => {}
                () = sleep(LOOK_EVERY) => {}
            }
        }
    }

    /// Submits the next part of a message.
    async fn submit(&self, link: &Link, submitting: &RwLock<()>, name: String) -> Pause {
        let Some(mut message) = self.rows.get::<Outgoing>(&name) else {
            return self.finish(&name).await;
        };
        let (coding, parts) = text::split(&message.text);
        let number = message.parts_sent + 1;
        let is_last = number >= parts.len();
        let unwatched = *message.parts_unwatched.get_or_insert(message.parts_sent);
        let share = |last: usize| Share {
            text: name.rsplit('/').next().unwrap_or("").to_owned(),
            numbers: (number..=last).collect(),
            total: parts.len().saturating_sub(unwatched),
        };
        if self.is_overdue(&name) {
            self.give_up(&message, &share(parts.len())).await;
            return self.finish(&name).await;
        }
        let place = u8::try_from(parts.len()).ok().zip(u8::try_from(number).ok());
        let header = place
            .filter(|_| parts.len() > 1)
            .map(|(all, n)| text::header(message.reference, all, n));
        let wants_receipt = message.imdn.is_some() || self.config.receipts != Receipts::Off;
        let part = parts.get(message.parts_sent).map(|part| (header, &part[..]));
        let submit = part
            .and_then(|it| pdu::submit((&message.from, &message.to), coding, it, wants_receipt));
        let Some(submit) = submit else { return self.finish(&name).await };

        let _until_written = submitting.read().await;
        let response = link.request(submit).await?;
        match response.status {
            CommandStatus::EsmeRok => {
                if let Some(id) = response.id.filter(|id| wants_receipt && !id.is_empty()) {
                    self.await_receipt(&message, &id, share(number)).await;
                }
                if !is_last {
                    message.parts_sent = number;
                    anyhow::ensure!(self.rows.put(&name, &message, ROW_TTL).await, UNWRITTEN);
                    return Ok(None);
                }
                self.count(Fate::Submitted);
            }
            // The full queue is usually that of one recipient, so the others go on.
            CommandStatus::EsmeRmsgqful => return Ok(Some(USER_AGAIN_AFTER)),
            CommandStatus::EsmeRthrottled => {
                // The message keeps its place in the window, so the others slow down too.
                sleep(THROTTLED_FOR).await;
                return Ok(None);
            }
            CommandStatus::EsmeRinvbndsts => bail!("it has forgotten the bind"),
            status => {
                tracing::info!(trunk = %self.config.trunk, ?status, "a message centre refuses a message");
                self.give_up(&message, &share(parts.len())).await;
            }
        }
        self.finish(&name).await
    }

    async fn finish(&self, name: &str) -> Pause {
        anyhow::ensure!(self.rows.delete(name).await, UNWRITTEN);
        Ok(None)
    }

    async fn add_incoming(&self, message: &Incoming) -> bool {
        self.add(Folder::Incoming, &self.next_name(Folder::Incoming, &message.to), message).await
    }

    /// Acknowledges each message of the centre once it is in a row. The centre repeats any other.
    async fn take_deliveries(
        &self,
        link: &Link,
        submitting: &RwLock<()>,
        mut deliveries: mpsc::Receiver<Delivered>,
    ) -> anyhow::Result<Infallible> {
        loop {
            let (sequence, delivery) =
                deliveries.recv().await.context("the connection has ended")?;
            let is_stored = match delivery {
                Delivery::Progress => Some(true),
                Delivery::Receipt(receipt) => {
                    drop(submitting.write().await);
                    Some(self.take_receipt(&receipt).await)
                }
                Delivery::Text { from, to, coding, place, data } => {
                    self.take_text(Parts { from, to, coding, ..Parts::default() }, place, data)
                        .await
                }
            };
            let status = match is_stored {
                Some(true) => CommandStatus::EsmeRok,
                Some(false) => CommandStatus::EsmeRxTAppn,
                None => {
                    self.count(Fate::Dropped);
                    CommandStatus::EsmeRxPAppn
                }
            };
            link.acknowledge(sequence, status).await?;
        }
    }

    /// Returns whether the text is stored; `None` if it never will be. `new` has no parts yet.
    async fn take_text(&self, new: Parts, place: Option<Place>, data: Vec<u8>) -> Option<bool> {
        let body = text::decode(new.coding, &data).filter(|text| text.len() <= TEXT_BYTES_MAX)?;
        let Some(place) = place.filter(|it| it.total <= PARTS_MAX && data.len() <= PART_BYTES_MAX)
        else {
            return Some(self.add_incoming(&Incoming::plain(new.from, new.to, body)).await);
        };
        let Place { reference, total, number } = place;
        let row =
            format!("{}{} {} {reference} {total}", self.path(Folder::Parts), new.from, new.to);
        let mut parts = match self.rows.get::<Parts>(&row) {
            Some(known) => known,
            None if self.take_room(Folder::Parts) => {
                Parts { since_ms: unix_ms(), clock_offset_ms: offset_ms(), total, ..new }
            }
            None => return Some(false),
        };
        parts.by_number.insert(number, data);
        if parts.by_number.len() < usize::from(total) {
            return Some(self.rows.put(&row, &parts, ROW_TTL).await);
        }
        Some(self.add_incoming(&parts.joined()).await && self.rows.delete(&row).await)
    }

    /// Delivers the long messages whose missing parts are overdue, and the receipts that have waited.
    async fn watch_parts(&self) -> anyhow::Result<Infallible> {
        loop {
            sleep(Duration::from_secs(10)).await;
            self.rows.sweep();
            self.retry_receipts().await;
            let mut overdue = Vec::new();
            self.rows.scan(&self.path(Folder::Parts), |name, value| {
                let parts = serde_json::from_slice::<Parts>(value).ok();
                let parts = parts
                    .filter(|it| now_in_clock(it.clock_offset_ms) > it.since_ms + PARTS_WAIT_MS);
                overdue.extend(parts.map(|parts| (name.to_owned(), parts)));
                true
            });
            for (name, parts) in overdue {
                if self.add_incoming(&parts.joined()).await {
                    self.rows.delete(&name).await;
                }
            }
        }
    }

    async fn deliver(&self, name: String) -> Pause {
        let Some(message) = self.rows.get::<Incoming>(&name) else {
            return self.finish(&name).await;
        };
        match self.send_to_user(&message).await {
            Some(200..=299) => self.count(Fate::Received),
            None | Some(408 | 480 | 486 | 500 | 502..=504) => return Ok(Some(USER_AGAIN_AFTER)),
            Some(status) => {
                self.count(Fate::Dropped);
                tracing::info!(trunk = %self.config.trunk, status, "a short message finds no user");
            }
        }
        self.finish(&name).await
    }
}

const UNWRITTEN: &str = "the cluster has not confirmed a write";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_joined_before_they_are_read_and_a_missing_one_leaves_a_gap() {
        let by_number =
            [(1, vec![0, b'a', 0xd8, 0x3d]), (2, vec![0xde, 0]), (4, vec![0, b'z'])].into();
        let parts = Parts { coding: text::UCS2, total: 4, by_number, ..Parts::default() };
        assert_eq!(parts.joined().body, "a😀…z");
    }
}
