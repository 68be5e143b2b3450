//! Adds phones, a tenant, a queue or a bot.
//!
//! Each brings its routes from and to all that the configuration has already, so any order gives the
//! same calls. Routes for its own numbers stand first, and its outgoing ones last, behind any barring.
//! Users are found by `for-users`, so a user who is added later needs no route.

use toml::{Table, Value};
use toml_edit::{Array, Item, value};

use super::{
    BOT, CLASS, EMERGENCY_ROUTE, editable, entries, external_trunks, is_emergency_route, joined,
    listens, named, numbers, outward, parse, pbx, texts, with_foremost_route, with_source,
};
use crate::template::{Kind, free_extensions};

const PHONES: &str = "phones";
const QUEUE_NUMBER: &str = "600";
const BOT_NUMBER: &str = "700";
/// The condition of a route for all users, queues and ring groups, and for their DIDs alone.
const FOR_USERS: &str = "for-users = true\n";
const FOR_DIDS: &str = "ruri = \"+\"\nfor-users = true\n";
/// The entries whose names are extensions.
const WITH_EXTENSION: [&str; 4] = ["user", "ring-group", "queue", "park"];
/// The entries that must name their domain among several tenants.
const WITH_DOMAIN: [&str; 5] = ["user", "ring-group", "pickup-group", "queue", "park"];

/// An addition that is not a platform.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    Phones,
    Tenant,
    Queue,
    Bot,
}

/// The values of an addition that the configuration does not have.
pub struct Choices<'a> {
    /// The domain of the phones, or of the tenant.
    pub domain: Option<&'a str>,
    /// The address of this machine.
    pub address: &'a str,
    /// Gives a user of a realm a new password, and returns its HA1.
    pub ha1: &'a mut dyn FnMut(&str, &str) -> String,
}

impl Part {
    pub const ALL: [Part; 4] = [Part::Phones, Part::Tenant, Part::Queue, Part::Bot];

    pub fn name(self) -> &'static str {
        match self {
            Part::Phones => "phones",
            Part::Tenant => "tenant",
            Part::Queue => "queue",
            Part::Bot => "bot",
        }
    }

    pub fn about(self) -> &'static str {
        match self {
            Part::Phones => "a registrar with the phones 101 and 102",
            Part::Tenant => "another customer with its own domain and phones",
            Part::Queue => "the queue 600, with the phones as its agents",
            Part::Bot => "a voice bot with the number 700",
        }
    }

    /// Whether [`Part::Phones`] must be added to `text` first.
    pub fn lacks_phones(self, text: &str) -> bool {
        matches!(self, Part::Tenant | Part::Queue)
            && parse(text).is_ok_and(|table| !table.contains_key("registrar"))
    }

    /// The configuration `text` with this part. Its public numbers begin with [`numbers`].
    ///
    /// # Errors
    /// The reason why it cannot be added.
    pub fn add_to(self, text: &str, choices: Choices<'_>) -> Result<String, String> {
        let table = parse(text)?;
        let site = Site::of(&table);
        let mut new = Addition { table: &table, first: String::new(), last: String::new() };
        let mut text = text.to_owned();
        let numbers = numbers(&text);
        match self {
            Part::Phones => {
                site.add_phones(&mut new, choices)?;
                text = with_source(&text, PHONES, is_emergency_route)?;
            }
            Part::Tenant => {
                let domain = site.add_tenant(&mut new, &numbers, choices)?;
                text = with_tenant(&text, &site.domains, &domain)?;
            }
            Part::Queue => site.add_queue(&mut new, &numbers)?,
            Part::Bot => {
                site.add_bot(&mut new, &numbers)?;
                text = with_source(&text, BOT, is_emergency_route)?;
            }
        }
        let text = with_domains_in_cells(joined(&text, &new.first, &new.last)?)?;
        match self {
            Part::Tenant | Part::Bot => with_bot_in_first_tenant(text),
            Part::Phones | Part::Queue => Ok(text),
        }
    }
}

/// Whether `table` has phones, and no trunk to a PBX or to the outside.
pub(super) fn has_only_phones(table: &Table) -> bool {
    let site = Site::of(table);
    let mut trunks = entries(table, "trunk").flat_map(|trunk| texts(trunk, "name"));
    !site.phones.is_empty() && trunks.all(|trunk| trunk == BOT || site.phones.contains(&trunk))
}

