//! `sbcctl users`: the users who may register. Passwords become HA1 values here and are never sent.

mod import;
mod sheet;

use std::io::{BufRead, IsTerminal};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Subcommand, ValueEnum};
use nix::sys::termios::{self, LocalFlags, SetArg};
use sbc_base::secret::Secret;
use sbc_files::tables::Text;
use sbc_lists::users::{Edit, Row, change, rows};
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::users_client::UsersClient;
use sbc_routing::registrar::UserSettings;
use sbc_sip::digest::Algorithm;
use tonic::transport::Channel;

use super::change::show_change;
use super::run::{Done, show};
use super::{Failure, client, output};

#[derive(Subcommand)]
pub(super) enum Users {
    /// Add a user; the password is asked for, or read from standard input.
    Add {
        /// The name, with its domain if that is a tenant: `100@b.example`.
        name: String,
        #[command(flatten)]
        how: How,
        /// Address of record, `user` or `user@domain`. Default: the user name at any domain.
        #[arg(long = "address")]
        addresses: Vec<String>,
        /// A DID or other alias that rings the first address.
        #[arg(long = "alias")]
        aliases: Vec<String>,
        /// The number that carriers and PBXs see when the user calls.
        #[arg(long)]
        caller_id: Option<String>,
        /// The number of shared line appearances on the user's phones.
        #[arg(long, default_value_t = 0)]
        appearances: u32,
    },
    /// Show or change a user's call settings, addresses, aliases, caller ID and shared line
    /// appearances.
    Set {
        /// Name, number or address of record.
        user: String,
        #[command(flatten)]
        details: Details,
        #[command(flatten)]
        settings: Settings,
    },
    /// Change a user's password.
    Passwd {
        name: String,
        #[command(flatten)]
        how: How,
    },
    /// Remove a user; its registrations end.
    Remove {
        name: String,
        #[command(flatten)]
        location: UsersLocation,
    },
    /// The users that the node knows, or those of a file.
    List {
        /// Only users whose name, address, alias or caller ID contains this, in any letter case.
        #[arg(default_value = "")]
        filter: String,
        /// Maximum number of users; 0 for all.
        #[arg(long, default_value_t = 1_000)]
        limit: u32,
        #[command(flatten)]
        location: UsersLocation,
    },
    /// Add the users of a table (CSV): columns `name` and `password`, or `md5` and `sha256` as in
    /// an export. Further columns are `addresses`, `aliases` and `realm`. Existing users stay
    /// unchanged, unless `--replace` is given.
    Import(import::Import),
    /// Print the users of the cluster and of the users file as CSV. The output contains HA1 hashes:
    /// protect it like passwords.
    Export {
        #[command(flatten)]
        location: UsersLocation,
    },
}

/// The names of a user; those that are not given stay.
#[derive(clap::Args)]
pub(super) struct Details {
    /// Replace the addresses of record; `off` restores the default, the user name at any domain.
    #[arg(long = "address")]
    addresses: Vec<String>,
    /// Replace the aliases; `off` for none.
    #[arg(long = "alias")]
    aliases: Vec<String>,
    /// The number that carriers and PBXs see; `off` for none.
    #[arg(long)]
    caller_id: Option<String>,
    /// The number of shared line appearances on the user's phones; 0 for none.
    #[arg(long)]
    appearances: Option<u32>,
}

impl Details {
    /// `None` if no option is given.
    fn request(self, name: &str) -> Option<pb::ChangeUserRequest> {
        let has_lists = !self.addresses.is_empty() || !self.aliases.is_empty();
        if !has_lists && self.caller_id.is_none() && self.appearances.is_none() {
            return None;
        }
        let list = |given: Vec<String>| {
            let items = given.iter().filter(|item| !is_off(item)).cloned().collect();
            (!given.is_empty()).then_some(pb::UserAddresses { items })
        };
        Some(pb::ChangeUserRequest {
            name: name.to_owned(),
            addresses: list(self.addresses),
            aliases: list(self.aliases),
            caller_id: self.caller_id.map(empty_if_off),
            appearances: self.appearances,
            ..pb::ChangeUserRequest::default()
        })
    }
}

fn is_off(value: &str) -> bool {
    value.eq_ignore_ascii_case("off")
}

fn empty_if_off(value: String) -> String {
    if is_off(&value) { String::new() } else { value }
}

