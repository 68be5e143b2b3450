//! The message of a hook, as the script sees it.
//!
//! ```lua
//! req.method  req.status  req.trunk  req.user  req.failure  req.caller_name  req.verstat
//! req.ruri.user  req.from.name  req.to.host  req.pai.uri        -- read; user, name and uri also written
//! req:header("X-A")  req:headers("X-A")  req:set("X-A", "1")  req:add("X-A", "2")  req:remove("X-*")
//! req.vars.account = "7"                                         -- kept with the call
//! req.record.account = "7"                                       -- a field of its CDR
//! req.tried[#req.tried].trunk                                    -- the last target, with peer, status, failure
//! req:reject(403, "Blocked")  req:route("carrier-1", {to = "carrier-2", ring = 20})
//! req:redirect("carrier-1", "carrier-2", {with = {"identity"}})  -- the same targets in a 302
//! ```

use std::time::Duration;

use mlua::{
    AnyUserData, FromLua, Lua, MetaMethod, Table, UserData, UserDataFields, UserDataMethods, Value,
    Variadic,
};
use sbc_contract::consult::{Decision, Destination, RedirectTo};
use sbc_contract::routing::{RedirectExtra, RedirectWith};
use sbc_contract::rules::{Name, Part, Refusal};
use sbc_contract::script::{Scene, Vars};
use sbc_files::tables::dialled;

/// Maximum number of a call's variables, and of its CDR fields; and the maximum length of each name
/// and value.
const VARS_MAX: usize = 32;
const VAR_BYTES_MAX: usize = 256;
const TARGETS_MAX: usize = 16;

pub(super) struct Request {
    pub(super) scene: Box<Scene>,
    pub(super) decision: Decision,
}

impl Request {
    pub(super) fn new(scene: Scene) -> Request {
        Request { scene: Box::new(scene), decision: Decision::None }
    }
}

fn refused(name: &str) -> impl FnOnce(Refusal) -> mlua::Error + '_ {
    move |refusal| mlua::Error::runtime(format!("{name}: {refusal}"))
}

impl UserData for Request {
    fn add_fields<F: UserDataFields<Self>>(fields: &mut F) {
        fields.add_field_method_get("method", |_, this| {
            let message = this.scene.draft.message();
            Ok(match message.method() {
                Some(method) => method.as_str().to_owned(),
                None => message.cseq().map_or("", |cseq| cseq.method).to_owned(),
            })
        });
        fields.add_field_method_get("status", |_, this| Ok(this.scene.draft.status()));
        fields.add_field_method_set("status", |_, this, status: u16| {
            this.scene.draft.set_status(status);
            Ok(())
        });
        fields.add_field_method_get("trunk", |_, this| Ok(this.scene.trunk.to_string()));
        fields.add_field_method_get("user", |_, this| {
            Ok(this.scene.user.as_deref().map(str::to_owned))
        });
        fields.add_field_method_get("failure", |_, this| Ok(this.scene.failure));
        fields.add_field_method_get("caller_name", |_, this| {
            Ok(this.scene.findings.caller_name.as_deref().map(str::to_owned))
        });
        fields.add_field_method_get("routing_number", |_, this| {
            Ok(this.scene.findings.routing_number.as_deref().map(str::to_owned))
        });
        fields.add_field_method_get("verstat", |_, this| {
            Ok(this.scene.findings.identity.as_ref().map(|identity| identity.verstat))
        });
        fields.add_field_method_get("attestation", |_, this| {
            let identity = this.scene.findings.identity.as_ref();
            Ok(identity.and_then(|identity| identity.attestation).map(String::from))
        });
        for (field, name) in [
            ("ruri", Name::RequestUri),
            ("from", Name::From),
            ("to", Name::To),
            ("pai", Name::Asserted),
        ] {
            fields.add_field_function_get(field, move |_, request| Ok(Named { request, name }));
        }
        fields.add_field_function_get("vars", |_, request| Ok(Texts { request, kind: Kind::Vars }));
        fields.add_field_function_get("record", |_, request| {
            Ok(Texts { request, kind: Kind::Record })
        });
        fields.add_field_method_get("tried", |lua, this| {
            let tried = this.scene.tried.iter().map(|target| {
                let table = lua.create_table()?;
                table.set("trunk", &*target.trunk)?;
                table.set("peer", target.peer.map(|peer| peer.to_string()))?;
                table.set("status", target.status)?;
                table.set("failure", target.failure.as_deref())?;
                Ok(table)
            });
            tried.collect::<mlua::Result<Vec<_>>>()
        });
    }

