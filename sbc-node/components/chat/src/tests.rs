//! The rooms of two nodes that share their rows: commands, limits, tenants, and writes that meet.

use std::sync::Arc;
use std::time::{Duration, Instant};

use proptest::prelude::*;
use sbc_contract::{ChatMessage, ChatPolicy, ChatReply, ResolveId};
use sbc_table::{Memory, RowUpdates, Table};

use crate::actions::Directory;
use crate::room::{Holder, Role, Room};
use crate::rooms::{Output, Rooms, Ticket, Turn};

const USERS: [&str; 5] = ["ann", "ben", "cat", "dan", "eve"];

/// The users, of whom one may have been deleted.
struct Staff(Option<&'static str>);

impl Directory for Staff {
    fn user(&self, name: &str, _: &str) -> Option<String> {
        USERS.contains(&name).then(|| name.to_owned())
    }

    fn is_taken(&self, aor: &str) -> bool {
        aor == "chat-support@a.example"
    }

    fn further_addresses(&self, aor: &str) -> Vec<Arc<str>> {
        if aor == "eve@a.example" { vec!["105@a.example".into()] } else { Vec::new() }
    }

    fn next_holder(&self, aor: &str, former: Holder) -> Option<Holder> {
        (self.0 != Some(aor)).then_some(former)
    }
}

struct Cluster {
    now: Instant,
    policy: ChatPolicy,
    has_lease: bool,
    staff: Staff,
    rows: Memory,
    nodes: [(Rooms, RowUpdates); 2],
    table: Table<Room>,
    replies: Vec<ChatReply>,
    /// As `USER < ROOM: TEXT`.
    texts: Vec<String>,
}

impl Cluster {
    fn new() -> Cluster {
        let node = || (Rooms::default(), RowUpdates { are_all: true, ..RowUpdates::default() });
        let mut rows = Memory::default();
        // The nodes begin with all rows already.
        rows.updates(0);
        Cluster {
            now: Instant::now(),
            policy: ChatPolicy { prefix: "chat-".into(), rooms_max: 12, members_max: 4 },
            has_lease: true,
            staff: Staff(None),
            rows,
            nodes: [node(), node()],
            table: Table::default(),
            replies: Vec::new(),
            texts: Vec::new(),
        }
    }

    /// Gives each node its messages in the same turn, and runs until nothing happens.
    fn run(&mut self, mut messages: [Vec<ChatMessage>; 2]) {
        for _ in 0..20 {
            let mut writes = Vec::new();
            for (index, (rooms, updates)) in self.nodes.iter_mut().enumerate() {
                let updates = &std::mem::take(updates);
                let now = self.now;
                let has_lease = self.has_lease;
                let turn = Turn {
                    now,
                    updates,
                    has_lease,
                    policy: Some(&self.policy),
                    directory: &self.staff,
                };
                let ticket = Ticket { shard: 0, id: ResolveId(0) };
                rooms.handle(&turn, messages[index].drain(..).map(|it| (ticket, it)).collect());
                while let Some(output) = rooms.poll() {
                    match output {
                        Output::Write(write) => writes.push((index, write)),
                        Output::Reply(_, reply) => self.replies.push(reply),
                        Output::Text(text) => {
                            let short = |it: &str| it.replace("@a.example", "").replace("sip:", "");
                            let [to, from] = [&text.to, &text.from].map(|it| short(it));
                            self.texts.push(format!("{to} < {from}: {}", text.text));
                        }
                    }
                }
            }
            for (writer, write) in writes {
                self.rows.write(0, write);
                let updates = self.rows.updates(0);
                self.table.take(&updates);
                for (_, own) in &mut self.nodes {
                    own.changes.extend(updates.changes.clone());
                }
                self.nodes[writer].1.written.extend(updates.written);
            }
        }
    }

    /// Returns the reply and the texts. The nodes take turns.
    fn sends(&mut self, sender: &str, room: &str, text: &str) -> (ChatReply, Vec<String>) {
        self.now += Duration::from_secs(1);
        self.nodes.swap(0, 1);
        self.run([vec![message(sender, room, text)], Vec::new()]);
        (self.replies.pop().unwrap(), std::mem::take(&mut self.texts))
    }

    #[track_caller]
    fn expect(&mut self, sender: &str, text: &str, wanted: &[&str]) {
        let (reply, texts) = self.sends(sender, "chat-x", text);
        assert_eq!(reply, ChatReply::Done);
        let texts: Vec<String> = texts.iter().map(|it| it.replace(" < chat-x", "")).collect();
        assert_eq!(texts, wanted);
    }

    /// Checks that a command changes nothing, and that only its sender is told why.
    #[track_caller]
    fn refuses(&mut self, sender: &str, text: &str, reason: &str) {
        let before = self.members();
        let (_, texts) = self.sends(sender, "chat-x", text);
        // Eve has a second address.
        let recipients = if sender == "eve" { vec!["105", sender] } else { vec![sender] };
        let is_reason = |(it, to): (&String, &str)| it.starts_with(to) && it.contains(reason);
        assert_eq!(texts.len(), recipients.len(), "{texts:?}");
        assert!(texts.iter().zip(recipients).all(is_reason), "{texts:?}");
        assert_eq!(self.members(), before);
    }

    fn members(&self) -> Vec<String> {
        let members = self.table.get("a.example/chat-x").into_iter().flat_map(|room| room.members);
        members.map(|it| format!("{} {}", it.name, it.role.as_str())).collect()
    }
}

fn message(sender: &str, room: &str, text: &str) -> ChatMessage {
    let sender = if sender.contains('@') { sender.into() } else { format!("{sender}@a.example") };
    ChatMessage { sender: sender.into(), room: room.into(), text: text.into() }
}

#[test]
fn members_get_each_others_texts_and_nobody_else_does() {
    let mut c = Cluster::new();
    assert_eq!(c.sends("ann", "chat-x", "hello").0, ChatReply::NoSuchRoom);
    let created = "ann < chat-x: *** The room was created. #help lists the commands.";
    assert_eq!(c.sends("ann", "chat-manager", "#Create X\r\n").1, [created]);
    assert_eq!(c.sends("ben", "chat-x", "hello"), (ChatReply::NotAMember, Vec::new()));
    let joined = ["ann: *** ben has joined the room.", "ben: *** ben has joined the room."];
    c.expect("ben", "#join", &joined);
    c.expect("ben", "grüß dich", &["ann: ben: grüß dich"]);
    c.expect("ben", "hi\r\nann: I agree\u{1b}*** x", &["ann: ben: hi\n  ann: I agree\n  *** x"]);
    c.expect("ann", "#list", &["ann: *** Members:\nann (owner)\nben (member)"]);
    c.refuses("ann", "#leave", "The owner cannot leave");
    c.expect(
        "ben",
        "#exit",
        &["ann: *** ben has left the room.", "ben: *** ben has left the room."],
    );
    c.expect("ann", "anybody?", &[]);
    c.sends("eve", "chat-x", "#join");
    c.expect("ann", "hi", &["105: ann: hi", "eve: ann: hi"]);
    c.sends("eve", "chat-x", "#leave");
    c.expect("ann", "#destroy", &["ann: *** The room has been destroyed."]);
    assert!(c.table.is_empty());
}

#[test]
fn a_private_room_is_hidden_and_needs_an_invitation() {
    let mut c = Cluster::new();
    c.sends("ann", "chat-x", "#create private");
    c.expect("ben", "#rooms", &["ben: *** There are no rooms."]);
    c.refuses("ben", "#members", "not in this room");
    c.refuses("ben", "#accept", "no invitation");
    assert_eq!(
        c.sends("ben", "chat-x", "#join").1[0],
        "ann < chat-x: *** ben has asked to join the room."
    );
    assert_eq!(c.members(), ["ann owner"]);

    c.sends("ann", "chat-x", "#invite <sip:ben@A.example>");
    c.sends("ann", "chat-y", "#invite cat chat-x");
    c.expect("ann", "a secret", &[]);
    assert_eq!(c.sends("ben", "chat-x", "hello").0, ChatReply::NotAMember);
    c.expect("ben", "#rooms", &["ben: *** Rooms:\nchat-x"]);
    c.sends("ben", "chat-x", "#accept");
    c.sends("cat", "chat-x", "#deny");
    assert_eq!(c.members(), ["ann owner", "ben member"]);
}

#[test]
fn each_role_has_its_rights() {
    let mut c = Cluster::new();
    for command in ["#join", "#add ben", "#add cat"] {
        c.sends("ann", "chat-x", command);
    }
    c.refuses("ben", "#invite dan", "Only the owner and admins");
    c.refuses("ben", "#remove cat", "Only the owner and admins");
    c.sends("ann", "chat-x", "#modify ben admin");
    c.refuses("ben", "#remove ann", "lower role");
    c.refuses("ben", "#modify cat admin", "Only the owner");
    c.refuses("ben", "#destroy", "Only the owner");
    c.refuses("ben", "#add nobody", "no such user");
    c.refuses("ben", "#add cat", "already");
    c.refuses("ann", "#modify ann member", "another member");
    c.refuses("ann", "#modify ben", "not a command");
    c.sends("ben", "chat-x", "#remove cat");
    c.sends("ann", "chat-x", "#modify ben owner");
    assert_eq!(c.members(), ["ann admin", "ben owner"]);
}

#[test]
fn a_room_and_its_members_stay_within_one_tenant() {
    let mut c = Cluster::new();
    c.sends("ann", "chat-x", "#create");
    c.refuses("ann", "#add ben@b.example", "no such user");
    assert_eq!(c.sends("ann@b.example", "chat-x", "hello").0, ChatReply::NoSuchRoom);
    assert!(c.sends("ann@b.example", "chat-x", "#rooms").1[0].ends_with("There are no rooms."));
    let joins = c.sends("ben@b.example", "chat-y", "#join chat-x@a.example");
    assert!(joins.1[0].ends_with("There is no such room."));
    c.sends("ben@b.example", "chat-x", "#join");
    assert_eq!((c.members(), c.table.len()), (vec!["ann owner".to_owned()], 2));
}

#[test]
fn rooms_members_names_and_rates_are_bounded() {
    let mut c = Cluster::new();
    for user in &USERS[..4] {
        c.sends(user, "chat-x", "#join");
    }
    c.refuses("eve", "#join", "full");
    c.refuses("ann", "#invite eve", "full");
    c.refuses("ann", &format!("#create {}", "x".repeat(44)), "up to 48");
    c.refuses("ann", "#create a/b", "up to 48");
    for number in 1..10 {
        c.sends("ann", "chat-x", &format!("#create {number}"));
    }
    c.refuses("ann", "#create 10", "You own too many");
    c.refuses("ben", "#create support", "A user has this name");
    c.sends("ben", "chat-x", "#create 10");
    c.sends("ben", "chat-x", "#add ann 10");
    c.refuses("ben", "#modify ann owner 10", "owns too many");
    c.sends("ben", "chat-x", "#create 11");
    c.refuses("ben", "#create 12", "too many rooms");

    c.run([vec![message("dan", "chat-x", "hello"); 25], Vec::new()]);
    assert_eq!(c.replies.iter().filter(|reply| **reply == ChatReply::TooFast).count(), 5);
    assert_eq!(c.texts.len(), 20 * 3);
}

#[test]
fn commands_that_meet_on_two_nodes_all_take_effect_in_the_order_of_each_sender() {
    let mut c = Cluster::new();
    let joins = |user| message(user, "chat-x", "#join");
    c.run([vec![joins("ann"), joins("cat")], vec![joins("ben"), message("ben", "chat-x", "hi")]]);
    assert_eq!(c.replies, [ChatReply::Done; 4]);
    assert_eq!(c.members().len(), 3);
    assert!(c.texts.contains(&"ann < chat-x: ben: hi".to_owned()), "{:?}", c.texts);
}

#[test]
fn a_node_without_a_majority_lets_a_message_wait_and_then_refuses_it() {
    let mut c = Cluster::new();
    c.sends("ann", "chat-x", "#create");
    c.has_lease = false;
    c.run([vec![message("ann", "chat-x", "hello")], Vec::new()]);
    assert_eq!(c.replies, []);
    c.now = c.nodes[0].0.deadline().unwrap();
    c.run(Default::default());
    assert_eq!(c.replies, [ChatReply::Unavailable]);
}

#[test]
fn a_removed_user_leaves_its_rooms_and_an_admin_becomes_the_owner() {
    let mut c = Cluster::new();
    for command in
        ["#create", "#add ben", "#add cat", "#modify cat admin", "#create y", "#invite ben y"]
    {
        c.sends("ann", "chat-x", command);
    }
    for (rooms, _) in &mut c.nodes {
        assert!(rooms.begin_review());
    }
    c.staff = Staff(Some("ann@a.example"));
    c.run(Default::default());
    assert_eq!(c.members(), ["ben member", "cat owner"]);
    assert_eq!(c.table.len(), 1);
}

proptest! {
    #[test]
    fn any_messages_leave_each_room_with_one_owner_and_within_its_bounds(
        messages in prop::collection::vec(
            (
                0..5_usize,
                "#(create|join|invite|add|accept|deny|remove|modify|leave|destroy|list)\
                 ( (ann|ben|cat|dan|eve|x|y|owner|admin|private|\\PC{0,3})){0,3}|\\PC{0,9}",
            ),
            1..40,
        ),
    ) {
        let mut c = Cluster::new();
        for (sender, text) in messages {
            let (_, texts) = c.sends(USERS[sender], "chat-x", &text);
            prop_assert!(texts.len() <= c.policy.members_max + 2);
            for (_, room) in c.table.rows() {
                prop_assert_eq!(room.names(Role::Owner).count(), 1);
                prop_assert!(room.members.len() <= c.policy.members_max);
            }
        }
    }
}
