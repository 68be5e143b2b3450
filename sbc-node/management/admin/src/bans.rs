//! `Bans`: list, add, remove, flush.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use sbc_base::cidr::Cidr;
use sbc_config::BanList;
use sbc_files::names::Filter;
use sbc_lists::bans;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::bans_server::Bans;
use sbc_runtime::Context;
use sbc_runtime::audit::ChangeOutcome;
use sbc_runtime::guard::keeper::origin;
use tonic::Status;

use crate::outcome::incomplete;
use crate::paging::page;
use crate::reach::{self, Sharing};
use crate::service::service;

service! {
    Bans {
        fn list(pb::ListBansRequest) -> pb::ListBansReply = view() => Denied;
        fn add(pb::AddBansRequest) -> pb::AddBansReply =
            operate(add_outcome, Limited(&[Standalone, NoMajority])) => Denied;
        fn plan_add(pb::AddBansRequest) -> pb::AddBansReply =
            operate(done, Full) => Denied;
        fn remove(pb::RemoveBansRequest) -> pb::RemoveBansReply =
            operate(remove_outcome, ByRequest(remove_note)) => Denied;
        fn flush(pb::FlushBansRequest) -> pb::FlushBansReply =
            operate(done, ByRequest(|context, _| lifted_note(context, |_| true))) => Denied;
    }
}

fn add_outcome(pb::AddBansReply { added, refused }: &pb::AddBansReply) -> ChangeOutcome {
    let Some(pb::RefusedBan { net, reason }) = refused.first() else { return ChangeOutcome::Done };
    incomplete(*added, format!("{} refused, such as {net}: {reason}", refused.len()))
}

fn remove_outcome(reply: &pb::RemoveBansReply) -> ChangeOutcome {
    match reply.unknown.is_empty() {
        true => ChangeOutcome::Done,
        false => incomplete(reply.removed, format!("not banned: {}", reply.unknown.join(", "))),
    }
}

fn remove_note(context: &Context, request: &pb::RemoveBansRequest) -> Option<String> {
    let nets: hashbrown::HashSet<Cidr> = request.nets.iter().flat_map(|net| net.parse()).collect();
    lifted_note(context, |ban| nets.contains(ban))
}

fn lifted_note(context: &Context, is_lifted: impl Fn(&Cidr) -> bool) -> Option<String> {
    list_note(&context.running.load().config.ban_set.lists, is_lifted)
        .or_else(|| reach::limited(context, &[Sharing::NoMajority]))
}

/// Names the first configured list with a ban that is lifted.
fn list_note(lists: &[BanList], is_lifted: impl Fn(&Cidr) -> bool) -> Option<String> {
    let list = &lists.iter().find(|list| list.bans.iter().any(&is_lifted))?.name;
    Some(format!(
        "The bans of the list {list} are lifted on this node only, until its next reload or \
         start. Remove them from the file."
    ))
}

fn nets(texts: &[String]) -> Result<Vec<Cidr>, Status> {
    let net = |text: &String| {
        text.parse::<Cidr>().map_err(|e| Status::invalid_argument(format!("{text}: {e}")))
    };
    texts.iter().map(net).collect()
}