    fn add_methods<M: UserDataMethods<Self>>(methods: &mut M) {
        methods.add_method("header", |_, this, name: String| {
            Ok(this.scene.draft.values(&name).next().map(str::to_owned))
        });
        methods.add_method("headers", |_, this, name: String| {
            Ok(this.scene.draft.values(&name).map(str::to_owned).collect::<Vec<_>>())
        });
        methods.add_method_mut("set", |_, this, (name, value): (String, String)| {
            this.scene.draft.set(&name, &value).map_err(refused(&name))
        });
        methods.add_method_mut("add", |_, this, (name, value): (String, String)| {
            this.scene.draft.add(&name, &value).map_err(refused(&name))
        });
        methods.add_method_mut("remove", |_, this, pattern: String| {
            Ok(this.scene.draft.remove(&pattern))
        });
        methods.add_method_mut(
            "reject",
            |_, this, (status, reason): (Option<u16>, Option<String>)| {
                let status = status.unwrap_or(603);
                if !(300..700).contains(&status) {
                    return Err(mlua::Error::runtime(format!("{status} is not a failure status")));
                }
                let reason = reason.unwrap_or_default().into();
                this.decision = Decision::Reject { status, reason };
                Ok(())
            },
        );
        methods.add_method_mut("route", |_, this, targets: Variadic<Target>| {
            if targets.is_empty() || targets.len() > TARGETS_MAX {
                let message = format!("a route has 1 to {TARGETS_MAX} targets");
                return Err(mlua::Error::runtime(message));
            }
            this.decision =
                Decision::Route(targets.iter().map(|target| target.0.clone()).collect());
            Ok(())
        });
        methods.add_method_mut("redirect", |lua, this, arguments: Variadic<Value>| {
            this.decision = redirect(lua, &arguments)?;
            Ok(())
        });
    }
}

/// Reads the arguments of `req:redirect`: targets, and at the end a table of options.
fn redirect(lua: &Lua, arguments: &[Value]) -> mlua::Result<Decision> {
    let (targets, (with, is_own_uri)) = match arguments.split_last() {
        Some((Value::Table(options), targets)) if !options.contains_key("to")? => {
            (targets, redirect_options(lua, options)?)
        }
        Some(_) | None => (arguments, (RedirectWith::default(), false)),
    };
    if targets.len() > TARGETS_MAX {
        let message = format!("a redirection has {TARGETS_MAX} targets at most");
        return Err(mlua::Error::runtime(message));
    }
    let to = match (targets.is_empty(), is_own_uri) {
        (true, false) => RedirectTo::Routed,
        (true, true) => RedirectTo::OwnUri,
        (false, false) => {
            let target =
                |value: &Value| Target::from_lua(value.clone(), lua).map(|target| target.0);
            RedirectTo::Chosen(targets.iter().map(target).collect::<mlua::Result<_>>()?)
        }
        (false, true) => return Err(mlua::Error::runtime("own_uri goes without targets")),
    };
    Ok(Decision::Redirect(to, with))
}

/// The values of `with` and `own_uri`.
fn redirect_options(lua: &Lua, options: &Table) -> mlua::Result<(RedirectWith, bool)> {
    let mut words = Vec::new();
    let mut is_own_uri = false;
    for pair in options.pairs::<String, Value>() {
        let (key, value) = pair?;
        match key.as_str() {
            "with" if value.is_table() => words = Vec::<String>::from_lua(value, lua)?,
            "with" => words = vec![String::from_lua(value, lua)?],
            "own_uri" => is_own_uri = bool::from_lua(value, lua)?,
            _ => {
                let message = format!(
                    "\"{key}\" is neither with nor own_uri, and a target needs the field \"to\""
                );
                return Err(mlua::Error::runtime(message));
            }
        }
    }
    let extra = |word: String| {
        serde_json::from_value::<RedirectExtra>(word.into()).map_err(mlua::Error::runtime)
    };
    let extras = words.into_iter().map(extra).collect::<mlua::Result<Vec<_>>>()?;
    Ok((RedirectWith::of(&extras), is_own_uri))
}

