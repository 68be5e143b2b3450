//! Delivers the CDRs of one sink, batch after batch.
//!
//! ```text
//! batch ─▶ delivered ─────────────────────────────▶ next batch
//!   ▲ └──▶ the system is away: again after a pause
//!   └────▶ it refuses the batch: in halves, until the faulty records are alone; those wait aside
//! ```

use std::sync::Arc;
use std::time::{Duration, Instant};

use sbc_base::backoff::Backoff;

use super::follow::Batch;
use super::target::{Fault, Target};
use super::{Sink, count};

/// The interval at which a sink looks for new records.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// Pause after a failed delivery. It doubles with each failure.
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(15));
/// Timeout of one delivery. It doubles while it is too short.
const DELIVERY_TIME: Backoff = Backoff::new(Duration::from_secs(30), Duration::from_secs(240));
/// Pause before refused records are tried again. It begins again when more records are
/// refused or some are accepted.
const REFUSED: Backoff = Backoff::new(RETRY.first, Duration::from_secs(60));
/// The number of deliveries that end in [`Fault::Unsure`] before the records are suspected.
const UNSURE_MAX: u32 = 4;
/// The number of 409 answers after which a repeated batch counts as delivered. After the first, the
/// system may still be processing the original request (`Idempotency-Key`).
const KNOWN_MIN: u32 = 2;

/// Records that are delivered together.
struct Part {
    records: Vec<String>,
    /// An earlier delivery may have arrived.
    repeated: bool,
    /// Part of a batch that the system fails on.
    suspect: bool,
}

pub(super) struct Delivery {
    sink: Arc<Sink>,
    target: Arc<dyn Target>,
    time: Duration,
    /// The time of the next attempt for refused records, and the pause after that.
    refused_at: Instant,
    refused_pause: Duration,
}

impl Delivery {
    pub(super) fn new(sink: Arc<Sink>, target: Arc<dyn Target>) -> Delivery {
        let refused_at = Instant::now();
        Delivery {
            sink,
            target,
            time: DELIVERY_TIME.first,
            refused_at,
            refused_pause: REFUSED.first,
        }
    }

    /// Delivers one batch after the other, as long as it is polled.
    pub(super) async fn run(mut self) {
        let mut pause = RETRY.first;
        loop {
            if Instant::now() >= self.refused_at {
                self.retry_refused().await;
                self.refused_at = Instant::now() + self.refused_pause;
                self.refused_pause = REFUSED.after(self.refused_pause);
            }
            let Some(batch) = on_disk(&self.sink, Sink::next).await else { return };
            match batch {
                Ok(Some(batch)) => {
                    let count = batch.records.len();
                    let is_large = batch.is_large();
                    let refused = self.deliver(batch).await;
                    let all = refused.len() == count;
                    self.set_aside(refused).await;
                    on_disk(&self.sink, Sink::done).await;
                    // Back off while the system refuses whole batches.
                    if all {
                        tokio::time::sleep(pause).await;
                        pause = RETRY.after(pause);
                    } else {
                        pause = RETRY.first;
                        // Each batch costs syncs, which delay the cluster's log on the same disk.
                        if !is_large {
                            tokio::time::sleep(LOOK_EVERY).await;
                        }
                    }
                }
                Ok(None) => tokio::time::sleep(LOOK_EVERY).await,
                Err(error) => {
                    tracing::error!(sink = %self.sink.name, %error, "cannot read CDRs for a sink");
                    tokio::time::sleep(RETRY.first).await;
                }
            }
        }
    }

    /// Tries the refused records again, as long as some of them are taken.
    async fn retry_refused(&mut self) {
        loop {
            let records = self.sink.refused().oldest();
            let tried = records.len();
            if tried == 0 {
                return;
            }
            // These records were never sent as one batch, so a 409 may concern only one of them.
            let refused = self.deliver(Batch { records, repeated: false }).await;
            let progress = refused.len() < tried;
            let records = refused.into_iter().map(|(record, _)| record).collect();
            let stored = on_disk(&self.sink, move |sink| sink.refused().done(tried, records)).await;
            if let Some(Err(error)) = stored {
                tracing::error!(sink = %self.sink.name, %error, "cannot store refused CDRs");
            }
            if !progress {
                return;
            }
            self.refused_pause = REFUSED.first;
        }
    }

