//! Turns a user's documents into the rules that the core applies (RFC 4745, RFC 5025, and OMA's XDM).

use std::cell::RefCell;
use std::collections::{BTreeSet, HashSet};

use roxmltree::{Document, Node};
use sbc_contract::presence::rules::{Condition, Many, Names, Permissions, Rule, Rules};
use sbc_contract::presence::{PersonalLists, xml};
use sbc_contract::registrar::{RegistrarPolicy, Users};

use crate::address::{Address, aor_in};
use crate::schema::{handling, time_ms};
use crate::usage::{LISTS, OMA_POLICY, POLICY, RULES, SERVICES, Usage, attribute, named, read};

/// The elements of lists that one user's rules may reach. References could multiply them, and every node
/// holds them in memory.
const ENTRIES_MAX: usize = 5_000;
/// The members of one personal list, as for a list in the configuration. Further ones are left out.
const MEMBERS_MAX: usize = 200;
/// A reference counts as this many, because it searches the document.
const REFERENCE_WEIGHT: usize = 10;

/// The user that the documents belong to.
#[derive(Clone, Copy)]
pub(crate) struct Author<'a> {
    pub(crate) aor: &'a str,
    pub(crate) policy: &'a RegistrarPolicy,
    pub(crate) users: &'a Users,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Compiled {
    pub(crate) rules: Rules,
    /// The next Unix time at which the validity of a rule begins or ends.
    pub(crate) until_ms: Option<u64>,
    /// The addresses in the rules as they are written. The rules hold while each stands for the same user.
    pub(crate) spellings: BTreeSet<Box<str>>,
}

struct Compiler<'a> {
    author: Author<'a>,
    lists: Option<&'a Document<'a>>,
    now_ms: u64,
    until_ms: Option<u64>,
    entries: usize,
    spellings: RefCell<BTreeSet<Box<str>>>,
}

/// Rules that cannot be read, or reach too many entries, leave every watcher pending.
pub(crate) fn compile(author: Author<'_>, rules: &str, lists: &str, now_ms: u64) -> Compiled {
    let Some(rules) = read(rules) else { return Compiled::default() };
    let lists = read(lists);
    let mut compiler = Compiler::new(author, lists.as_ref(), now_ms);
    let all = || named(rules.root_element(), (POLICY, "rule"));
    // By RFC 5025 §3.3, rules without any transformation would show nobody anything. No author means that.
    let restricts = all().any(|rule| parts(rule, "transformations").next().is_some());
    let mut valid = Vec::new();
    for rule in all() {
        let Some(conditions) = compiler.conditions(rule) else { continue };
        let actions = parts(rule, "actions").filter(|it| it.has_tag_name((RULES, "sub-handling")));
        valid.push(Rule {
            conditions,
            handling: actions.filter_map(handling).max(),
            permissions: if restricts { permissions(rule) } else { Permissions::ALL },
        });
    }
    if compiler.entries > ENTRIES_MAX {
        valid.clear();
    }
    Compiled {
        rules: Rules(valid),
        until_ms: compiler.until_ms,
        spellings: compiler.spellings.into_inner(),
    }
}

/// The lists that a user may subscribe to, from its `rls-services` (RFC 4826 §4). Only a service with the name of a
/// personal list counts, so nobody can take another's address. Its members must be in the user's own domain.
pub(crate) fn compile_services(author: Author<'_>, services: &str, lists: &str) -> PersonalLists {
    let Some(services) = read(services) else { return PersonalLists::of(author.aor, |_| None) };
    let lists = read(lists);
    let home = author.aor.rsplit('@').next().unwrap_or_default();
    let aor_of = |uri: &str| aor_in(uri, home, author.policy);
    PersonalLists::of(author.aor, |name| {
        let mut all = named(services.root_element(), (SERVICES, "service"));
        let service =
            all.find(|it| attribute(*it, "uri").and_then(aor_of).as_deref() == Some(name))?;
        let mut compiler = Compiler::new(author, lists.as_ref(), 0);
        let referred = named(service, (SERVICES, "resource-list"));
        let mut open: Vec<_> =
            referred.filter_map(|url| compiler.follow(&xml::text(url))).collect();
        open.extend(named(service, (SERVICES, "list")).flat_map(xml::children));
        let members = compiler.entries_in(open).into_iter().filter_map(aor_of);
        let members: BTreeSet<_> =
            members.filter(|it| it.rsplit('@').next() == Some(home)).collect();
        Some(members.into_iter().take(MEMBERS_MAX).map(Box::from).collect())
    })
}

