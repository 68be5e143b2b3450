//! The form of a user of the cluster or of the users file. A password becomes HA1 values here.

use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::users_client::UsersClient;
use sbc_sip::digest::Algorithm;
use tonic::Status;

use super::field::{Field, Kind, NAME, Values};
use super::notation::parties;
use super::{Original, Refusal, SAVE_WITHIN, Subject};
use crate::ask::{Ask, rpc};

pub(crate) struct User;

impl Subject for User {
    const NOUN: &'static str = "user";
    const PATH: &'static str = "/edit/user";
    const LIST: &'static str = "/users";
    const FIELDS: &'static [Field] = &[
        Field::text(NAME, "Name", "With its domain if domains are tenants: `100@b.example`")
            .begins("Account"),
        Field::text("password", "Password", "Leave empty to keep the stored password.")
            .of(Kind::Password),
        Field::text("address", "Addresses", "Default: the user name at any domain."),
        Field::text("alias", "DIDs and aliases", "Numbers that ring the user: `+49305551234, 10`"),
        Field::text("caller-id", "Caller ID", "The number that carriers and PBXs see."),
        Field::text("appearances", "Shared line appearances", "Up to 24. Empty: no shared line."),
        Field::text("forward", "Forward all calls to", "A number or a user.").begins("Forwarding"),
        Field::text("forward-busy", "Forward if busy to", ""),
        Field::text("forward-no-answer", "Forward if not answered to", ""),
        Field::text("forward-offline", "Forward if offline to", ""),
        Field::text(
            "ring",
            "Ring time",
            "5 to 600 seconds. Default: the ring time of the phones' trunk.",
        ),
        Field::text("do-not-disturb", "Do not disturb", "").of(Kind::Checkbox),
    ];
    const TENANT_FIELDS: Option<&'static [Field]> = Some(Self::FIELDS);

    async fn read(ask: &Ask, name: &str) -> Result<Original, Status> {
        let user = find(ask, name).await?;
        if user.fixed {
            let why = format!("user {name} is a `[[user]]` of the configuration: change it there");
            return Err(Status::failed_precondition(why));
        }
        Ok(Original { values: values_of(user), ..Original::default() })
    }

    async fn defaults(ask: &Ask) -> Result<Values, Status> {
        first_users(ask).await.map(|_| Values::default())
    }

    async fn save(
        ask: &Ask,
        typed: &Values,
        stored: Option<&Original>,
    ) -> Result<Vec<String>, Refusal> {
        // A DID such as `+49 30 555103` would otherwise become three aliases.
        if let Some(number) = parties(typed.get("alias")).iter().find(|it| it.contains(' ')) {
            let why = format!("write {number:?} without spaces, and separate numbers with commas");
            return Err(Refusal::Field("alias", why));
        }
        match stored {
            Some(stored) => change(ask, typed, &stored.values).await,
            None => add(ask, typed).await,
        }
    }

    async fn remove(ask: &Ask, _: &Values, stored: &Original) -> Result<Vec<String>, Refusal> {
        let request = pb::RemoveUserRequest { name: stored.values.get(NAME).to_owned() };
        ask.patiently(rpc!(UsersClient.remove(request)), SAVE_WITHIN).await?;
        Ok(Vec::new())
    }
}

/// The filter of the list also finds users that have the name as a part of theirs.
async fn find(ask: &Ask, name: &str) -> Result<pb::UserEntry, Status> {
    let mut offset = 0_u32;
    loop {
        let request = pb::ListUsersRequest { limit: 0, filter: name.to_owned(), offset };
        let reply = ask.read(rpc!(UsersClient.list(request))).await?;
        let rows = u32::try_from(reply.users.len()).unwrap_or(u32::MAX);
        offset = offset.saturating_add(rows);
        if let Some(user) = reply.users.into_iter().find(|user| user.name == name) {
            return Ok(user);
        }
        if rows == 0 || u64::from(offset) >= reply.total {
            return Err(Status::not_found(format!("there is no user {name}")));
        }
    }
}

/// The realms, and some users.
async fn first_users(ask: &Ask) -> Result<pb::ListUsersReply, Status> {
    let request = pb::ListUsersRequest { limit: 1, ..Default::default() };
    let reply = ask.read(rpc!(UsersClient.list(request))).await?;
    if reply.realm.is_empty() {
        return Err(Status::failed_precondition(
            "`auth` is off, so the registrar has no users to edit",
        ));
    }
    Ok(reply)
}

