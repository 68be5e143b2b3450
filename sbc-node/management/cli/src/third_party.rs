//! `sbcctl calls invite`, `mode` and `dismiss`: the third party of a call.

use clap::{Subcommand, ValueEnum};
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::calls_client::CallsClient;
use sbc_proto::words::CallAction;
use tonic::transport::Channel;

use super::args::Party;
use super::run::Done;

#[derive(Debug, Subcommand)]
pub(super) enum ThirdParty {
    /// Call a third party that listens to a call, whispers to one side, or joins.
    Invite {
        id: String,
        /// The user or number to call.
        #[arg(long)]
        to: String,
        #[arg(long, value_enum, default_value_t = Mode::Listen)]
        mode: Mode,
        /// The side that hears a whisper, and pays for an outside number. Default: the agent, or the
        /// only user or bot in the call.
        #[arg(long, value_enum)]
        side: Option<Party>,
    },
    /// Change the mode of a call's third party.
    Mode {
        id: String,
        #[arg(value_enum)]
        mode: Mode,
        /// The side that hears a whisper. Default: the same as before.
        #[arg(long, value_enum)]
        side: Option<Party>,
    },
    /// Hang up on the third party of a call. The call goes on.
    Dismiss { id: String },
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum Mode {
    /// Nobody hears the third party.
    Listen,
    /// One side hears it.
    Whisper,
    /// Both sides hear it.
    Join,
}

impl Mode {
    fn word(self) -> &'static str {
        match self {
            Mode::Listen => "listen",
            Mode::Whisper => "whisper",
            Mode::Join => "join",
        }
    }
}

pub(super) async fn run(mut client: CallsClient<Channel>, command: ThirdParty) -> Done {
    let (id, action, to, mode, side) = match command {
        ThirdParty::Invite { id, to, mode, side } => (id, CallAction::Invite, to, Some(mode), side),
        ThirdParty::Mode { id, mode, side } => {
            (id, CallAction::Mode, String::new(), Some(mode), side)
        }
        ThirdParty::Dismiss { id } => (id, CallAction::Dismiss, String::new(), None, None),
    };
    let request = pb::ChangeCallRequest {
        id,
        action: action.into(),
        to,
        mode: mode.map_or("", Mode::word).to_owned(),
        side: side.map_or("", Party::word).to_owned(),
        ..Default::default()
    };
    client.change(request).await?;
    Ok(())
}
