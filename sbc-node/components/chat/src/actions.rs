//! The effect of a text or a command: the new state of one room, and the texts for users.

use std::sync::Arc;

use sbc_contract::presence::uri_of;
use sbc_contract::{ChatMessage, ChatPolicy, ChatReply, TextToUser};
use sbc_table::Table;

use crate::command::{self, Command, HELP, Verb};
use crate::room::{Holder, Role, Room};

/// The most bytes of a room's name, with its prefix.
const NAME_BYTES_MAX: usize = 48;
/// The rooms that one user may own, so that it cannot use up those of its tenant.
const OWNED_MAX: usize = 10;
/// A list is sent in several texts of about this length, each of which fits into one datagram.
const LIST_BYTES_MAX: usize = 600;

/// The users that exist.
pub(crate) trait Directory {
    /// The main name of the user that has this name or number in a domain.
    fn user(&self, name: &str, domain: &str) -> Option<String>;
    /// Whether an address is known to belong to a user, a group or a queue.
    fn is_taken(&self, aor: &str) -> bool;
    /// The addresses at which the phones of a user may be registered, besides its main one.
    fn further_addresses(&self, aor: &str) -> Vec<Arc<str>>;
    /// The holder of a member's address now; `None` if the member is to be forgotten.
    fn next_holder(&self, aor: &str, former: Holder) -> Option<Holder>;
}

/// The result of one message.
#[derive(Debug)]
pub(crate) struct Effect {
    pub(crate) reply: ChatReply,
    /// The key of a row, and its new value. The reply and the texts wait until that is committed.
    pub(crate) change: Option<(String, Option<Room>)>,
    pub(crate) texts: Vec<TextToUser>,
}

/// A refusal, in the words that its sender gets.
type Refusal = &'static str;

const NO_ROOM: Refusal = "There is no such room.";
const NO_USER: Refusal = "There is no such user.";
const NOT_IN_ROOM: Refusal = "You are not in this room.";
const NOT_A_MEMBER: Refusal = "That user is not in this room.";

/// One message of a user, while it is carried out.
struct Action<'a> {
    table: &'a Table<Room>,
    policy: &'a ChatPolicy,
    directory: &'a dyn Directory,
    sender: &'a str,
    domain: &'a str,
    /// The room that the message concerns.
    name: String,
    texts: Vec<TextToUser>,
}

/// The state of the room after a command.
enum RoomChange {
    Unchanged,
    Changed(Room),
    Destroyed,
}

/// Carries out a message. Nothing has happened until the caller applies the effect.
pub(crate) fn effect_of(
    table: &Table<Room>,
    policy: &ChatPolicy,
    directory: &dyn Directory,
    message: &ChatMessage,
) -> Effect {
    let (sender, domain) = message.sender.rsplit_once('@').unwrap_or((&message.sender, ""));
    let unchanged = |reply, texts| Effect { reply, change: None, texts };
    let Some(addressed) = room_name(policy, &message.room) else {
        return unchanged(ChatReply::NoSuchRoom, Vec::new());
    };
    let name = addressed.clone();
    let mut action = Action { table, policy, directory, sender, domain, name, texts: Vec::new() };
    let outcome = match command::read(&message.text) {
        None => return unchanged(action.say(&message.text), action.texts),
        Some(Ok(command)) => action.carry_out(&command),
        Some(Err(_)) => {
            Err("This is not a command, or its arguments are wrong. #help lists the commands.")
        }
    };
    let room = match outcome {
        Ok(RoomChange::Changed(room)) => reviewed(room, domain, directory),
        Ok(RoomChange::Destroyed) => None,
        Ok(RoomChange::Unchanged) => return unchanged(ChatReply::Done, action.texts),
        Err(refusal) => {
            // The sender looks for the answer in the conversation in which it has typed the command.
            action.name = addressed;
            action.tell(sender, refusal);
            return unchanged(ChatReply::Done, action.texts);
        }
    };
    Effect { reply: ChatReply::Done, change: Some((action.key(), room)), texts: action.texts }
}

