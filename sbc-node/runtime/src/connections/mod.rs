//! Ends the TCP connections of a machine that has lost power, or all its links.
//!
//! Their peers notice nothing until they send again, and a peer that waits for a response sends nothing.
//! So the holder of a floating address lists its connections in rows, and the next holder tickles them.

mod agenda;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use sbc_base::metrics::{Sample, Source, samples};
use sbc_edge::floating::tickle;
use sbc_edge::transport;
use sbc_edge::transport::open_connections::{ConnectionBucket, ConnectionEnds, OpenConnections};
use sbc_store::item_kinds::CONNECTIONS;
use sbc_store::items::ItemChange;
use sbc_store::table::{JsonRow, Kind, Row};
use serde::{Deserialize, Serialize};

use crate::assembly::Assembly;
use crate::replication::Replication;
use agenda::Agenda;

const TURN_EVERY: Duration = Duration::from_millis(500);
/// With [`ROW_CONNECTIONS_MAX`], this bounds what a flood of connections writes to the log.
const WRITES_PER_TURN: usize = 8;
const ROW_CONNECTIONS_MAX: usize = 128;
/// Rows expire so that a removed address leaves none behind. A holder writes its expired rows again.
const ROW_LIFETIME: Duration = Duration::from_secs(24 * 3_600);

/// The connections of one bucket.
#[derive(PartialEq, Serialize, Deserialize)]
struct ConnectionRow {
    /// A random number that identifies the writing process.
    process: u64,
    /// Our port and the peer's address.
    connections: Vec<(u16, SocketAddr)>,
}

impl JsonRow for ConnectionRow {
    const KIND: &'static Kind = &CONNECTIONS;
}

fn key_of(bucket: ConnectionBucket) -> String {
    format!("{}/{}", bucket.address, bucket.number)
}

fn bucket_of(name: &[u8]) -> Option<ConnectionBucket> {
    let (address, number) = CONNECTIONS.key(name)?.split_once('/')?;
    Some(ConnectionBucket { address: address.parse().ok()?, number: number.parse().ok()? })
}

struct ConnectionKeeper {
    cluster: Arc<Replication>,
    open: OpenConnections,
    process: u64,
    agenda: Mutex<Agenda>,
    /// The number of connections in each row.
    listed: Mutex<BTreeMap<ConnectionBucket, usize>>,
}

pub fn assemble(node: &mut Assembly) -> anyhow::Result<()> {
    let settings: transport::Settings = node.get()?;
    let Some(cluster) = Replication::for_components(node) else { return Ok(()) };
    if settings.floating.is_empty() {
        return Ok(());
    }
    let keeper = node.metrics.with(Arc::new(ConnectionKeeper {
        cluster,
        open: settings.open,
        process: rand::random(),
        agenda: Mutex::default(),
        listed: Mutex::default(),
    }));
    node.spawn("connections at floating addresses", keeper.run());
    Ok(())
}

impl Source for ConnectionKeeper {
    fn samples(&self, out: &mut Vec<Sample>) {
        samples! { out;
            /// TCP connections on virtual IPs that another node could reset after a takeover.
            gauge "sbc_cluster_listed_connections" = self.listed.lock().values().sum::<usize>();
        }
    }
}

impl ConnectionKeeper {
    async fn run(self: Arc<Self>) {
        let own = Arc::clone(&self);
        self.cluster
            .items
            .on_change(CONNECTIONS.prefix.as_bytes(), move |updates| own.follow(updates));
        // Tickles must not wait for the log, which is busiest after a takeover.
        tokio::join!(self.keep_tickling(), self.keep_writing());
    }

    async fn keep_tickling(&self) {
        loop {
            self.cluster.beat.next(TURN_EVERY).await;
            let held = self.cluster.reachable_addresses();
            let due = self.agenda.lock().take_tickles(&held);
            for (address, orphans) in due {
                let sent = tokio::task::spawn_blocking(move || tickle(address, &orphans)).await;
                if let Ok(Err(error)) = sent {
                    tracing::warn!(%address, %error, "cannot end all connections of the former holder");
                }
            }
        }
    }

    async fn keep_writing(&self) {
        loop {
            self.cluster.beat.next(TURN_EVERY).await;
            let rows = self.outdated_rows(&self.cluster.reachable_addresses());
            join_all(rows.into_iter().map(|(bucket, row)| self.write(bucket, row))).await;
        }
    }

    fn follow(&self, change: ItemChange) {
        match change {
            ItemChange::Put { name, value } => self.note_row(&name.0, &value),
            ItemChange::Removed { name } => self.note_row(&name.0, &[]),
            ItemChange::All(rows) => {
                self.agenda.lock().forget_rows();
                self.listed.lock().clear();
                rows.iter().for_each(|(name, value)| self.note_row(&name.0, value));
            }
        }
    }

    fn note_row(&self, name: &[u8], value: &[u8]) {
        let Some(bucket) = bucket_of(name) else { return };
        let row = ConnectionRow::decode(value);
        self.listed.lock().insert(bucket, row.as_ref().map_or(0, |row| row.connections.len()));
        let foreign = row.filter(|row| row.process != self.process);
        let ends = |(port, remote)| ConnectionEnds { local: (bucket.address, port).into(), remote };
        let foreign = foreign.into_iter().flat_map(|row| row.connections).map(ends).collect();
        self.agenda.lock().row_changed(bucket, foreign);
    }

    /// The rows to write in this turn; `None` deletes one.
    fn outdated_rows(&self, held: &[IpAddr]) -> Vec<(ConnectionBucket, Option<ConnectionRow>)> {
        for bucket in self.open.take_changed() {
            self.agenda.lock().outdate(bucket);
        }
        std::iter::from_fn(|| self.agenda.lock().take_outdated(held))
            .map(|bucket| (bucket, self.own_row(bucket)))
            .filter(|(bucket, row)| *row != self.cluster.items.row(&key_of(*bucket)))
            .take(WRITES_PER_TURN)
            .collect()
    }

    fn own_row(&self, bucket: ConnectionBucket) -> Option<ConnectionRow> {
        let open = self.open.oldest(bucket, ROW_CONNECTIONS_MAX);
        let connections = open.iter().map(|ends| (ends.local.port(), ends.remote)).collect();
        (!open.is_empty()).then_some(ConnectionRow { process: self.process, connections })
    }

    async fn write(&self, bucket: ConnectionBucket, row: Option<ConnectionRow>) {
        let (items, key) = (&self.cluster.items, key_of(bucket));
        let written = match row {
            Some(row) => items.put_row(&key, &row, Some(ROW_LIFETIME)).await,
            None => items.delete_row::<ConnectionRow>(&key).await,
        };
        if let Err(error) = written {
            tracing::debug!(%error, "the cluster's list of connections is out of date");
            self.agenda.lock().outdate(bucket);
        }
    }
}
