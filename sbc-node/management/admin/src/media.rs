//! `Media`: sessions with their counters, and the ports that are left.

use std::sync::Arc;

use sbc_contract::CallSummary;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::media_server::Media;
use sbc_runtime::Context;
use tonic::Status;

use crate::service::service;
use crate::{convert, peers};

/// Maximum number of sessions of a list, unless the whole table is asked for.
const ROWS_MAX: usize = 10_000;

service! {
    Media {
        fn list(pb::ListMediaRequest) -> pb::ListMediaReply = view() => Denied;
    }
}

async fn list(
    context: Arc<Context>,
    request: pb::ListMediaRequest,
) -> Result<pb::ListMediaReply, Status> {
    let limit = match usize::try_from(request.limit) {
        _ if request.limit == sbc_proto::WHOLE_TABLE => usize::MAX,
        Ok(0) | Err(_) => ROWS_MAX,
        Ok(limit) => limit.min(ROWS_MAX),
    };
    let answers = context
        .shards
        .ask(move |core, _, anchor| {
            let with_media = core.calls().filter_map(|call| Some((call.media?, call)));
            let stats = |(media, call): (_, CallSummary)| {
                let mut streams = anchor.stats(media);
                call.describe_streams(&mut streams);
                (call.id, streams)
            };
            with_media.take(limit).map(stats).collect::<Vec<_>>()
        })
        .await;
    let sessions = answers.into_iter().flat_map(|(_, rows)| rows).take(limit);
    let totals = context.anchor.totals();
    let ports = totals.ports.iter().map(|(interface, address, counts)| pb::MediaPorts {
        interface: context.running.interface_name(interface.0),
        address: peers::text(&address.to_string()),
        used: counts.used.try_into().unwrap_or(0),
        total: counts.total.try_into().unwrap_or(0),
        occupied: counts.occupied,
    });
    Ok(pb::ListMediaReply {
        sessions: sessions
            .map(|(call, stats)| pb::MediaSession {
                call: call.to_string(),
                streams: convert::streams(&stats),
            })
            .collect(),
        total: totals.sessions,
        ports: ports.collect(),
    })
}
