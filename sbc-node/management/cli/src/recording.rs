//! `sbcctl calls record`: starts, pauses, resumes or stops the recording of a call.

use clap::ValueEnum;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::calls_client::CallsClient;
use sbc_proto::words::CallAction;
use tonic::transport::Channel;

use super::Failure;

#[derive(clap::Args)]
pub(super) struct Record {
    id: String,
    #[arg(value_enum, default_value_t = Action::Start)]
    action: Action,
    /// The name of the requester, for the event.
    #[arg(long, default_value = "sbcctl")]
    by: String,
}

#[derive(Clone, Copy, ValueEnum)]
enum Action {
    Start,
    /// Write silence to files, and send no audio to recorders.
    Pause,
    Resume,
    Stop,
}

pub(super) async fn run(channel: Channel, record: Record) -> Result<(), Failure> {
    let Record { id, action, by } = record;
    let action = match action {
        Action::Start => CallAction::Record,
        Action::Pause => CallAction::RecordPause,
        Action::Resume => CallAction::RecordResume,
        Action::Stop => CallAction::RecordStop,
    };
    let request = pb::ChangeCallRequest { id, action: action.into(), by, ..Default::default() };
    client!(CallsClient, channel).change(request).await?;
    Ok(())
}