/// Settings of a user; those that are not given stay.
#[derive(clap::Args)]
pub(super) struct Settings {
    /// Forward all calls to this number or user; `off` ends the forwarding.
    #[arg(long, value_name = "TO")]
    forward: Option<String>,
    /// Forward calls while the user is busy or declines.
    #[arg(long, value_name = "TO")]
    forward_busy: Option<String>,
    /// Forward calls that are not answered within the ring time.
    #[arg(long, value_name = "TO")]
    forward_no_answer: Option<String>,
    /// Forward calls while no phone of the user is registered.
    #[arg(long, value_name = "TO")]
    forward_offline: Option<String>,
    /// Do not ring the phones.
    #[arg(long, value_enum)]
    do_not_disturb: Option<Switch>,
    /// The ring time in seconds; 0 uses the ring time of the phones' trunk.
    #[arg(long, value_name = "SECONDS")]
    ring_time: Option<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Switch {
    On,
    Off,
}

impl Settings {
    fn request(self, user: String) -> pb::SetUserRequest {
        let target = |to: Option<String>| to.map(empty_if_off);
        pb::SetUserRequest {
            user,
            forward: target(self.forward),
            forward_busy: target(self.forward_busy),
            forward_no_answer: target(self.forward_no_answer),
            forward_offline: target(self.forward_offline),
            do_not_disturb: self.do_not_disturb.map(|switch| switch == Switch::On),
            ring_s: self.ring_time,
        }
    }
}

/// The users file.
#[derive(clap::Args)]
pub(super) struct UsersLocation {
    /// Work on this users file directly, without a node.
    #[arg(long)]
    file: Option<PathBuf>,
}

#[derive(clap::Args)]
pub(super) struct How {
    #[command(flatten)]
    location: UsersLocation,
    /// The realm of the users in --file. Not needed with a node.
    #[arg(long, requires = "file")]
    realm: Option<String>,
    /// The digest algorithms to store an HA1 for. Default: the same as the existing users, or both
    /// for the first user. An added algorithm is offered to all phones, and some phones (libre 1.1)
    /// fail on SHA-256.
    #[arg(long, value_enum, value_delimiter = ',')]
    algorithms: Vec<Hash>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Hash {
    Md5,
    Sha256,
}

impl How {
    /// The HA1 values for MD5 and SHA-256. `offered` are the algorithms of the other users.
    fn ha1(
        &self,
        offered: &[Hash],
        name: &str,
        realm: &str,
        password: &str,
    ) -> (Option<String>, Option<String>) {
        let chosen = if self.algorithms.is_empty() { offered } else { &self.algorithms };
        let of = |hash, algorithm: Algorithm| {
            let is_chosen = chosen.is_empty() || chosen.contains(&hash);
            is_chosen.then(|| algorithm.ha1(name, realm, password))
        };
        (of(Hash::Md5, Algorithm::Md5), of(Hash::Sha256, Algorithm::Sha256))
    }
}

impl Users {
    fn file(&self) -> Option<&PathBuf> {
        match self {
            Users::Add { how, .. } | Users::Passwd { how, .. } => how.location.file.as_ref(),
            Users::Import(import) => import.how.location.file.as_ref(),
            Users::Remove { location, .. }
            | Users::List { location, .. }
            | Users::Export { location } => location.file.as_ref(),
            // `users set` has no `--file`: in a file, the settings are part of the user's line.
            Users::Set { .. } => None,
        }
    }
}

/// Runs a command on a file, without a node; `None` if no file is given.
pub(super) fn local(command: &Users, json: bool) -> Option<Done> {
    let file = command.file()?;
    let changed = |edit| change(file, &edit, |_| Ok(())).map_err(|e| refused(&e));
    Some(match command {
        Users::Add { name, how, addresses, aliases, caller_id, appearances } => {
            Realms::of_file(file, how).and_then(|realms| user(name, how, &realms)).and_then(|row| {
                let (addresses, aliases) = (addresses.clone(), aliases.clone());
                let caller_id = caller_id.clone();
                let appearances = *appearances;
                changed(Edit::Add(Row { addresses, aliases, caller_id, appearances, ..row }))
            })
        }
        Users::Passwd { name, how } => Realms::of_file(file, how)
            .and_then(|realms| user(name, how, &realms))
            .and_then(|row| changed(Edit::Passwd(row))),
        Users::Remove { name, .. } => changed(Edit::Remove(name.clone())),
        Users::List { filter, limit, .. } => list_file(file, filter, *limit, json),
        Users::Set { .. } => return None,
        Users::Export { .. } => sheet::export(file),
        Users::Import(import) => import.to_file(file, json),
    })
}

pub(super) async fn run(channel: Channel, command: Users, json: bool) -> Done {
    let mut client = client!(UsersClient, channel.clone());
    match command {
        Users::List { filter, limit, .. } => {
            let reply = super::lists::users(channel, filter, limit).await?;
            show(json, &reply, |reply| list(reply, "user list"))
        }
        Users::Remove { name, .. } => {
            let reply = client.remove(pb::RemoveUserRequest { name }).await?;
            show_change(json, &reply, |reply| {
                println!("removed");
                reply.notes.iter().for_each(|note| eprintln!("note: {note}"));
            })
        }
        Users::Add { name, how, addresses, aliases, caller_id, appearances } => {
            let row = user(&name, &how, &Realms::of(&mut client).await?)?;
            let row = Row { addresses, aliases, caller_id, appearances, ..row };
            put(&mut client, row, true, json).await
        }
        Users::Passwd { name, how } => {
            let row = user(&name, &how, &Realms::of(&mut client).await?)?;
            put(&mut client, row, false, json).await
        }
        Users::Set { user, details, settings } => {
            let Some(change) = details.request(&user) else {
                let reply = client.set(settings.request(user)).await?;
                return show_change(json, &reply, |settings| println!("{}", phrase(settings)));
            };
            let settings = Some(settings.request(user));
            let reply = client.change(pb::ChangeUserRequest { settings, ..change }).await;
            let reply = reply.map_err(|status| match status.code() {
                tonic::Code::Unimplemented => refused(&NOT_IN_PLACE),
                _ => status.into(),
            })?;
            show_change(json, &reply, |reply| {
                println!("changed");
                crate::output::warnings(&reply.warnings);
            })
        }
        Users::Import(import) => import.to_node(&mut client, json).await,
        Users::Export { .. } => export(channel).await,
    }
}

const NOT_IN_PLACE: &str = "the node runs an earlier release, which changes no user in place";

async fn export(channel: Channel) -> Done {
    let reply = client!(UsersClient, channel.clone()).export(pb::ExportUsersRequest {}).await;
    let mut users = match reply {
        Ok(users) => users.into_inner(),
        Err(status) if status.code() == tonic::Code::Unimplemented => {
            let file = client::file_of(channel, "registrar", "users-file").await?;
            let why = "the node runs an earlier release, which exports only a users file";
            eprintln!("note: {why}");
            return sheet::export(&file.ok_or_else(|| refused(&"the node has no users file"))?);
        }
        Err(status) => return Err(status.into()),
    };
    let mut rows = Vec::new();
    while let Some(user) = users.message().await? {
        rows.push(row_of(user));
    }
    sheet::print(&rows)
}

/// The realms of the users of a node or a file.
struct Realms {
    own: String,
    /// Each domain has its own realm; empty if they share one.
    tenants: Vec<String>,
    /// The algorithms of their challenges.
    offered: Vec<Hash>,
}

impl Realms {
    async fn of(client: &mut UsersClient<Channel>) -> Result<Realms, Failure> {
        let request = pb::ListUsersRequest { limit: 1, ..Default::default() };
        let reply = client.list(request).await?.into_inner();
        if reply.realm.is_empty() {
            return Err(refused(&"`auth` is off, so the registrar has no users to edit"));
        }
        let offered = reply.algorithms.iter().filter_map(|word| match word.as_str() {
            "MD5" | "MD5-sess" => Some(Hash::Md5),
            "SHA-256" | "SHA-256-sess" => Some(Hash::Sha256),
            _ => None,
        });
        Ok(Realms { offered: offered.collect(), own: reply.realm, tenants: reply.tenants })
    }

