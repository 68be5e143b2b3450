//! Converts the gateways, carriers and named lists of drouting, and reads the lists that name them.

use hashbrown::HashMap;

use crate::import::{Import, Server};
use crate::plan::{Admission, Member, Order, Origin, Party, Plan};
use crate::routing::prefix_file::add_step;
use crate::routing::{SortOrder, gateway};
use crate::row::{Row, Skip};
use crate::uri::Uri;

const MALFORMED: &str = "not a list of gateways; the old server skips the row too";
const UNKNOWN: &str = "it names a gateway or list that does not exist; the old server skips it too";
pub(super) const INCOMPLETE: &str =
    "calls skip the gateways and carriers that are unknown or left out";
/// The most groups for the parts of lists. Groups are in the configuration, which would otherwise
/// grow with the rules.
const PARTS_MAX: usize = if cfg!(test) { 2 } else { 10_000 };

/// The groups of which a call tries one gateway, by their sorted trunks.
pub(super) type Parts = HashMap<Vec<String>, String>;

/// The trunk of each gateway, and the lists of them that have a name.
pub(super) struct Gateways {
    /// The form of Kamailio, and of OpenSIPS before 1.8: gateways are numbers, and `#` begins the
    /// number of a list.
    is_numbered: bool,
    sort_order: SortOrder,
    /// `None` for a gateway that the old server has, and that was left out.
    trunks: HashMap<String, Option<String>>,
    lists: HashMap<String, String>,
    /// `None` for a carrier that is disabled or has no gateway.
    carriers: HashMap<String, Option<Carrier>>,
}

struct Carrier {
    name: String,
    members: Vec<Member>,
    order: Order,
    first_only: bool,
}

#[derive(Clone, Copy)]
enum Target<'g> {
    Trunk(&'g str),
    Carrier(&'g Carrier),
}

/// The column `gwlist`, in the parts between its semicolons.
#[derive(Default)]
pub(super) struct GatewayList<'g> {
    parts: Vec<Vec<(Target<'g>, u32)>>,
    /// It names gateways or carriers that are missing here.
    pub(super) is_incomplete: bool,
}

impl GatewayList<'_> {
    pub(super) fn is_empty(&self) -> bool {
        self.parts.iter().all(Vec::is_empty)
    }

    fn has_weight(&self) -> bool {
        self.parts.iter().flatten().any(|(_, weight)| *weight > 0)
    }
}

impl Gateways {
    pub(super) fn read(import: &mut Import<'_>, sort_order: SortOrder) -> anyhow::Result<Gateways> {
        let mut own = Gateways {
            is_numbered: import.server == Server::Kamailio
                || !import.has_column("dr_gateways", "id"),
            sort_order,
            trunks: HashMap::new(),
            lists: HashMap::new(),
            carriers: HashMap::new(),
        };
        let server = import.server;
        import.read("dr_gateways", &["gwid", "address"], |row, plan| {
            let id = row.text("gwid");
            if own.trunks.contains_key(id) {
                return Err(Skip::new("gwid", "an earlier row has this gateway"));
            }
            let trunk = trunk(row, plan, server, own.is_numbered);
            own.trunks.insert(id.to_owned(), trunk.clone().ok());
            trunk.map(drop)
        })?;
        import.read("dr_gw_lists", &["id", "gwlist"], |row, _| {
            row.ignore(&["description"]);
            let text = row.text("gwlist");
            own.numbered(text).map_err(|reason| Skip::new("gwlist", reason))?;
            own.lists.insert(row.text("id").to_owned(), text.to_owned());
            Ok(())
        })?;
        import.read("dr_carriers", &["carrierid", "gwlist"], |row, _| {
            let id = row.text("carrierid");
            if own.carriers.contains_key(id) {
                return Err(Skip::new("carrierid", "an earlier row has this carrier"));
            }
            let (carrier, result) = match own.carrier(row) {
                Ok(carrier) => (Some(carrier), Ok(())),
                Err(skip) => (None, Err(skip)),
            };
            own.carriers.insert(id.to_owned(), carrier);
            result
        })?;
        Ok(own)
    }