fn values_of(user: pb::UserEntry) -> Values {
    let settings = user.settings.unwrap_or_default();
    let mut values = Values::default();
    values.set(NAME, user.name);
    values.set("address", user.addresses.join(", "));
    values.set("alias", user.aliases.join(", "));
    values.set("caller-id", user.caller_id);
    if user.appearances > 0 {
        values.set("appearances", user.appearances.to_string());
    }
    values.set("forward", settings.forward);
    values.set("forward-busy", settings.forward_busy);
    values.set("forward-no-answer", settings.forward_no_answer);
    values.set("forward-offline", settings.forward_offline);
    if settings.ring_s > 0 {
        values.set("ring", settings.ring_s.to_string());
    }
    if settings.do_not_disturb {
        values.set("do-not-disturb", "yes");
    }
    values
}

/// An empty field stands for 0.
fn number_in(typed: &Values, field: &'static str) -> Result<u32, Refusal> {
    let wrong = |_| Refusal::Field(field, "this is not a whole number".to_owned());
    match typed.get(field) {
        "" => Ok(0),
        text => text.parse().map_err(wrong),
    }
}

fn settings_of(typed: &Values) -> Result<pb::SetUserRequest, Refusal> {
    let target = |field| Some(typed.get(field).to_owned());
    let ring_s = number_in(typed, "ring")?;
    Ok(pb::SetUserRequest {
        user: String::new(),
        forward: target("forward"),
        forward_busy: target("forward-busy"),
        forward_no_answer: target("forward-no-answer"),
        forward_offline: target("forward-offline"),
        do_not_disturb: Some(!typed.get("do-not-disturb").is_empty()),
        ring_s: Some(ring_s),
    })
}

/// A user with only its name, realm and HA1 values.
///
/// It gets the algorithms that challenges offer. A further one would change the challenges of all,
/// and some phones fail where SHA-256 is offered.
async fn credentials(ask: &Ask, typed: &Values) -> Result<pb::PutUserRequest, Refusal> {
    let known = first_users(ask).await?;
    let (name, realm) = match typed.get(NAME).rsplit_once('@') {
        _ if known.tenants.is_empty() => (typed.get(NAME), Some(&known.realm)),
        Some((name, domain)) => {
            (name, known.tenants.iter().find(|own| own.eq_ignore_ascii_case(domain)))
        }
        None => (typed.get(NAME), ask.tenant().and(known.tenants.first())),
    };
    let Some(realm) = realm else {
        let names = known.tenants.join(" or NAME@");
        return Err(Refusal::Field(NAME, format!("name the user with its domain: NAME@{names}")));
    };
    let is_offered = |word| known.algorithms.iter().any(|offered| offered == word);
    let is_free = !is_offered("MD5") && !is_offered("SHA-256");
    let ha1 = |word, algorithm: Algorithm| match is_free || is_offered(word) {
        true => algorithm.ha1(name, realm, typed.exact("password")),
        false => String::new(),
    };
    Ok(pb::PutUserRequest {
        name: name.to_owned(),
        realm: realm.clone(),
        ha1_md5: ha1("MD5", Algorithm::Md5),
        ha1_sha256: ha1("SHA-256", Algorithm::Sha256),
        ..Default::default()
    })
}

async fn add(ask: &Ask, typed: &Values) -> Result<Vec<String>, Refusal> {
    if typed.exact("password").is_empty() {
        return Err(Refusal::Field("password", "a new user needs a password".to_owned()));
    }
    let credentials = credentials(ask, typed).await?;
    let user = pb::PutUserRequest {
        addresses: typed.list("address"),
        aliases: typed.list("alias"),
        caller_id: typed.get("caller-id").to_owned(),
        appearances: number_in(typed, "appearances")?,
        settings: Some(settings_of(typed)?),
        ..credentials
    };
    let request =
        pb::ImportUsersRequest { users: vec![user], continues: String::new(), replace: false };
    let reply = ask.patiently(rpc!(UsersClient.import(request)), SAVE_WITHIN).await?;
    match reply.added {
        0 => Err(Refusal::Field(NAME, "this user exists already".to_owned())),
        _ => Ok(reply.warnings),
    }
}

async fn change(ask: &Ask, typed: &Values, stored: &Values) -> Result<Vec<String>, Refusal> {
    let credentials = match typed.exact("password") {
        "" => pb::PutUserRequest::default(),
        _ => credentials(ask, typed).await?,
    };
    // The list shows the addresses that a user has by default. Sent back, they would become its own.
    let changed = |field| {
        let items = typed.list(field);
        (items != stored.list(field)).then_some(pb::UserAddresses { items })
    };
    let request = pb::ChangeUserRequest {
        name: typed.get(NAME).to_owned(),
        addresses: changed("address"),
        aliases: changed("alias"),
        caller_id: Some(typed.get("caller-id").to_owned()),
        appearances: Some(number_in(typed, "appearances")?),
        ha1_md5: credentials.ha1_md5,
        ha1_sha256: credentials.ha1_sha256,
        settings: Some(settings_of(typed)?),
    };
    Ok(ask.patiently(rpc!(UsersClient.change(request)), SAVE_WITHIN).await?.warnings)
}