    fn of_file(file: &Path, how: &How) -> Result<Realms, Failure> {
        let own = how.realm.clone().ok_or_else(|| refused(&"--file needs --realm"))?;
        // The change reports a file that cannot be read.
        let text = std::fs::read(file).ok().and_then(|bytes| Text::of(bytes).ok());
        let known = text.map(|text| rows(&text).0).unwrap_or_default();
        let mut offered = Vec::new();
        offered.extend(known.iter().any(|(_, row)| row.md5.is_some()).then_some(Hash::Md5));
        offered.extend(known.iter().any(|(_, row)| row.sha256.is_some()).then_some(Hash::Sha256));
        Ok(Realms { own, tenants: Vec::new(), offered })
    }

    /// The name of a user and its realm.
    fn named(&self, name: &str) -> Result<(String, String), Failure> {
        if self.tenants.is_empty() {
            return Ok((name.to_owned(), self.own.clone()));
        }
        let given = name.rsplit_once('@');
        let known = given.and_then(|(name, domain)| {
            let own = self.tenants.iter().find(|own| own.eq_ignore_ascii_case(domain))?;
            Some((name.to_owned(), own.clone()))
        });
        known.ok_or_else(|| {
            refused(&format!(
                "name the user with its domain: NAME@{}",
                self.tenants.join(" or NAME@")
            ))
        })
    }
}

fn request(row: Row, create: bool) -> pb::PutUserRequest {
    let UserSettings { always, busy, no_answer, offline, do_not_disturb, ring } = row.settings;
    let settings = pb::SetUserRequest {
        user: String::new(),
        forward: always.map(String::from),
        forward_busy: busy.map(String::from),
        forward_no_answer: no_answer.map(String::from),
        forward_offline: offline.map(String::from),
        do_not_disturb: do_not_disturb.then_some(true),
        ring_s: ring.and_then(|ring| u32::try_from(ring.as_secs()).ok()),
    };
    pb::PutUserRequest {
        name: row.name,
        ha1_md5: row.md5.unwrap_or_default(),
        ha1_sha256: row.sha256.unwrap_or_default(),
        addresses: row.addresses,
        aliases: row.aliases,
        create,
        realm: row.realm,
        caller_id: row.caller_id.unwrap_or_default(),
        appearances: row.appearances,
        settings: Some(settings),
    }
}

fn row_of(user: pb::PutUserRequest) -> Row {
    let given = |text: String| Some(text).filter(|text| !text.is_empty());
    let target = |to: Option<String>| to.and_then(given).map(String::into_boxed_str);
    let settings = user.settings.unwrap_or_default();
    let ring_s = settings.ring_s.filter(|seconds| *seconds > 0);
    Row {
        name: user.name,
        realm: user.realm,
        md5: given(user.ha1_md5),
        sha256: given(user.ha1_sha256),
        addresses: user.addresses,
        aliases: user.aliases,
        caller_id: given(user.caller_id),
        appearances: user.appearances,
        settings: UserSettings {
            always: target(settings.forward),
            busy: target(settings.forward_busy),
            no_answer: target(settings.forward_no_answer),
            offline: target(settings.forward_offline),
            do_not_disturb: settings.do_not_disturb.unwrap_or(false),
            ring: ring_s.map(|seconds| Duration::from_secs(seconds.into())),
        },
    }
}

/// The settings of a user in words.
fn phrase(settings: &pb::UserSettings) -> String {
    let forwards = [
        ("all calls", &settings.forward),
        ("busy", &settings.forward_busy),
        ("no answer", &settings.forward_no_answer),
        ("offline", &settings.forward_offline),
    ];
    let forwards = forwards.into_iter().filter(|(_, to)| !to.is_empty());
    let mut parts: Vec<String> = forwards.map(|(when, to)| format!("{when} to {to}")).collect();
    if settings.do_not_disturb {
        parts.push("do not disturb".to_owned());
    }
    if settings.ring_s > 0 {
        parts.push(format!("rings for {} s", settings.ring_s));
    }
    if parts.is_empty() { "the phones ring".to_owned() } else { parts.join(", ") }
}

async fn put(client: &mut UsersClient<Channel>, row: Row, create: bool, json: bool) -> Done {
    let reply = client.put(request(row, create)).await?;
    show_change(json, &reply, |reply| {
        println!("{}", if create { "added" } else { "changed" });
        crate::output::warnings(&reply.warnings);
    })
}

fn refused(why: &impl ToString) -> Failure {
    Failure::Refused(why.to_string())
}

/// Asks for a password, and returns the user with its HA1 values.
fn user(name: &str, how: &How, realms: &Realms) -> Result<Row, Failure> {
    let (name, realm) = realms.named(name)?;
    let (md5, sha256) = how.ha1(&realms.offered, &name, &realm, password(&name)?.expose());
    let row = Row { name, realm, md5, sha256, ..Row::default() };
    row.check().map_err(|e| refused(&e))?;
    Ok(row)
}

/// Reads a password: twice and without echo from a terminal, or else the first line of standard
/// input.
pub(crate) fn password(name: &str) -> Result<Secret, Failure> {
    if !std::io::stdin().is_terminal() {
        return line();
    }
    let hidden = Hidden::new().map_err(|e| refused(&e))?;
    let first = hidden.ask(&format!("Password of {name}: "))?;
    let again = hidden.ask("Once more: ")?;
    match first == again {
        true => Ok(first),
        false => Err(refused(&"the two are not the same")),
    }
}

fn line() -> Result<Secret, Failure> {
    let mut text = String::new();
    std::io::stdin().lock().read_line(&mut text).map_err(|e| refused(&e))?;
    match text.trim_end_matches(['\r', '\n']) {
        "" => Err(refused(&"an empty password")),
        text => Ok(Secret::new(text)),
    }
}

/// The terminal without echo, until dropped.
struct Hidden(termios::Termios);

impl Hidden {
    fn new() -> nix::Result<Hidden> {
        let stdin = std::io::stdin();
        let before = termios::tcgetattr(&stdin)?;
        let mut quiet = before.clone();
        // An interrupt would leave the terminal without echo, so Ctrl-C is read as a character.
        quiet.local_flags.remove(LocalFlags::ECHO | LocalFlags::ISIG);
        quiet.local_flags.insert(LocalFlags::ECHONL);
        termios::tcsetattr(&stdin, SetArg::TCSAFLUSH, &quiet)?;
        Ok(Hidden(before))
    }