async fn list(
    context: Arc<Context>,
    request: pb::ListBansRequest,
) -> Result<pb::ListBansReply, Status> {
    let (guard, now) = (&context.border.guard, Instant::now());
    let mut bans = if request.address.is_empty() {
        guard.bans(now)
    } else {
        let address = request.address.parse().map_err(|_| {
            Status::invalid_argument(format!("{}: not an IP address", request.address))
        })?;
        guard.find(now, address).into_iter().collect()
    };
    if let Ok(address) = request.filter.parse::<IpAddr>() {
        bans.retain(|ban| ban.net.contains(address));
    } else if !request.filter.is_empty() {
        let filter = Filter::new(&request.filter);
        bans.retain(|ban| {
            filter.fits(ban.reason.as_str())
                || filter.fits(&ban.by)
                || filter.fits(&ban.net.to_string())
        });
    }
    let total = u64::try_from(bans.len()).unwrap_or(u64::MAX);
    let limit = match usize::try_from(request.limit) {
        Ok(0) | Err(_) => usize::MAX,
        Ok(limit) => limit,
    };
    let bans = page(bans, request.offset, limit, |ban| ban.net);
    let left = |until: Instant| {
        let left = until.saturating_duration_since(now).as_millis();
        u64::try_from(left).unwrap_or(u64::MAX).max(1)
    };
    let bans = bans.iter().map(|ban| pb::BanInfo {
        net: ban.net.to_string(),
        reason: ban.reason.as_str().to_owned(),
        by: origin(ban).to_owned(),
        left_ms: ban.until.map_or(0, left),
        shared: ban.shared,
    });
    let kernel = context.border.kernel();
    Ok(pb::ListBansReply {
        bans: bans.collect(),
        total,
        kernel: kernel.kernel,
        kernel_reason: kernel.reason,
        kernel_bans: kernel.bans,
        kernel_dropped: kernel.dropped,
        offset: Some(request.offset),
    })
}

async fn add(
    context: Arc<Context>,
    request: pb::AddBansRequest,
) -> Result<pb::AddBansReply, Status> {
    let nets = nets(&request.nets)?;
    let by = if request.by.is_empty() { "admin" } else { &request.by };
    let until = match request.for_ms {
        0 => None,
        ms => Instant::now().checked_add(Duration::from_millis(ms)),
    };
    let outcome = bans::apply(&context.border.guard, &nets, by, until, false);
    let (bans, refused) = (outcome.added, outcome.refused.len());
    tracing::info!(%by, bans, refused, "bans by an operator");
    let refused = outcome.refused.into_iter();
    Ok(pb::AddBansReply {
        added: outcome.added,
        refused: refused
            .map(|(net, reason)| pb::RefusedBan { net: net.to_string(), reason })
            .collect(),
    })
}

async fn plan_add(
    context: Arc<Context>,
    request: pb::AddBansRequest,
) -> Result<pb::AddBansReply, Status> {
    let mut reply = pb::AddBansReply::default();
    for net in nets(&request.nets)? {
        let Err(error) = context.border.guard.check_ban(&net) else {
            reply.added += 1;
            continue;
        };
        reply.refused.push(pb::RefusedBan { net: net.to_string(), reason: error.to_string() });
    }
    Ok(reply)
}

async fn remove(
    context: Arc<Context>,
    request: pb::RemoveBansRequest,
) -> Result<pb::RemoveBansReply, Status> {
    let guard = &context.border.guard;
    let (gone, unknown): (Vec<Cidr>, Vec<Cidr>) =
        nets(&request.nets)?.into_iter().partition(|net| guard.lift(net));
    tracing::info!(bans = gone.len(), "bans lifted by an operator");
    Ok(pb::RemoveBansReply {
        removed: u64::try_from(gone.len()).unwrap_or(u64::MAX),
        unknown: unknown.iter().map(ToString::to_string).collect(),
    })
}

async fn flush(
    context: Arc<Context>,
    _: pb::FlushBansRequest,
) -> Result<pb::FlushBansReply, Status> {
    let removed = context.border.guard.flush();
    tracing::info!(bans = removed, "all bans lifted by an operator");
    Ok(pb::FlushBansReply { removed: u64::try_from(removed).unwrap_or(u64::MAX) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lifted_ban_of_a_list_names_the_list() {
        let lists = [BanList { name: "feed".into(), bans: vec!["192.0.2.0/24".parse().unwrap()] }];
        let note = |net: &str| list_note(&lists, |ban| *ban == net.parse().unwrap());
        assert!(note("192.0.2.0/24").unwrap().starts_with("The bans of the list feed are lifted"));
        assert_eq!(note("198.51.100.7"), None);
    }
}