    /// Keeps refused records for later. While there is no room for them, the sink waits.
    async fn set_aside(&mut self, refused: Vec<(String, String)>) {
        let Some((_, why)) = refused.last() else { return };
        self.sink.stats.refused.fetch_add(count(refused.len()), super::Relaxed);
        tracing::error!(sink = %self.sink.name, records = refused.len(), error = why, "a sink refuses CDRs");
        *self.sink.refusal() = why.clone();
        self.refused_pause = REFUSED.first;
        self.refused_at = Instant::now() + RETRY.first;
        let records: Arc<[String]> = refused.into_iter().map(|(record, _)| record).collect();
        loop {
            let records = Arc::clone(&records);
            let added = on_disk(&self.sink, move |sink| sink.refused().add(&records)).await;
            let Some(added) = added else { return };
            match added {
                Ok(true) => return,
                Ok(false) => self.sink.wait_for("too many records are refused"),
                Err(error) => self.sink.wait_for(&format!("cannot store refused records: {error}")),
            }
            tokio::time::sleep(RETRY.max).await;
            self.retry_refused().await;
        }
    }

    /// Delivers a batch, and repeats it while the system is away. Returns the records that the
    /// system refuses, each with the reason.
    async fn deliver(&mut self, batch: Batch) -> Vec<(String, String)> {
        let Batch { records, repeated } = batch;
        let mut parts = vec![Part { records, repeated, suspect: false }];
        let mut refused = Vec::new();
        while let Some(mut part) = parts.pop() {
            let settled = self.settle(&mut part).await;
            // The system is reachable, even if it refused the records.
            self.sink.wait_for("");
            let Err(why) = settled else { continue };
            if part.records.len() == 1 || self.target.judges_each_record() {
                refused.extend(part.records.into_iter().map(|record| (record, why.clone())));
                continue;
            }
            let second = part.records.split_off(part.records.len() / 2);
            parts.push(Part { records: second, repeated: false, suspect: part.suspect });
            parts.push(Part { repeated: false, ..part });
        }
        refused
    }

    /// Delivers some records, or finds out why the system refuses them.
    async fn settle(&mut self, part: &mut Part) -> Result<(), String> {
        let (mut pause, mut unsure, mut known) = (RETRY.first, 0, 0);
        loop {
            let before = part.records.len();
            let result = self.attempt(&mut part.records).await;
            let delivered = before - part.records.len();
            self.sink.stats.delivered.fetch_add(count(delivered), super::Relaxed);
            if delivered > 0 {
                (pause, unsure) = (RETRY.first, 0);
            }
            let why = match result {
                Ok(()) => break,
                Err(Fault::Refused(why)) => return Err(why),
                Err(Fault::Unsure(why)) => {
                    unsure += 1;
                    if part.suspect || unsure >= UNSURE_MAX {
                        part.suspect = true;
                        return Err(why);
                    }
                    why
                }
                Err(Fault::Known) if part.repeated || before == 1 => {
                    known += 1;
                    if known >= KNOWN_MIN {
                        self.sink.stats.delivered.fetch_add(count(before), super::Relaxed);
                        break;
                    }
                    "answered 409".to_owned()
                }
                // The system already has some of the records.
                Err(Fault::Known) => return Err("answered 409".to_owned()),
                Err(Fault::Away(why)) => why,
            };
            part.repeated = true;
            self.sink.wait_for(&why);
            tokio::time::sleep(pause).await;
            pause = RETRY.after(pause);
        }
        Ok(())
    }

    async fn attempt(&mut self, records: &mut Vec<String>) -> Result<(), Fault> {
        let begun = Instant::now();
        let delivery = self.target.deliver(records);
        if self.target.has_timeouts() {
            return delivery.await;
        }
        let Ok(result) = tokio::time::timeout(self.time, delivery).await else {
            let waited = self.time.as_secs();
            self.time = DELIVERY_TIME.after(self.time);
            return Err(Fault::Away(format!("no answer within {waited} s")));
        };
        if result.is_ok() {
            self.time = (begun.elapsed() * 2).clamp(DELIVERY_TIME.first, DELIVERY_TIME.max);
        }
        result
    }
}

/// Runs a step that waits for the disk outside the runtime's threads. `None` if the runtime ends.
async fn on_disk<T: Send + 'static>(
    sink: &Arc<Sink>,
    step: impl FnOnce(&Sink) -> T + Send + 'static,
) -> Option<T> {
    let sink = Arc::clone(sink);
    tokio::task::spawn_blocking(move || step(&sink)).await.ok()
}
