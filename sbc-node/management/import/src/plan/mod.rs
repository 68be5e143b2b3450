//! The configuration that the converters build together.
//!
//! The tables say where calls can go, but only the old server's script says whose calls. So each
//! dispatcher set or group of rules becomes a [`RouteSet`], whose routes take the calls of one class
//! of trunks, and no trunk has such a class unless the operator says so.

mod admission;
mod keys;
mod list;
mod names;

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use hashbrown::HashMap;

pub use self::admission::{Admission, Origin, Party};
pub use self::keys::{Keys, is_literal};
pub use self::list::List;
use self::names::Names;
use crate::columns::UnknownColumns;
pub use crate::private::create_private;
use crate::report::RowLocation;
use crate::uri::Peer;

/// The trunk of the registrar's phones.
pub const PHONES: &str = "phones";
/// The role of the registrar's users.
pub const USERS: &str = "users";
/// The class of the callers of a set has the name of the set after this.
pub const CLASS_PREFIX: &str = "via-";

/// A trunk with one peer. It is only called, unless an [`Admission`] names it.
pub struct Trunk {
    pub name: String,
    pub peer: Peer,
    pub keys: Keys,
    /// It gets OPTIONS pings.
    pub probe: bool,
}

/// The credentials of an account that registers. No `Debug`: they hold a password.
pub struct Login {
    pub location: RowLocation,
    /// Its proxy and its registrar.
    pub servers: [Peer; 2],
    pub credentials: Keys,
}

/// A trunk in a group.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Member {
    pub trunk: String,
    pub weight: u32,
}

/// The order in which a group tries its trunks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Order {
    Listed,
    Weighted,
    RoundRobin,
    Caller,
    LeastCalls,
    /// By the hash of a key, and by the weights.
    Hashed(HashKey),
}

/// The part of a request by which a group chooses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, clap::ValueEnum)]
pub enum HashKey {
    CallId,
    Caller,
    User,
}

impl HashKey {
    /// The value of `order`.
    pub fn as_str(self) -> &'static str {
        match self {
            HashKey::CallId => "call-id",
            HashKey::Caller => "caller",
            HashKey::User => "user",
        }
    }
}

pub struct Group {
    pub name: String,
    pub members: Vec<Member>,
    pub order: Order,
    pub max_trunks: Option<i64>,
}

/// Routes that the old script would have chosen with one function call.
pub struct RouteSet {
    pub name: String,
    /// Further keys of the class of its callers.
    pub class: Keys,
    pub routes: Vec<Keys>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct SetId(usize);

pub struct Plan {
    directory: PathBuf,
    /// Trunks, groups and classes share their names.
    targets: Names,
    route_names: Names,
    files: Names,
    pub trunks: Vec<Trunk>,
    /// The index of the trunk with this peer and these keys.
    same_trunks: HashMap<(Peer, String), usize>,
    pub groups: Vec<Group>,
    same_groups: HashMap<(Vec<Member>, Order, Option<i64>), String>,
    pub sets: Vec<RouteSet>,
    /// Further sections such as `guard`, by name.
    pub sections: Vec<(&'static str, Keys)>,
    pub admissions: Vec<Admission>,
    pub unknown_columns: UnknownColumns,
    pub logins: Vec<Login>,
    /// The keys of the class of the callers that have no set.
    pub class_without_set: Keys,
    /// The names and numbers that the local routes take.
    pub local_numbers: BTreeSet<String>,
    /// Sentences for the summary, about things that the operator has to check.
    pub tasks: Vec<String>,
    /// The keys of `[registrar]`, if there are users.
    pub registrar: Option<Keys>,
    /// The keys of each `[[user]]`.
    pub users: Vec<Keys>,
    /// The name and keys of the trunk that takes the calls of the old server. No row shares it.
    pub old_server: Option<(String, Keys)>,
    /// The routes to users and aliases. They come before the sets, and take the calls of everybody.
    pub local_routes: Vec<Keys>,
}

impl Plan {
    pub fn new(directory: &Path) -> Plan {
        let mut plan = Plan {
            directory: directory.to_owned(),
            targets: Names::default(),
            route_names: Names::default(),
            files: Names::default(),
            trunks: Vec::new(),
            same_trunks: HashMap::new(),
            groups: Vec::new(),
            same_groups: HashMap::new(),
            sets: Vec::new(),
            sections: Vec::new(),
            admissions: Vec::new(),
            unknown_columns: UnknownColumns::default(),
            logins: Vec::new(),
            class_without_set: Keys::new(),
            local_numbers: BTreeSet::new(),
            tasks: Vec::new(),
            registrar: None,
            users: Vec::new(),
            old_server: None,
            local_routes: Vec::new(),
        };
        // A prefix file reads `reject` as a refusal, and these words as its header.
        for taken in [PHONES, "reject", "prefix", "target", "strip", "prepend"] {
            plan.targets.unique(taken);
        }
        plan.files.unique("report");
        plan.files.unique("callers");
        plan
    }

