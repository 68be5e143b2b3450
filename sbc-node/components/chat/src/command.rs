//! The syntax of the commands: `#NAME`, a user for some, and then an optional room.

use crate::room::Role;

pub(crate) const HELP: &str = "\
#create ROOM [private] - create a room
#join [ROOM] - join a room
#invite USER [ROOM] - invite a user
#add USER [ROOM] - add a user without an invitation
#accept [ROOM] - accept an invitation
#reject [ROOM] - reject an invitation
#remove USER [ROOM] - remove a member
#modify USER member|admin|owner [ROOM] - change a member's role
#members [ROOM] - list the members
#rooms - list the rooms
#leave [ROOM] - leave a room
#destroy [ROOM] - delete a room";

/// A command with the room that it names. Without one, it concerns the room to which it was sent.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Command<'a> {
    pub(crate) verb: Verb<'a>,
    pub(crate) room: Option<&'a str>,
}

/// Users are as the sender has typed them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verb<'a> {
    Create { is_private: bool },
    Join,
    Invite(&'a str),
    Add(&'a str),
    Accept,
    Reject,
    Remove(&'a str),
    Modify(&'a str, Role),
    Members,
    Rooms,
    Leave,
    Destroy,
    Help,
}

/// A text that begins like a command, but is none.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct UnknownCommand;

/// Reads a command; `None` for a text that is meant for the members.
pub(crate) fn read(text: &str) -> Option<Result<Command<'_>, UnknownCommand>> {
    let rest = text.trim().strip_prefix('#')?;
    let words: Vec<&str> = rest.split_whitespace().collect();
    Some(of_words(&words).ok_or(UnknownCommand))
}

fn of_words<'a>(words: &[&'a str]) -> Option<Command<'a>> {
    let is_private = |word: &str| word.eq_ignore_ascii_case("private");
    // Phones capitalise the first word of a sentence.
    let (name, arguments) = words.split_first()?;
    // OpenSIPS says `deny`, `list` and `exit`.
    let (verb, rest): (Verb<'a>, &[&'a str]) = match (&*name.to_ascii_lowercase(), arguments) {
        ("create", [rest @ .., last]) if is_private(last) => {
            (Verb::Create { is_private: true }, rest)
        }
        ("create", rest) => (Verb::Create { is_private: false }, rest),
        ("join", rest) => (Verb::Join, rest),
        ("invite", [user, rest @ ..]) => (Verb::Invite(user), rest),
        ("add", [user, rest @ ..]) => (Verb::Add(user), rest),
        ("accept", rest) => (Verb::Accept, rest),
        ("reject" | "deny", rest) => (Verb::Reject, rest),
        ("remove", [user, rest @ ..]) => (Verb::Remove(user), rest),
        ("modify", [user, role, rest @ ..]) => (Verb::Modify(user, role_named(role)?), rest),
        ("members" | "list", rest) => (Verb::Members, rest),
        ("rooms", []) => (Verb::Rooms, &[]),
        ("leave" | "exit", rest) => (Verb::Leave, rest),
        ("destroy", rest) => (Verb::Destroy, rest),
        ("help", _) => (Verb::Help, &[]),
        (_, _) => return None,
    };
    match rest {
        [] => Some(Command { verb, room: None }),
        [room] => Some(Command { verb, room: Some(room) }),
        [..] => None,
    }
}

fn role_named(word: &str) -> Option<Role> {
    let roles = [Role::Member, Role::Admin, Role::Owner];
    roles.into_iter().find(|role| word.eq_ignore_ascii_case(role.as_str()))
}

/// The name in `NAME`, `NAME@DOMAIN` or `<sip:NAME@DOMAIN>`; `None` if it names another domain.
pub(crate) fn name_in<'a>(typed: &'a str, domain: &str) -> Option<&'a str> {
    let address = typed.trim_start_matches('<').trim_end_matches('>');
    let address = address.strip_prefix("sip:").or(address.strip_prefix("sips:")).unwrap_or(address);
    match address.split_once('@') {
        Some((name, host)) => host.eq_ignore_ascii_case(domain).then_some(name),
        None => Some(address),
    }
}
