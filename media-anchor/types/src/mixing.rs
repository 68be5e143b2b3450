//! Voices that cross from one session of the relay to another, for a third party in a call.

use smallvec::SmallVec;

/// Names the audio of one endpoint for all sessions of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct VoiceId {
    /// Chosen by signalling, and the same for the endpoints that hear each other.
    pub group: u64,
    pub speaker: u8,
}

/// The voices that an endpoint exchanges with other sessions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mixing {
    /// The name under which others may hear the endpoint. They get what a recorder would get.
    pub speaks_as: Option<VoiceId>,
    /// The voices that are added to the audio of the other side. The endpoint gets no packet that was
    /// spoken before its voice entered this list, or after the voice left it.
    pub hears: SmallVec<VoiceId, 2>,
    /// The stream's file gets those voices too, in the channel of the other side.
    pub is_recorded: bool,
}