/// See [`Room::reviewed`].
pub(crate) fn reviewed(room: Room, domain: &str, directory: &dyn Directory) -> Option<Room> {
    room.reviewed(|it| directory.next_holder(&format!("{}@{domain}", it.name), it.holder))
}

/// The name of a room in lower case and with the prefix, which a command may leave out.
fn room_name(policy: &ChatPolicy, typed: &str) -> Option<String> {
    let prefix = if policy.is_room(typed) { "" } else { &policy.prefix };
    let name = format!("{prefix}{typed}").to_ascii_lowercase();
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    (!typed.is_empty() && name.len() <= NAME_BYTES_MAX && name.bytes().all(is_allowed))
        .then_some(name)
}

impl Action<'_> {
    fn key(&self) -> String {
        Room::key(self.domain, &self.name)
    }

    /// The rooms of the sender's tenant, with their names.
    fn rooms(&self) -> impl Iterator<Item = (&str, Room)> {
        let prefix = Room::key(self.domain, "");
        let keys = self.table.keys_from(&prefix);
        let named = keys.map_while(move |key| Some((key, key.strip_prefix(&prefix)?)));
        named.filter_map(|(key, name)| Some((name, self.table.get(key)?)))
    }

    fn send(&mut self, user: &str, text: Arc<str>, waits_for_user: bool) {
        let from: Arc<str> = uri_of(&format!("{}@{}", self.name, self.domain)).into();
        let to: Arc<str> = format!("{user}@{}", self.domain).into();
        for to in self.directory.further_addresses(&to) {
            let copy =
                TextToUser { to, from: from.clone(), text: text.clone(), waits_for_user: false };
            self.texts.push(copy);
        }
        self.texts.push(TextToUser { to, from, text, waits_for_user });
    }

    /// Sends a notice of the room itself.
    fn tell(&mut self, user: &str, notice: &str) {
        self.send(user, format!("*** {notice}").into(), false);
    }

    /// Sends a notice that its user must not miss, even if no phone of it is registered now.
    fn tell_later(&mut self, user: &str, notice: &str) {
        self.send(user, format!("*** {notice}").into(), true);
    }

    fn tell_all(&mut self, room: &Room, least: Role, notice: &str) {
        room.names(least).for_each(|user| self.tell(user, notice));
    }

    fn tell_list(&mut self, title: &str, lines: &[String]) {
        let mut text = title.to_owned();
        for line in lines {
            if text.len() + line.len() > LIST_BYTES_MAX {
                self.tell(self.sender, &std::mem::replace(&mut text, title.to_owned()));
            }
            text.extend(["\n", line]);
        }
        self.tell(self.sender, &text);
    }

    /// Passes a text on to the other members.
    fn say(&mut self, text: &str) -> ChatReply {
        let Some(room) = self.table.get(&self.key()) else { return ChatReply::NoSuchRoom };
        if !room.has(self.sender) {
            return ChatReply::NotAMember;
        }
        // Further lines are indented, so that none can pass for a text of another member or for a notice.
        let is_line_break =
            |c: char| c.is_control() && c != '\t' || c == '\u{2028}' || c == '\u{2029}';
        let lines: Vec<&str> = text.split(is_line_break).filter(|line| !line.is_empty()).collect();
        if lines.is_empty() {
            return ChatReply::Done;
        }
        let sender = self.sender;
        let text: Arc<str> = format!("{sender}: {}", lines.join("\n  ")).into();
        for member in room.names(Role::Member).filter(|member| *member != sender) {
            self.send(member, text.clone(), false);
        }
        ChatReply::Done
    }

    fn carry_out(&mut self, command: &Command<'_>) -> Result<RoomChange, Refusal> {
        if let Some(typed) = command.room {
            let name = command::name_in(typed, self.domain).ok_or(NO_ROOM)?;
            self.name = room_name(self.policy, name).ok_or(
                "The name of a room has up to 48 letters, digits, and the characters - _ and .",
            )?;
        }
        match (command.verb, self.table.get(&self.key())) {
            (Verb::Help, _) => {
                self.tell(self.sender, &format!("The commands:\n{HELP}"));
                Ok(RoomChange::Unchanged)
            }
            (Verb::Rooms, _) => Ok(self.list_rooms()),
            (Verb::Create { .. }, Some(_)) => Err("A room with this name exists already."),
            (Verb::Create { is_private }, None) => self.create(is_private),
            // Kamailio and OpenSIPS create a room that somebody joins.
            (Verb::Join, None) => self.create(false),
            (_, None) => Err(NO_ROOM),
            (Verb::Join, Some(room)) => self.join(room),
            (Verb::Accept | Verb::Reject, Some(room))
                if room.role_of(self.sender) != Some(Role::Invited) =>
            {
                Err("You have no invitation to this room.")
            }
            (Verb::Accept, Some(room)) => self.join(room),
            (Verb::Reject, Some(room)) => Ok(self.reject(room)),
            (_, Some(room)) if !room.has(self.sender) => Err(NOT_IN_ROOM),
            (Verb::Invite(user), Some(room)) => self.admit(room, user, Role::Invited),
            (Verb::Add(user), Some(room)) => self.admit(room, user, Role::Member),
            (Verb::Remove(user), Some(room)) => self.remove(room, user),
            (Verb::Modify(user, role), Some(room)) => self.modify(room, user, role),
            (Verb::Members, Some(room)) => Ok(self.list_members(&room)),
            (Verb::Leave, Some(room)) => self.leave(room),
            (Verb::Destroy, Some(room)) => self.destroy(&room),
        }
    }

    fn create(&mut self, is_private: bool) -> Result<RoomChange, Refusal> {
        // The room's texts would seem to come from that user.
        if self.directory.is_taken(&format!("{}@{}", self.name, self.domain)) {
            return Err("A user has this name.");
        }
        if self.owns_too_many(self.sender) {
            return Err("You own too many rooms. #destroy deletes one.");
        }
        if self.rooms().count() >= self.policy.rooms_max || self.table.room() == 0 {
            return Err("There are too many rooms. Ask your administrator.");
        }
        self.tell(self.sender, "The room was created. #help lists the commands.");
        Ok(RoomChange::Changed(Room::new(self.sender, is_private)))
    }

    fn owns_too_many(&self, user: &str) -> bool {
        self.rooms().filter(|(_, room)| room.role_of(user) == Some(Role::Owner)).count()
            >= OWNED_MAX
    }

    fn check_size(&self, room: &Room, user: &str) -> Result<(), Refusal> {
        let is_full = room.role_of(user).is_none() && room.members.len() >= self.policy.members_max;
        if is_full { Err("The room is full.") } else { Ok(()) }
    }

    fn join(&mut self, mut room: Room) -> Result<RoomChange, Refusal> {
        let sender = self.sender;
        match room.role_of(sender) {
            Some(Role::Invited) => {}
            Some(_) => return Err("You are in this room already."),
            None if room.is_private => {
                self.tell_all(&room, Role::Admin, &format!("{sender} has asked to join the room."));
                self.tell(sender, "This room is private. Its admins know that you have asked.");
                return Ok(RoomChange::Unchanged);
            }
            None => self.check_size(&room, sender)?,
        }
        room.set_role(sender, Role::Member);
        self.tell_all(&room, Role::Member, &format!("{sender} has joined the room."));
        Ok(RoomChange::Changed(room))
    }

    fn reject(&mut self, mut room: Room) -> RoomChange {
        let notice = format!("{} has rejected the invitation.", self.sender);
        self.tell(self.sender, &notice);
        self.tell_all(&room, Role::Admin, &notice);
        room.remove(self.sender);
        RoomChange::Changed(room)
    }

    fn known_user(&self, typed: &str) -> Option<String> {
        self.directory.user(command::name_in(typed, self.domain)?, self.domain)
    }

    /// Invites a user, or adds it as a member.
    fn admit(&mut self, mut room: Room, typed: &str, role: Role) -> Result<RoomChange, Refusal> {
        let sender = self.sender;
        if room.role_of(sender) < Some(Role::Admin) {
            return Err("Only the owner and admins may invite or add users.");
        }
        let user = self.known_user(typed).ok_or(NO_USER)?;
        if room.role_of(&user) >= Some(role) {
            return Err("That user is invited, or in the room already.");
        }
        self.check_size(&room, &user)?;
        if role == Role::Invited {
            self.tell(sender, &format!("{user} is invited."));
            self.tell_later(
                &user,
                &format!("{sender} invites you to this room. Send #accept or #reject."),
            );
        } else {
            self.tell_all(&room, Role::Member, &format!("{sender} has added {user} to the room."));
            self.tell_later(
                &user,
                &format!("{sender} has added you to this room. #leave takes you out."),
            );
        }
        room.set_role(&user, role);
        Ok(RoomChange::Changed(room))
    }

    /// The member that a command names. It may be a user that no longer exists.
    fn member(&self, room: &Room, typed: &str) -> Result<(String, Role), Refusal> {
        let named = command::name_in(typed, self.domain).map(str::to_owned);
        let mut names = named.into_iter().chain(self.known_user(typed));
        names.find_map(|name| room.role_of(&name).map(|role| (name, role))).ok_or(NOT_A_MEMBER)
    }

    fn remove(&mut self, mut room: Room, typed: &str) -> Result<RoomChange, Refusal> {
        let (user, role) = self.member(&room, typed)?;
        if room.role_of(self.sender) <= Some(role.max(Role::Member)) {
            return Err(
                "Only the owner and admins may remove a member, and only one with a lower role.",
            );
        }
        room.remove(&user);
        self.tell_later(&user, "You have been removed from the room.");
        self.tell_all(&room, Role::Member, &format!("{} has removed {user}.", self.sender));
        Ok(RoomChange::Changed(room))
    }

    fn modify(&mut self, mut room: Room, typed: &str, role: Role) -> Result<RoomChange, Refusal> {
        if room.role_of(self.sender) != Some(Role::Owner) {
            return Err("Only the owner may change a role.");
        }
        let (user, former) = self.member(&room, typed)?;
        match former {
            Role::Invited => return Err(NOT_A_MEMBER),
            Role::Owner => return Err("To give up the room, make another member its owner."),
            Role::Member | Role::Admin => {}
        }
        if role == Role::Owner {
            if self.owns_too_many(&user) {
                return Err("That user owns too many rooms.");
            }
            room.set_role(self.sender, Role::Admin);
        }
        room.set_role(&user, role);
        self.tell_all(
            &room,
            Role::Member,
            &format!("The role of {user} is {} now.", role.as_str()),
        );
        Ok(RoomChange::Changed(room))
    }

    fn leave(&mut self, mut room: Room) -> Result<RoomChange, Refusal> {
        if room.role_of(self.sender) == Some(Role::Owner) {
            return Err("The owner cannot leave. Send #destroy, or #modify USER owner first.");
        }
        self.tell_all(&room, Role::Member, &format!("{} has left the room.", self.sender));
        room.remove(self.sender);
        Ok(RoomChange::Changed(room))
    }

    fn destroy(&mut self, room: &Room) -> Result<RoomChange, Refusal> {
        if room.role_of(self.sender) != Some(Role::Owner) {
            return Err("Only the owner may destroy the room.");
        }
        self.tell_all(room, Role::Member, "The room has been destroyed.");
        Ok(RoomChange::Destroyed)
    }

    fn list_members(&mut self, room: &Room) -> RoomChange {
        let members = room.members.iter();
        let lines: Vec<_> =
            members.map(|it| format!("{} ({})", it.name, it.role.as_str())).collect();
        self.tell_list("Members:", &lines);
        RoomChange::Unchanged
    }

    fn list_rooms(&mut self) -> RoomChange {
        let is_visible = |room: &Room| !room.is_private || room.role_of(self.sender).is_some();
        let visible = self.rooms().filter(|(_, room)| is_visible(room));
        let lines: Vec<String> = visible.map(|(name, _)| name.to_owned()).collect();
        self.tell_list(if lines.is_empty() { "There are no rooms." } else { "Rooms:" }, &lines);
        RoomChange::Unchanged
    }
}