    fn ask(&self, prompt: &str) -> Result<Secret, Failure> {
        crate::terminal::prompt(prompt);
        let text = line()?;
        match text.expose().contains('\u{3}') {
            true => Err(refused(&"interrupted")),
            false => Ok(text),
        }
    }
}

impl Drop for Hidden {
    fn drop(&mut self) {
        // Nothing can be done if the terminal is gone.
        let _ = termios::tcsetattr(std::io::stdin(), SetArg::TCSAFLUSH, &self.0);
    }
}

/// `location` names where the users are kept that are not in the configuration.
fn list(reply: &pb::ListUsersReply, location: &str) {
    let mut table = output::table(&["user", "addresses", "aliases", "ha1", "from", "calls"]);
    for user in &reply.users {
        table.add_row([
            user.name.as_str(),
            &user.addresses.join(" "),
            &user.aliases.join(" "),
            // Groups, queues and slots have no password.
            &if user.kind.is_empty() {
                user.algorithms.join(" ")
            } else {
                format!("({})", user.kind)
            },
            if user.fixed { "configuration" } else { location },
            &user.settings.as_ref().map(phrase).unwrap_or_default(),
        ]);
    }
    table.print();
    match reply.tenants.is_empty() {
        true => println!("{} users, realm \"{}\"", reply.total, reply.realm),
        false => println!("{} users of {}", reply.total, reply.tenants.join(", ")),
    }
}

/// A file as a list, for `--file`.
fn list_file(file: &Path, filter: &str, limit: u32, json: bool) -> Done {
    let text = std::fs::read(file).map_err(|e| e.to_string()).and_then(Text::of);
    let text = text.map_err(|e| refused(&format!("{}: {e}", file.display())))?;
    let (rows, faults) = rows(&text);
    let mut reply = pb::ListUsersReply::default();
    for (_, row) in rows.into_iter().filter(|(_, row)| row.name.contains(filter)) {
        reply.total += 1;
        reply.realm = row.realm;
        if reply.users.len() < super::lists::rows(limit) {
            let has = [("MD5", row.md5.is_some()), ("SHA-256", row.sha256.is_some())];
            reply.users.push(pb::UserEntry {
                name: row.name,
                addresses: row.addresses,
                aliases: row.aliases,
                algorithms: has.iter().filter(|(_, has)| *has).map(|(a, _)| (*a).into()).collect(),
                fixed: false,
                caller_id: row.caller_id.unwrap_or_default(),
                appearances: row.appearances,
                ..pb::UserEntry::default()
            });
        }
    }
    show(json, &reply, |reply| list(reply, "file"))?;
    let lines: Vec<String> = faults.lines().map(|l| format!("{}: {l}", file.display())).collect();
    if lines.is_empty() { Ok(()) } else { Err(refused(&lines.join("\n"))) }
}
