//! `sbcctl calls play`, `gather`, `keys` and `stop`: announcements and DTMF in an answered call.

use clap::Subcommand;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::calls_client::CallsClient;
use sbc_proto::admin::v1::events_client::EventsClient;
use sbc_proto::words::CallAction;
use tonic::transport::Channel;

use super::args::Party;
use super::{Failure, output};

#[derive(Subcommand)]
pub(super) enum Prompts {
    /// Play a configured prompt to one side, instead of the other side's audio.
    Play {
        #[command(flatten)]
        call_side: CallSide,
        /// The name of a `[[sound]]`.
        sound: String,
        /// Repeat it until `calls stop`.
        #[arg(long)]
        repeat: bool,
    },
    /// Collect the DTMF digits of one side, and print them. The other side does not get them.
    Gather {
        #[command(flatten)]
        call_side: CallSide,
        /// A `[[sound]]` to play first; the first digit ends it.
        #[arg(long)]
        sound: Option<String>,
        /// Stop after this many digits.
        #[arg(long, default_value_t = 32)]
        count: u32,
        /// Stop at this digit.
        #[arg(long, default_value = "#")]
        end_key: String,
        /// Seconds to wait for each digit.
        #[arg(long, default_value_t = 5)]
        timeout: u32,
    },
    /// Send DTMF to one side, in the form that it accepts.
    Keys {
        #[command(flatten)]
        call_side: CallSide,
        /// Up to 32 of 0-9, *, # and A-D.
        keys: String,
    },
    /// Stop the prompt and the DTMF collection on one side.
    Stop {
        #[command(flatten)]
        call_side: CallSide,
    },
}

/// One side of a call.
#[derive(clap::Args)]
pub(super) struct CallSide {
    id: String,
    /// The side of the call.
    #[arg(long, value_enum, default_value_t = Party::Caller)]
    side: Party,
}

impl CallSide {
    fn request(self, action: CallAction) -> pb::ChangeCallRequest {
        let side = self.side.word().to_owned();
        pb::ChangeCallRequest { id: self.id, action: action.into(), side, ..Default::default() }
    }
}

pub(super) async fn run(channel: Channel, command: Prompts, json: bool) -> Result<(), Failure> {
    let request = match command {
        Prompts::Play { call_side, sound, repeat } => {
            pb::ChangeCallRequest { sound, repeat, ..call_side.request(CallAction::Play) }
        }
        Prompts::Keys { call_side, keys } => {
            pb::ChangeCallRequest { keys, ..call_side.request(CallAction::SendDtmf) }
        }
        Prompts::Stop { call_side } => call_side.request(CallAction::Stop),
        Prompts::Gather { call_side, sound, count, end_key, timeout } => {
            let request = pb::ChangeCallRequest {
                sound: sound.unwrap_or_default(),
                count,
                end_key,
                timeout_ms: timeout.saturating_mul(1_000),
                ..call_side.request(CallAction::Gather)
            };
            return gather(channel, request, json).await;
        }
    };
    client!(CallsClient, channel).change(request).await?;
    Ok(())
}

async fn gather(
    channel: Channel,
    request: pb::ChangeCallRequest,
    json: bool,
) -> Result<(), Failure> {
    let mut calls = client!(CallsClient, channel.clone());
    // The result of an earlier collection must not pass for this one.
    calls
        .change(pb::ChangeCallRequest { action: CallAction::Stop.into(), ..request.clone() })
        .await?;
    let watch = pb::WatchEventsRequest {
        kinds: vec!["call.gathered".to_owned()],
        subject: request.id.clone(),
        ..Default::default()
    };
    let mut events = client!(EventsClient, channel).watch(watch).await?.into_inner();
    let side = request.side.clone();
    calls.change(request).await?;
    while let Some(event) = events.message().await? {
        if event.missed > 0 {
            break;
        }
        if event.details.get("side") != Some(&side) {
            continue;
        }
        if json {
            return output::json(&event.details);
        }
        let detail = |name: &str| event.details.get(name).map_or("", String::as_str);
        if matches!(detail("end"), "interrupted" | "stopped") || detail("keys").is_empty() {
            return Err(Failure::Refused(format!("no DTMF was collected: {}", detail("end"))));
        }
        println!("{}", detail("keys"));
        return Ok(());
    }
    Err(Failure::Refused("the node did not report the DTMF digits".to_owned()))
}