/// A target of `req:route`: a name, or a table with `to` and options.
struct Target(Destination);

impl FromLua for Target {
    fn from_lua(value: Value, lua: &Lua) -> mlua::Result<Self> {
        let Value::Table(table) = value else {
            let to = String::from_lua(value, lua)?.into();
            return Ok(Target(Destination { to, ..Destination::default() }));
        };
        let text = |key: &str| table.get::<Option<String>>(key);
        let Some(to) = text("to")? else {
            return Err(mlua::Error::runtime("a target needs the field \"to\""));
        };
        let mut headers = Vec::new();
        if let Some(given) = table.get::<Option<Table>>("headers")? {
            for pair in given.pairs::<String, String>() {
                let (name, value) = pair?;
                headers.push((name.into(), value.into()));
            }
            headers.sort();
        }
        let number = |key: &str| -> mlua::Result<Option<Box<str>>> {
            let Some(given) = text(key)? else { return Ok(None) };
            let plain = dialled(&given).map_err(mlua::Error::runtime)?;
            Ok(Some(plain.into()))
        };
        let ring = table.get::<Option<u64>>("ring")?;
        Ok(Target(Destination {
            to: to.into(),
            called: number("number")?,
            caller: number("caller")?,
            headers,
            ring: ring.map(|seconds| Duration::from_secs(seconds.clamp(1, 600))),
            together: table.get::<Option<bool>>("parallel")?.unwrap_or(false),
        }))
    }
}

/// `req.from` and the like.
struct Named {
    request: AnyUserData,
    name: Name,
}

impl UserData for Named {
    fn add_methods<M: UserDataMethods<Self>>(methods: &mut M) {
        methods.add_meta_method(MetaMethod::Index, |_, this, part: String| {
            let request = this.request.borrow::<Request>()?;
            let part = match &*part {
                "user" => Part::User,
                "host" => Part::Host,
                "name" => Part::Display,
                "uri" => Part::Uri,
                _ => return Ok(None),
            };
            Ok(Some(this.name.part(part, &request.scene.draft).into_owned()))
        });
        methods.add_meta_method(
            MetaMethod::NewIndex,
            |_, this, (part, value): (String, String)| {
                let mut request = this.request.borrow_mut::<Request>()?;
                let draft = &mut request.scene.draft;
                let done = match &*part {
                    "user" => draft.set_user(this.name, &value),
                    "name" => draft.set_display(this.name, &value),
                    "uri" if this.name == Name::RequestUri => draft.set_request_uri(&value),
                    _ => return Err(mlua::Error::runtime(format!("{part} cannot be changed"))),
                };
                done.map_err(refused(&part))
            },
        );
    }
}

/// `req.vars` or `req.record`.
struct Texts {
    request: AnyUserData,
    kind: Kind,
}

#[derive(Clone, Copy)]
enum Kind {
    Vars,
    Record,
}

impl Kind {
    fn of(self, scene: &mut Scene) -> &mut Vars {
        match self {
            Kind::Vars => &mut scene.vars,
            Kind::Record => &mut scene.fields,
        }
    }
}

impl UserData for Texts {
    fn add_methods<M: UserDataMethods<Self>>(methods: &mut M) {
        methods.add_meta_method(MetaMethod::Index, |_, this, name: String| {
            let mut request = this.request.borrow_mut::<Request>()?;
            let texts = this.kind.of(&mut request.scene);
            Ok(texts.get(&*name).map(|value| value.to_string()))
        });
        methods.add_meta_method(
            MetaMethod::NewIndex,
            |_, this, (name, value): (String, Option<String>)| {
                let mut request = this.request.borrow_mut::<Request>()?;
                let texts = this.kind.of(&mut request.scene);
                let Some(value) = value else {
                    texts.remove(&*name);
                    return Ok(());
                };
                let is_new = !texts.contains_key(&*name);
                if name.len().max(value.len()) > VAR_BYTES_MAX
                    || (is_new && texts.len() >= VARS_MAX)
                {
                    let message = format!(
                        "a call keeps {VARS_MAX} variables and fields of {VAR_BYTES_MAX} bytes at most"
                    );
                    return Err(mlua::Error::runtime(message));
                }
                texts.insert(name.into(), value.into());
                Ok(())
            },
        );
    }
}