/// The address by which the core knows the watcher with this address or alias.
pub(crate) fn main_address<'a>(users: &'a Users, address: &'a str) -> &'a str {
    users.main_address(users.resolve(address))
}

/// The conditions, actions or transformations of a rule.
fn parts<'a, 'i>(rule: Node<'a, 'i>, kind: &'static str) -> impl Iterator<Item = Node<'a, 'i>> {
    named(rule, (POLICY, kind)).flat_map(xml::children)
}

/// Whether this is Jitsi's rule for its contacts. It grants all services, persons and devices but none of
/// their attributes, which by RFC 5025 §3.3.2 would hide "away". In any other rule, that omission is meant.
fn is_default_of_jitsi(rule: Node<'_, '_>) -> bool {
    const GRANTS: [(&str, &str); 3] = [
        ("provide-services", "all-services"),
        ("provide-persons", "all-persons"),
        ("provide-devices", "all-devices"),
    ];
    let has = |(component, all)| {
        let mut elements = parts(rule, "transformations");
        elements
            .any(|it| it.has_tag_name((RULES, component)) && named(it, (RULES, all)).count() > 0)
    };
    rule.attribute("id") == Some("presence_allow")
        && parts(rule, "transformations").count() == GRANTS.len()
        && GRANTS.into_iter().all(has)
}

fn permissions(rule: Node<'_, '_>) -> Permissions {
    if is_default_of_jitsi(rule) {
        return Permissions { notes: false, ..Permissions::ALL };
    }
    let mut granted = Permissions::default();
    for element in parts(rule, "transformations") {
        let has = |name| named(element, (RULES, name)).next().is_some();
        let is_true = matches!(&*xml::text(element), "true" | "1");
        match (element.tag_name().namespace(), element.tag_name().name()) {
            (Some(RULES), "provide-services") => {
                let mut schemes = named(element, (RULES, "service-uri-scheme"));
                granted.services |=
                    has("all-services") || schemes.any(|it| &*xml::text(it) == "sip");
            }
            (Some(RULES), "provide-persons") => granted.person |= has("all-persons"),
            (Some(RULES), "provide-activities") => granted.activities |= is_true,
            (Some(RULES), "provide-note") => granted.notes |= is_true,
            (Some(RULES), "provide-all-attributes") => {
                granted = Permissions { activities: true, notes: true, ..granted };
            }
            _ => {}
        }
    }
    granted
}