    fn carrier(&self, row: &Row<'_>) -> Result<Carrier, Skip> {
        row.ignore(&["description"]);
        note_attributes(row);
        // Before `sort_alg`, the lowest bit asked for weights, and the others were one place higher.
        let flags: u32 = row.number("flags")?.unwrap_or(0);
        let (is_weighted, flags) = match row.has("sort_alg") {
            true => (is_weighted(row), flags),
            false => (flags & 1 != 0, flags >> 1),
        };
        let state: u32 = row.number("state")?.unwrap_or(flags & 2);
        if state != 0 {
            return Err(Skip::new("state", "the carrier is disabled, so the rules go without it"));
        }
        let list = self.named(row.text("gwlist")).map_err(|reason| Skip::new("gwlist", reason))?;
        let mut members = Vec::new();
        for (target, weight) in list.parts.concat() {
            let Target::Trunk(trunk) = target else { return Err(Skip::new("gwlist", MALFORMED)) };
            members.push(Member { trunk: trunk.to_owned(), weight });
        }
        if members.is_empty() {
            return Err(Skip::new(
                "gwlist",
                "the carrier has no gateway, so the rules go without it",
            ));
        }
        if list.is_incomplete {
            row.note("gwlist", INCOMPLETE);
        }
        // Without any weight, OpenSIPS keeps the order of the list.
        let is_weighted = is_weighted && members.iter().any(|member| member.weight > 0);
        if !is_weighted {
            members.iter_mut().for_each(|member| member.weight = 1);
        }
        Ok(Carrier {
            name: format!("carrier-{}", row.text("carrierid")),
            members,
            order: if is_weighted { Order::Weighted } else { Order::Listed },
            first_only: flags & 1 != 0,
        })
    }

    /// Reads the list of a rule. The error is the reason why the rule is left out.
    pub(super) fn list(&self, text: &str) -> Result<GatewayList<'_>, &'static str> {
        if !self.is_numbered {
            return self.named(text);
        }
        match text.strip_prefix('#') {
            Some(id) => self.numbered(self.lists.get(id.trim_start_matches('0')).ok_or(UNKNOWN)?),
            None => self.numbered(text),
        }
    }

    /// `1,2;3|4`. One unknown gateway spoils the list.
    fn numbered(&self, text: &str) -> Result<GatewayList<'_>, &'static str> {
        let mut list = GatewayList::default();
        for part in text.strip_suffix([',', '|', ';']).unwrap_or(text).split(';') {
            let mut targets = Vec::new();
            for item in part.split([',', '|']) {
                if item.trim().is_empty() {
                    return Err(MALFORMED);
                }
                for id in item.split_whitespace() {
                    let id: u32 = id.parse().map_err(|_| MALFORMED)?;
                    match self.trunks.get(&id.to_string()).ok_or(UNKNOWN)? {
                        Some(trunk) => targets.push((Target::Trunk(trunk), 1)),
                        None => list.is_incomplete = true,
                    }
                }
            }
            list.parts.push(targets);
        }
        Ok(list)
    }

    /// `gw1=75,#carrier=25`. Unknown names are skipped, and a missing weight is 0.
    fn named(&self, text: &str) -> Result<GatewayList<'_>, &'static str> {
        let mut targets = Vec::new();
        let mut is_incomplete = false;
        for item in text.split_terminator([',', '|']) {
            let (id, weight) = item.split_once('=').unwrap_or((item, "0"));
            let (id, weight) = (id.trim(), weight.trim().parse().map_err(|_| MALFORMED)?);
            if id.is_empty() || id.contains([' ', ';']) {
                return Err(MALFORMED);
            }
            let target = match id.strip_prefix('#') {
                Some(id) => self.carriers.get(id).and_then(Option::as_ref).map(Target::Carrier),
                None => self.trunks.get(id).and_then(Option::as_deref).map(Target::Trunk),
            };
            is_incomplete |= target.is_none();
            targets.extend(target.map(|target| (target, weight)));
        }
        Ok(GatewayList { parts: vec![targets], is_incomplete })
    }