/// `text` with the routes that its phones and its bot would have got if the trunk `carrier` had been there first.
pub(super) fn with_first_carrier(text: &str, carrier: &str) -> Result<String, String> {
    let table = parse(text)?;
    let site = Site::of(&table);
    let mut new = Addition { table: &table, first: String::new(), last: String::new() };
    let (callers, carrier) = ([&site.phones[..], &site.bot].concat(), [carrier]);
    new.first += &new.route("did-to-phones", &carrier, FOR_DIDS, &site.phones);
    let bot = named(&table, "trunk", BOT).and_then(|trunk| trunk.get("bot")?.as_table());
    let mut dids = bot.map(|bot| texts(bot, "numbers")).unwrap_or_default();
    dids.retain(|number| number.starts_with('+'));
    if !dids.is_empty() {
        new.first += &new.route("bot-in", &carrier, &one_of(&dids), &site.bot);
    }
    new.last += "# The carrier does not accept extensions as caller IDs: give each user one of your DIDs as its caller-id.\n";
    for trunk in &callers {
        new.last += &new.route(&format!("{trunk}-out"), &[trunk], "", &carrier);
    }
    let mut document = editable(&joined(text, &new.first, &new.last)?)?;
    let routes = document.get_mut("route").and_then(Item::as_array_of_tables_mut);
    for route in routes.into_iter().flat_map(|routes| routes.iter_mut()) {
        let name = route.get("name").and_then(Item::as_str).unwrap_or_default();
        let is_short = name.ends_with("-short") && route.contains_key("tenant");
        if is_short && route.remove("reject").is_some() {
            route["target"] = value(carrier[0]);
        }
    }
    if site.emergency.is_empty() {
        return Ok(document.to_string());
    }
    let emergency = new.route(EMERGENCY_ROUTE, &callers, &one_of(&site.emergency), &carrier);
    with_foremost_route(&document.to_string(), &emergency)
}

/// The parties of a configuration. A list is empty if it lacks that party.
struct Site<'t> {
    table: &'t Table,
    pbx: Vec<&'t str>,
    phones: Vec<&'t str>,
    domains: Vec<&'t str>,
    bot: Vec<&'t str>,
    /// The trunk or group for outside numbers.
    outward: Vec<&'t str>,
    /// The trunks of carriers and cloud platforms.
    external: Vec<&'t str>,
    emergency: Vec<&'t str>,
}