    /// The trunk to a peer. Rows with the same peer and keys share one, which has the first name.
    /// `keys` are any of `[[trunk]]` except `name`, `class`, `interface`, `peers`, `sources` and `probe`.
    pub fn trunk(&mut self, preferred_name: &str, peer: Peer, keys: Keys) -> &mut Trunk {
        let key = (peer.clone().normalized(), keys.to_string());
        if let Some(&index) = self.same_trunks.get(&key) {
            return &mut self.trunks[index];
        }
        self.same_trunks.insert(key, self.trunks.len());
        self.own_trunk(preferred_name, peer, keys)
    }

    /// A trunk that no other row shares, because it counts calls against a limit.
    pub fn own_trunk(&mut self, preferred_name: &str, peer: Peer, keys: Keys) -> &mut Trunk {
        let (name, peer) = (self.trunk_name(preferred_name), peer.normalized());
        let index = self.trunks.len();
        self.trunks.push(Trunk { name, peer, keys, probe: false });
        &mut self.trunks[index]
    }

    /// A name that no trunk and no group has.
    pub fn trunk_name(&mut self, preferred_name: &str) -> String {
        self.targets.unique(preferred_name)
    }

    /// The name of the group with these trunks, of which there must be one. A trunk that is there
    /// twice keeps its first place and gets both weights. A route or a list must lead to the group.
    pub fn group(&mut self, preferred_name: &str, listed: &[Member], order: Order) -> String {
        self.add_group(preferred_name, listed, order, None)
    }

    /// As [`Plan::group`], but a call tries only the first usable trunk.
    pub fn first_of_group(
        &mut self,
        preferred_name: &str,
        listed: &[Member],
        order: Order,
    ) -> String {
        self.add_group(preferred_name, listed, order, Some(1))
    }

    fn add_group(
        &mut self,
        preferred_name: &str,
        listed: &[Member],
        order: Order,
        max_trunks: Option<i64>,
    ) -> String {
        debug_assert!(!listed.is_empty(), "{preferred_name} has no trunks");
        let mut members: Vec<Member> = Vec::new();
        for member in listed {
            match members.iter_mut().find(|own| own.trunk == member.trunk) {
                Some(own) => own.weight = own.weight.saturating_add(member.weight),
                None => members.push(member.clone()),
            }
        }
        let name =
            self.same_groups.entry((members.clone(), order, max_trunks)).or_insert_with(|| {
                let name = self.targets.unique(preferred_name);
                self.groups.push(Group { name: name.clone(), members, order, max_trunks });
                name
            });
        name.clone()
    }

    /// The set with this name, such as `dr-0`; it is made at first use. The name is of letters, digits,
    /// `-`, `_` and `.`, and has up to 48 of them.
    pub fn route_set(&mut self, name: &str) -> SetId {
        if let Some(index) = self.sets.iter().position(|set| set.name == name) {
            return SetId(index);
        }
        self.sets.push(RouteSet { name: name.to_owned(), class: Keys::new(), routes: Vec::new() });
        SetId(self.sets.len() - 1)
    }

    /// Adds a route to the end of a set. `keys` are any of `[[route]]` except `name` and `source`.
    /// `check` refuses a route whose calls an earlier one of the set takes.
    pub fn route(&mut self, set: SetId, preferred_name: &str, keys: Keys) {
        let name = self.route_names.unique(preferred_name);
        self.sets[set.0].routes.push(Keys::new().with("name", name).and(keys));
    }

    /// Adds a route to the end of the [local ones](Plan::local_routes).
    pub fn local_route(&mut self, preferred_name: &str, keys: Keys) {
        let name = self.route_names.unique(preferred_name);
        self.local_routes.push(Keys::new().with("name", name).and(keys));
    }

    /// The place of a file of the result.
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// Begins the file `PREFERRED_NAME.csv`.
    pub fn list(&mut self, preferred_name: &str, header: &[&str]) -> io::Result<List> {
        List::create(&self.directory, format!("{}.csv", self.files.unique(preferred_name)), header)
    }
}