    /// The list as a prefix file has it, and whether a part lacks its group because there are too
    /// many. Groups are added to the plan only now, because a node refuses one that no route leads to.
    pub(super) fn target(
        &self,
        list: &GatewayList<'_>,
        is_weighted: bool,
        parts: &mut Parts,
        plan: &mut Plan,
    ) -> (String, bool) {
        let order = match (self.is_numbered, is_weighted && list.has_weight()) {
            (true, _) => self.sort_order,
            (false, true) => SortOrder::Shuffled,
            (false, false) => SortOrder::Listed,
        };
        let mut text = String::new();
        let mut lacks_group = false;
        for part in &list.parts {
            let names: Vec<String> = part.iter().map(|(target, _)| target.name(plan)).collect();
            let step: Vec<(&str, u32)> = names
                .iter()
                .zip(part)
                .map(|(name, (_, weight))| (name.as_str(), *weight))
                .collect();
            match order {
                SortOrder::Listed => step.chunks(1).for_each(|one| add_step(&mut text, one)),
                SortOrder::OneOfEach if step.len() > 1 => {
                    if let Some(group) = one_of(names.clone(), parts, plan) {
                        add_step(&mut text, &[(group.as_str(), 1)]);
                    } else {
                        lacks_group = true;
                        add_step(&mut text, &step);
                    }
                }
                SortOrder::Shuffled | SortOrder::OneOfEach => add_step(&mut text, &step),
            }
        }
        (text, lacks_group)
    }
}

/// The group that gives a call one of these trunks; `None` if it would be one too many.
fn one_of(mut trunks: Vec<String>, parts: &mut Parts, plan: &mut Plan) -> Option<String> {
    trunks.sort_unstable();
    if let Some(group) = parts.get(&trunks) {
        return Some(group.clone());
    }
    if parts.len() == PARTS_MAX {
        return None;
    }
    let members: Vec<Member> =
        trunks.iter().map(|trunk| Member { trunk: trunk.clone(), weight: 1 }).collect();
    let group = plan.first_of_group("dr-one-of", &members, Order::Weighted);
    parts.insert(trunks, group.clone());
    Some(group)
}

impl Target<'_> {
    fn name(self, plan: &mut Plan) -> String {
        match self {
            Target::Trunk(name) => name.to_owned(),
            Target::Carrier(carrier) if carrier.first_only => {
                plan.first_of_group(&carrier.name, &carrier.members, carrier.order)
            }
            Target::Carrier(carrier) => plan.group(&carrier.name, &carrier.members, carrier.order),
        }
    }
}

/// Adds the trunk of a gateway to the plan, and returns its name.
fn trunk(
    row: &Row<'_>,
    plan: &mut Plan,
    server: Server,
    is_numbered: bool,
) -> Result<String, Skip> {
    row.ignore(&["description"]);
    note_attributes(row);
    let uri = Uri::parse(row.text("address")).map_err(|reason| Skip::new("address", reason))?;
    if !uri.user.is_empty() || uri.has_parameters {
        row.note("address", "requests go to it without the user and the parameters");
    }
    let mut keys = gateway::strip_and_prefix(row, "pri_prefix")?;
    // 1 is the operator's switch. With 2, the gateway was down at the last probe.
    let state: u32 = row.number("state")?.unwrap_or(0);
    if state == 1 {
        keys = keys.with("enabled", false);
    }
    let probe_mode: u32 = row.number("probe_mode")?.unwrap_or(0);
    let kind: u32 = row.number("type")?.unwrap_or(0);
    let id = row.text("gwid");
    let preferred_name = if is_numbered { format!("dr-gw-{id}") } else { id.to_owned() };
    let origin = match server {
        Server::Kamailio => Origin::of(&uri.peer),
        Server::OpenSips => Origin::with_default_port(&uri.peer),
    };
    let trunk = plan.trunk(&preferred_name, uri.peer, keys);
    trunk.probe |= probe_mode != 0 || state == 2;
    let name = trunk.name.clone();
    let party = Party::Gateway { trunk: name.clone() };
    let mut admission = Admission::new(row, Some(origin), "dr-gateways".to_owned(), party);
    admission.roles.push(format!("dr-type-{kind}"));
    plan.admissions.push(admission);
    Ok(name)
}

/// Whether the column `sort_alg` asks for weights.
pub(super) fn is_weighted(row: &Row<'_>) -> bool {
    let algorithm = row.text("sort_alg");
    if algorithm == "Q" {
        row.note(
            "sort_alg",
            "the gateways are tried as listed; a group can have order = \"quality\"",
        );
    }
    algorithm == "W"
}

pub(super) fn note_attributes(row: &Row<'_>) {
    if !row.text("attrs").is_empty() {
        row.note("attrs", "only the old script knows what the attributes mean");
    }
}