impl<'t> Site<'t> {
    fn of(table: &'t Table) -> Site<'t> {
        let registrar = table.get("registrar").and_then(Value::as_table);
        let of_registrar = |key| registrar.map(|own| texts(own, key)).unwrap_or_default();
        let admission = table.get("admission").and_then(Value::as_table);
        Site {
            table,
            pbx: Vec::from_iter(pbx(table)),
            phones: of_registrar("trunk"),
            domains: of_registrar("domains"),
            bot: Vec::from_iter(named(table, "trunk", BOT).map(|_| BOT)),
            outward: Vec::from_iter(outward(table)),
            external: external_trunks(table),
            emergency: admission.map(|own| texts(own, "emergency")).unwrap_or_default(),
        }
    }

    fn add_phones(&self, new: &mut Addition<'_>, choices: Choices<'_>) -> Result<(), String> {
        if self.table.contains_key("registrar") {
            return Err("there is a [registrar] already".to_owned());
        }
        self.check_free("trunk", PHONES)?;
        let interfaces = || entries(self.table, "interface");
        let outside = named(self.table, "interface", "outside").into_iter();
        let plain = outside.chain(interfaces()).find(|interface| listens(interface, "udp://"));
        let interface = plain.or(interfaces().next());
        // An exported document has no interfaces, but the trunk of its carrier names one.
        let of_trunk = || {
            let carrier = named(self.table, "trunk", self.external.first()?)?;
            texts(carrier, "interface").pop()
        };
        let name = interface.and_then(|it| texts(it, "name").pop()).or_else(of_trunk);
        let name = name.ok_or("there is no interface for phones")?;
        let fleet = self.table.get("fleet").and_then(Value::as_table);
        let advertised = match fleet {
            Some(fleet) => texts(fleet, "address").pop(),
            None => interface.and_then(|it| texts(it, "advertise").pop()),
        };
        let advertised = advertised.filter(|host| Kind::Host.check(host).is_ok());
        let domain = choices.domain.or(advertised).unwrap_or(choices.address);
        let interface = quoted(&[name]);
        let class = self.class_line();
        new.first += &format!(
            "# The settings for all phones. They may be behind NAT.\n\
             [[trunk]]\nname = \"{PHONES}\"\n{class}interface = {interface}\n\n\
             # In each phone, enter {domain} as server (or domain), its user name and its password.\n\
             [registrar]\ntrunk = \"{PHONES}\"\ndomains = [\"{domain}\"]\n\n\
             # The first users. Add and change users with `sbcctl users` or the console, whose changes replace these entries.\n\
             # A password is stored as HA1, the MD5 sum of name:domain:password.\n"
        );
        for name in free_extensions(1, |number| self.emergency.contains(&number)) {
            let ha1 = (choices.ha1)(&name, domain);
            new.first +=
                &format!("[[user]]\nname = \"{name}\"\nha1-md5 = \"{ha1}\"\neditable = true\n\n");
        }
        let phones = [PHONES];
        self.add_emergency(new, PHONES);
        let callers = [&self.pbx[..], &phones, &self.bot].concat();
        new.first += &new.route("to-phones", &callers, FOR_USERS, &phones);
        new.first += &new.route("did-to-phones", &self.external, FOR_DIDS, &phones);
        new.first += &new.route("phones-to-bot", &phones, &dialling(BOT_NUMBER), &self.bot);
        self.add_outgoing(new, PHONES);
        Ok(())
    }

    /// Returns the tenant's domain.
    fn add_tenant(
        &self,
        new: &mut Addition<'_>,
        numbers: &str,
        choices: Choices<'_>,
    ) -> Result<String, String> {
        let is_served =
            |domain: &str| self.domains.iter().any(|own| own.eq_ignore_ascii_case(domain));
        let mut examples = (1..).map(|number| format!("customer-{number}.example"));
        let example = examples.find(|example| !is_served(example)).unwrap_or_default();
        let domain = choices.domain.map_or(example, str::to_owned);
        if is_served(&domain) {
            return Err(format!("the domain \"{domain}\" is served already"));
        }
        new.first += &format!(
            "# The tenant {domain}. Its phones use this domain, and use the SBC as their outbound proxy.\n"
        );
        let users = free_extensions(2, |number| self.emergency.contains(&number));
        for name in &users {
            let ha1 = (choices.ha1)(name, &domain);
            new.first += &format!(
                "[[user]]\nname = \"{name}\"\ndomain = \"{domain}\"\nha1-md5 = \"{ha1}\"\n\
                 aliases = \"{numbers}{name}\"\ncaller-id = \"{numbers}{name}\"\neditable = true\n\n"
            );
        }
        let (name, phones) = (domain.replace('.', "-"), &self.phones);
        let of_tenant = |keys: &str| format!("tenant = \"{domain}\"\n{keys}");
        new.first += &new.route(&format!("{name}-inside"), phones, &of_tenant(FOR_USERS), phones);
        new.first += "# The tenant's other short numbers must not reach the PBX or the bot, which belong to another customer.\n";
        let (short, others) = (format!("{name}-short"), of_tenant(&dialling("[^0+].*")));
        new.first += &match self.outward.is_empty() {
            true => new.entry(&short, phones, &format!("{others}reject = 404\n")),
            false => new.route(&short, phones, &others, &self.outward),
        };
        let dids = users.map(|user| format!("{numbers}{user}"));
        let callers = self.lacking_for_users(&[&self.external[..], phones].concat());
        new.first += &new.route(&format!("to-{name}"), &callers, &one_of(&dids), phones);
        Ok(domain)
    }

    fn add_queue(&self, new: &mut Addition<'_>, numbers: &str) -> Result<(), String> {
        self.check_extension(QUEUE_NUMBER)?;
        let domain = *self.domains.first().ok_or("the [registrar] has no domain")?;
        let users = entries(self.table, "user");
        let own = users.filter(|user| texts(user, "domain").iter().all(|other| *other == domain));
        let mut agents: Vec<&str> = own.flat_map(|user| texts(user, "name")).take(2).collect();
        if agents.is_empty() {
            agents = vec!["101", "102"];
        }
        if named(self.table, "sound", "music").is_none() {
            new.first += "[[sound]]\nname = \"music\"\n\
                          tones = \"425/200,0/3800\"           # or: file = \"music.wav\"\n\n";
        }
        new.first += &format!(
            "# Callers wait until an agent is free: `sbcctl queues list` shows them.\n\
             [[queue]]\nname = \"{QUEUE_NUMBER}\"\ndomain = \"{domain}\"\n\
             aliases = \"{numbers}{QUEUE_NUMBER}\"\nagents = {}\nmusic = \"music\"\n\n",
            quoted(&agents)
        );
        let callers = self.lacking_for_users(&[&self.pbx[..], &self.phones, &self.bot].concat());
        new.first += &new.route("to-queue", &callers, &dialling(QUEUE_NUMBER), &self.phones);
        let did = one_of(&[format!("{numbers}{QUEUE_NUMBER}")]);
        let callers = self.lacking_for_users(&self.external);
        new.first += &new.route("queue-in", &callers, &did, &self.phones);
        Ok(())
    }

    fn add_bot(&self, new: &mut Addition<'_>, numbers: &str) -> Result<(), String> {
        self.check_free("trunk", BOT)?;
        self.check_extension(BOT_NUMBER)?;
        let (class, did) = (self.class_line(), format!("{numbers}{BOT_NUMBER}"));
        new.first += &format!(
            "# A voice bot. `python3 echo_bot.py` runs one that repeats what it hears.\n\
             [[trunk]]\nname = \"{BOT}\"\n{class}\
             max-calls = 20                     # a limit protects against unexpected charges\n\n\
             [trunk.bot]\nurl = \"ws://127.0.0.1:8765/\"       # wss:// for a bot on another machine\n\
             # The caller IDs that the bot may present.\n\
             numbers = [\"{BOT_NUMBER}\", \"{did}\"]\n\n"
        );
        self.add_emergency(new, BOT);
        let callers = [&self.pbx[..], &self.phones].concat();
        new.first += &new.route("to-bot", &callers, &dialling(BOT_NUMBER), &[BOT]);
        new.first += &new.route("bot-in", &self.external, &one_of(&[did]), &[BOT]);
        new.first += &new.route("bot-to-phones", &[BOT], FOR_USERS, &self.phones);
        self.add_outgoing(new, BOT);
        Ok(())
    }

    /// Gives a new trunk a route for the emergency numbers, unless it can share that of the templates.
    fn add_emergency(&self, new: &mut Addition<'_>, trunk: &str) {
        if self.emergency.is_empty() || named(self.table, "route", EMERGENCY_ROUTE).is_some() {
            return;
        }
        let numbers = one_of(&self.emergency);
        new.first += &new.route(EMERGENCY_ROUTE, &[trunk], &numbers, &self.outward);
    }

    /// The trunks among `sources` from which no route with `for-users` leads to the phones.
    fn lacking_for_users(&self, sources: &[&'t str]) -> Vec<&'t str> {
        let is_general = |route: &&Table| {
            route.get("for-users").and_then(Value::as_bool) == Some(true)
                && !route.contains_key("tenant")
                && texts(route, "target").iter().any(|target| self.phones.contains(target))
        };
        let routes = entries(self.table, "route").filter(is_general);
        let served: Vec<&str> = routes.flat_map(|route| texts(route, "source")).collect();
        sources.iter().copied().filter(|source| !served.contains(source)).collect()
    }

    /// The line by which a new trunk has its numbers normalised; empty without the class of the templates.
    fn class_line(&self) -> String {
        let class = named(self.table, "class", CLASS);
        class.map(|_| format!("class = \"{CLASS}\"\n")).unwrap_or_default()
    }

    fn check_extension(&self, number: &str) -> Result<(), String> {
        if self.emergency.contains(&number) {
            return Err(format!("{number} is an emergency number"));
        }
        WITH_EXTENSION.into_iter().try_for_each(|kind| self.check_free(kind, number))
    }

    /// Numbers with 0 or + in front go to the outside, and all others to the PBX if there is one.
    fn add_outgoing(&self, new: &mut Addition<'_>, trunk: &str) {
        let outside = if self.pbx.is_empty() { "" } else { "ruri = [\"0\", \"+\"]\n" };
        new.last += &new.route(&format!("{trunk}-out"), &[trunk], outside, &self.outward);
        new.last += &new.route(&format!("{trunk}-to-pbx"), &[trunk], "", &self.pbx);
    }

    fn check_free(&self, kind: &str, name: &str) -> Result<(), String> {
        match named(self.table, kind, name) {
            Some(_) => Err(format!("there is a {kind} \"{name}\" already")),
            None => Ok(()),
        }
    }
}

/// The text that is added.
struct Addition<'t> {
    table: &'t Table,
    /// Stands in front of the routes.
    first: String,
    /// Stands at the end.
    last: String,
}

impl Addition<'_> {
    /// A route with the lines `keys` to the first of `targets`; empty without a source or a target.
    fn route(&self, name: &str, sources: &[&str], keys: &str, targets: &[&str]) -> String {
        let Some(target) = targets.first() else { return String::new() };
        self.entry(name, sources, &format!("{keys}target = {}\n", quoted(&[target])))
    }

    fn entry(&self, name: &str, sources: &[&str], keys: &str) -> String {
        if sources.is_empty() {
            return String::new();
        }
        let numbered = (2..).map(|number| format!("{name}-{number}"));
        let mut names = [name.to_owned()].into_iter().chain(numbered);
        let name =
            names.find(|name| named(self.table, "route", name).is_none()).unwrap_or_default();
        format!("[[route]]\nname = \"{name}\"\nsource = {}\n{keys}\n", quoted(sources))
    }
}

/// The line of a route for the numbers that match a pattern as a whole.
fn dialling(pattern: &str) -> String {
    format!("ruri-regex = '^{pattern}$'\n")
}

/// The line of a route for exactly these numbers.
fn one_of(numbers: &[impl AsRef<str>]) -> String {
    let patterns: Vec<String> = numbers.iter().map(|it| regex::escape(it.as_ref())).collect();
    match &patterns[..] {
        [one] => dialling(one),
        several => dialling(&format!("({})", several.join("|"))),
    }
}

/// One text, or a list of several.
fn quoted(texts: &[&str]) -> String {
    match texts {
        [one] => Value::from(*one).to_string(),
        several => Value::from(several.to_vec()).to_string(),
    }
}

/// `text` with `domain` as a tenant beside its `domains`.
fn with_tenant(text: &str, domains: &[&str], domain: &str) -> Result<String, String> {
    let mut document = editable(text)?;
    let first = *domains.first().ok_or("the [registrar] has no domain")?;
    let registrar = &mut document["registrar"];
    let has_tenants = registrar.get("tenants").and_then(Item::as_bool) == Some(true);
    let realm = registrar.get("realm").and_then(Item::as_str).unwrap_or(first);
    if !has_tenants && (domains.len() > 1 || realm != first) {
        let why = "the [registrar] has several domains or a realm of its own, whose users would need \
                   new passwords: set `tenants` yourself";
        return Err(why.to_owned());
    }
    registrar["domains"] = value(Array::from_iter(domains.iter().copied().chain([domain])));
    if !has_tenants {
        registrar["tenants"] = value(true);
    }
    for kind in WITH_DOMAIN {
        let entries = document.get_mut(kind).and_then(Item::as_array_of_tables_mut);
        for entry in entries.into_iter().flat_map(|entries| entries.iter_mut()) {
            entry.entry("domain").or_insert(value(first));
        }
    }
    Ok(document.to_string())
}

/// In a fleet, each domain needs a cell. A new one goes to the first cell, with the phones that are there.
fn with_domains_in_cells(text: String) -> Result<String, String> {
    let table = parse(&text)?;
    let Some(fleet) = table.get("fleet").and_then(Value::as_table) else { return Ok(text) };
    let placed: Vec<&str> =
        entries(fleet, "cell").flat_map(|cell| texts(cell, "tenants")).collect();
    let mut domains = Site::of(&table).domains;
    domains.retain(|domain| !placed.contains(domain));
    let Some(first) = entries(fleet, "cell").next() else { return Ok(text) };
    if domains.is_empty() {
        return Ok(text);
    }
    let mut document = editable(&text)?;
    let tenants = Array::from_iter(texts(first, "tenants").into_iter().chain(domains));
    document["fleet"]["cell"][0]["tenants"] = value(tenants);
    Ok(document.to_string())
}

/// Among several tenants, the bot of [`Part::Bot`] belongs to the first, like the phones that call it. A
/// bot without `numbers` is left to the operator, because it could start no call in a tenant.
fn with_bot_in_first_tenant(text: String) -> Result<String, String> {
    let table = parse(&text)?;
    let has_tenants =
        table.get("registrar").and_then(|it| it.get("tenants")?.as_bool()) == Some(true);
    let bot = named(&table, "trunk", BOT).and_then(|trunk| trunk.get("bot")?.as_table());
    let lacks_tenant =
        bot.is_some_and(|it| !it.contains_key("tenant") && !texts(it, "numbers").is_empty());
    let first = Site::of(&table).domains.first().copied();
    let (Some(first), true) = (first, has_tenants && lacks_tenant) else { return Ok(text) };
    let mut document = editable(&text)?;
    let trunks = document.get_mut("trunk").and_then(Item::as_array_of_tables_mut);
    for trunk in trunks.into_iter().flat_map(|trunks| trunks.iter_mut()) {
        if trunk.get("name").and_then(Item::as_str) == Some(BOT) {
            trunk["bot"]["tenant"] = value(first);
        }
    }
    Ok(document.to_string())
}
