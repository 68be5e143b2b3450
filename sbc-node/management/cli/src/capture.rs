//! `sbcctl capture`: captures the media of a call, or of the next calls of a party.

use std::time::Duration;

use sbc_base::printable;
use sbc_files::names;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::captures_client::CapturesClient;
use tonic::transport::Channel;

use super::bans::span;
use super::history::seconds;
use super::run::{Done, show};
use super::{Failure, output};

#[derive(clap::Subcommand)]
pub(super) enum Capture {
    /// Capture a call in progress, on whichever node has it.
    Call {
        id: String,
        #[command(flatten)]
        content: Content,
    },
    /// Capture the next calls of a number, a user or a trunk.
    Next {
        #[command(flatten)]
        party: Party,
        /// The number of calls, up to 100.
        #[arg(long, default_value_t = 1)]
        calls: u32,
        /// Stop waiting for calls after this time, such as 30m or 7d.
        #[arg(long = "for", value_name = "TIME", default_value = "24h", value_parser = span)]
        lifetime: Duration,
        #[command(flatten)]
        content: Content,
    },
    /// Show the standing orders, and the captures of all nodes.
    List,
    /// End the capture of a call, or withdraw a standing order. Captured packets stay.
    Stop {
        /// The id of the call or of the order.
        id: String,
    },
}

#[derive(clap::Args)]
pub(super) struct Content {
    /// Store the audio and fax too, not only the headers of packets. DTMF is always removed.
    #[arg(long)]
    audio: bool,
}

#[derive(clap::Args)]
#[group(required = true, multiple = false)]
pub(super) struct Party {
    /// A complete calling or called number in any format, or an extension.
    #[arg(long)]
    number: Option<String>,
    /// A registered user: its name, or NAME@DOMAIN.
    #[arg(long)]
    user: Option<String>,
    /// A trunk that the call comes from or goes to.
    #[arg(long)]
    trunk: Option<String>,
}

fn failure(status: tonic::Status) -> Failure {
    Failure::of_new_method(status, "this release of the node cannot capture media")
}

fn content(has_audio: bool) -> &'static str {
    if has_audio { "audio" } else { "headers" }
}

pub(super) async fn run(channel: Channel, command: Capture, json: bool) -> Done {
    let mut client = client!(CapturesClient, channel);
    match command {
        Capture::Call { id, content: Content { audio } } => {
            let request = pb::StartCaptureRequest { id, audio };
            let part = client.start(request).await.map_err(failure)?.into_inner();
            show(json, &part, |part| {
                let (node, call) = (&part.node, &part.call);
                println!("Node {node} is capturing the {} of call {call}.", content(part.audio));
                println!("To save the capture: sbcctl calls export {call}");
            })
        }
        Capture::Next { party, calls, lifetime, content: Content { audio } } => {
            let given = [("number", party.number), ("user", party.user), ("trunk", party.trunk)];
            let mut given = given.into_iter().filter_map(|(scope, party)| Some((scope, party?)));
            let (scope, party) = given.next().unwrap_or_default();
            let scope = scope.to_owned();
            // The node refuses a time that is too long.
            let lifetime_s = u32::try_from(lifetime.as_secs()).unwrap_or(u32::MAX);
            let request =
                pb::OrderCapturesRequest { scope, party, calls_max: calls, lifetime_s, audio };
            let order = client.order(request).await.map_err(failure)?.into_inner();
            show(json, &order, |order| print_orders(std::slice::from_ref(order)))
        }
        Capture::List => {
            let request = pb::ListCapturesRequest::default();
            let reply = client.list(request).await.map_err(failure)?.into_inner();
            show(json, &reply, print_list)
        }
        Capture::Stop { id } => {
            client.stop(pb::StopCaptureRequest { id }).await.map_err(failure)?;
            Ok(())
        }
    }
}

fn print_orders(orders: &[pb::CaptureOrder]) {
    let mut rows = output::table(&["order", "for", "content", "calls", "expires (UTC)"]);
    for order in orders {
        rows.add_row([
            order.id.clone(),
            format!("{} {}", order.scope, order.party),
            content(order.audio).to_owned(),
            format!("{} of {}", order.calls, order.calls_max),
            seconds(order.expires_ms),
        ]);
    }
    rows.print();
}

fn print_list(reply: &pb::ListCapturesReply) {
    if !reply.orders.is_empty() {
        print_orders(&reply.orders);
        println!();
    }
    let head = ["began (UTC)", "call", "from", "to", "node", "content", "kB", "state"];
    let mut rows = output::table(&head);
    for part in &reply.parts {
        rows.add_row([
            seconds(part.began_ms),
            part.call.clone(),
            names::user(&part.from),
            names::user(&part.dialled),
            part.node.clone(),
            content(part.audio).to_owned(),
            part.bytes.div_ceil(1_000).to_string(),
            if part.running { "running" } else { "ended" }.to_owned(),
        ]);
    }
    rows.print();
    for pb::UnsearchedNode { node, reason } in &reply.unsearched {
        println!("Captures may be missing: node {node} {}.", printable::line(reason));
    }
}