impl<'a> Compiler<'a> {
    fn new(author: Author<'a>, lists: Option<&'a Document<'a>>, now_ms: u64) -> Compiler<'a> {
        Compiler {
            author,
            lists,
            now_ms,
            until_ms: None,
            entries: 0,
            spellings: RefCell::default(),
        }
    }

    /// `None` if the rule matches nobody now.
    fn conditions(&mut self, rule: Node<'_, '_>) -> Option<Vec<Condition>> {
        let mut conditions = Vec::new();
        for element in parts(rule, "conditions") {
            conditions.push(match (element.tag_name().namespace()?, element.tag_name().name()) {
                (POLICY, "identity") => self.identity(element),
                (POLICY, "validity") if self.is_valid(element) => continue,
                (OMA_POLICY, "external-list") => Condition::Listed(self.listed(element)),
                (OMA_POLICY, "other-identity") => Condition::Other,
                (OMA_POLICY, "anonymous-request") => Condition::Anonymous,
                // RFC 4745 §7: an unknown condition is false. So is a sphere, of which the SBC knows none.
                _ => return None,
            });
        }
        Some(conditions)
    }

    fn address(&self, uri: &str) -> Option<Box<str>> {
        let home = self.author.aor.rsplit('@').next().unwrap_or_default();
        let spelling = aor_in(uri, home, self.author.policy)?;
        let address = main_address(self.author.users, &spelling).into();
        self.spellings.borrow_mut().insert(spelling.into());
        Some(address)
    }

    fn domain(&self, element: Node<'_, '_>) -> Option<Box<str>> {
        let aliases = &self.author.policy.domain_aliases;
        Some(aliases.domain(attribute(element, "domain")?).to_ascii_lowercase().into())
    }

    fn names<'n, 'i: 'n>(&self, elements: impl Iterator<Item = Node<'n, 'i>>) -> Names {
        let mut names = Names::default();
        for element in elements {
            names.addresses.extend(attribute(element, "id").and_then(|id| self.address(id)));
            names.domains.extend(self.domain(element));
        }
        names
    }

    fn identity(&self, identity: Node<'_, '_>) -> Condition {
        let many = named(identity, (POLICY, "many")).map(|many| Many {
            domain: self.domain(many),
            except: self.names(named(many, (POLICY, "except"))),
        });
        let one = self.names(named(identity, (POLICY, "one")));
        Condition::Identity { one: Names { domains: Vec::new(), ..one }, many: many.collect() }
    }

    fn is_valid(&mut self, validity: Node<'_, '_>) -> bool {
        let times = |name| named(validity, (POLICY, name)).filter_map(time_ms);
        let mut is_valid = false;
        for (from_ms, until_ms) in times("from").zip(times("until")) {
            is_valid |= (from_ms..until_ms).contains(&self.now_ms);
            let ahead = [from_ms, until_ms].into_iter().filter(|at_ms| *at_ms > self.now_ms);
            self.until_ms = ahead.chain(self.until_ms).min();
        }
        is_valid
    }

    /// The entries of the lists that a condition names, with those of the lists in them.
    fn listed(&mut self, condition: Node<'_, '_>) -> Names {
        let anchors = xml::children(condition).filter_map(|entry| attribute(entry, "anc"));
        let open = anchors.filter_map(|url| self.follow(url)).collect();
        let entries = self.entries_in(open);
        let addresses = entries.into_iter().filter_map(|uri| self.address(uri)).collect();
        Names { addresses, ..Names::default() }
    }

    /// The URIs of the entries that these elements of lists are, contain or refer to.
    fn entries_in(&mut self, mut open: Vec<Node<'a, 'a>>) -> Vec<&'a str> {
        let mut seen = HashSet::new();
        let mut uris = Vec::new();
        while let Some(element) = open.pop() {
            let is_of_lists = element.tag_name().namespace() == Some(LISTS);
            if !is_of_lists || !seen.insert(element) || self.entries > ENTRIES_MAX {
                continue;
            }
            self.entries += 1;
            let value = |name| attribute(element, name).unwrap_or_default();
            match element.tag_name().name() {
                "list" => open.extend(xml::children(element)),
                "entry" => uris.push(value("uri")),
                "entry-ref" => open.extend(self.follow(value("ref"))),
                "external" => open.extend(self.follow(value("anchor"))),
                _ => {}
            }
        }
        uris
    }

    /// The element of the user's own lists that a URL selects. Its host is ignored, and nothing is fetched.
    fn follow(&mut self, url: &str) -> Option<Node<'a, 'a>> {
        self.entries += REFERENCE_WEIGHT;
        let Address { usage, user, selector } = Address::parse(url).ok()?;
        let Author { aor, users, .. } = self.author;
        let is_own = *self.address(&user?)? == *main_address(users, aor);
        if usage != Usage::Lists || !is_own || self.entries > ENTRIES_MAX {
            return None;
        }
        selector?.element(self.lists?.root())
    }
}
