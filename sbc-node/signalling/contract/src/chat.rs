//! The messages between a shard and the chat rooms of its node, and the texts that a component sends to users.

use std::sync::Arc;

/// `[chat]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChatPolicy {
    /// The beginning of every room's name, in lower case.
    pub prefix: Box<str>,
    /// The most rooms in one domain.
    pub rooms_max: usize,
    /// The most members of a room, with those that are invited.
    pub members_max: usize,
}

impl ChatPolicy {
    /// Whether a user name stands for a room, which need not exist.
    pub fn is_room(&self, name: &str) -> bool {
        name.get(..self.prefix.len()).is_some_and(|start| start.eq_ignore_ascii_case(&self.prefix))
    }
}

/// A user's text or command for a room of its own domain.
#[derive(Clone, PartialEq, Eq)]
pub struct ChatMessage {
    /// The main address of record.
    pub sender: Arc<str>,
    /// The user part of the Request-URI.
    pub room: Box<str>,
    pub text: Box<str>,
}

impl ChatMessage {
    /// The most bytes of a text. Each member's inbox gets a copy.
    pub const TEXT_BYTES_MAX: usize = 2_000;
}

/// The result of a [`ChatMessage`]. A command is `Done` also if it is refused, because a text then says why.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChatReply {
    Done,
    NoSuchRoom,
    NotAMember,
    TooFast,
    /// The node is overloaded, or has no majority.
    Unavailable,
}

/// A MESSAGE of the SBC itself for all phones of a user. It goes through the user's inbox of stored messages.
#[derive(Clone, PartialEq, Eq)]
pub struct TextToUser {
    /// The address of record.
    pub to: Arc<str>,
    /// The URI in From.
    pub from: Arc<str>,
    pub text: Arc<str>,
    /// The text is stored even if no phone of the user is registered.
    pub waits_for_user: bool,
}

// The texts of users are private, so `Debug` leaves them out.

impl std::fmt::Debug for ChatMessage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut out = f.debug_struct("ChatMessage");
        out.field("sender", &self.sender).field("room", &self.room).finish_non_exhaustive()
    }
}

impl std::fmt::Debug for TextToUser {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut out = f.debug_struct("TextToUser");
        out.field("to", &self.to).field("from", &self.from).finish_non_exhaustive()
    }
}
