//! DNS challenges (RFC 8555 §8.4): publishes their TXT records, and asks the zone's own servers
//! whether they have them.

mod wire;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use hickory_proto::rr::{Name, RData, Record as DnsRecord, RecordType};
use sbc_http::{Endpoint, Service};

use crate::config::DnsConfig;
use crate::fault::Fault;
use crate::order::StepResult;
use crate::record::Challenges;
use crate::resolver::Resolver;

const CNAMES_MAX: usize = 8;
/// The most name servers of a zone, and addresses of a name server, that are asked.
const SERVERS_MAX: usize = 16;
const SERVICE_WITHIN: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Present,
    Remove,
}

/// The record of one challenge.
struct TxtRecord {
    name: Name,
    /// The authority would find the value here too. It is used if `name` cannot be changed.
    other_name: Option<Name>,
    value: String,
}

/// The DNS for one step of an order.
pub(crate) struct Dns<'a> {
    config: &'a DnsConfig,
    resolver: &'a dyn Resolver,
    /// The server that takes the updates.
    primary: Option<SocketAddr>,
}

impl<'a> Dns<'a> {
    pub(crate) async fn new(
        config: Option<&'a DnsConfig>,
        resolver: &'a dyn Resolver,
    ) -> Result<Dns<'a>, Fault> {
        let config = config.ok_or_else(|| Fault::refused("[acme.dns] has been removed"))?;
        let mut dns = Dns { config, resolver, primary: None };
        if let DnsConfig::Update(update) = config {
            dns.primary = Some(dns.address_of(&update.server).await?);
        }
        Ok(dns)
    }

    /// Adds or removes the records of all challenges. Both can be repeated.
    pub(crate) async fn change(
        &self,
        change: Change,
        challenges: &Challenges,
        domains: &[String],
    ) -> Result<StepResult, Fault> {
        let service = match self.config {
            DnsConfig::Service(endpoint) => Some(open_service(endpoint).await?),
            DnsConfig::Update(_) => None,
        };
        for TxtRecord { name, other_name, value } in self.records(challenges, domains).await? {
            let changed = self.change_one(service.as_ref(), change, &name, &value).await;
            if let (Err(fault), Some(other)) = (&changed, &other_name) {
                let instead = self.change_one(service.as_ref(), change, other, &value).await;
                instead.map_err(|why| Fault::passing(format!("{fault}; {why}")))?;
            } else {
                changed?;
            }
        }
        Ok(StepResult::Done)
    }

    async fn change_one(
        &self,
        service: Option<&Service>,
        change: Change,
        name: &Name,
        value: &str,
    ) -> Result<(), Fault> {
        match (service, self.config, self.primary) {
            (Some(service), _, _) => call_service(service, change, name, value).await,
            (None, DnsConfig::Update(config), Some(server)) => {
                let zone = self.zone_of(name).await?;
                let update = wire::update(config, server, &zone, (name, value), change).await;
                update.map_err(|why| {
                    Fault::passing(format!("no update of {name} at {server}: {why}"))
                })
            }
            (None, _, _) => {
                debug_assert!(false, "there is a service or a primary");
                Ok(())
            }
        }
    }

    /// Whether all authoritative servers have all records.
    pub(crate) async fn check_spread(
        &self,
        challenges: &Challenges,
        domains: &[String],
    ) -> Result<StepResult, Fault> {
        let is_spread = |result: &Result<StepResult, Fault>| {
            matches!(result, Ok(StepResult::Done | StepResult::Unconfirmed))
        };
        let mut silent = BTreeSet::new();
        let mut outcome = StepResult::Done;
        for TxtRecord { name, other_name, value } in self.records(challenges, domains).await? {
            let mut spread = self.spread_of(&name, &value, &mut silent).await;
            if !is_spread(&spread)
                && let Some(other) = other_name
            {
                let instead = self.spread_of(&other, &value, &mut silent).await;
                if is_spread(&instead) || spread.is_err() {
                    spread = instead;
                }
            }
            match spread? {
                StepResult::Done => {}
                StepResult::Unconfirmed => outcome = StepResult::Unconfirmed,
                not_yet => return Ok(not_yet),
            }
        }
        Ok(outcome)
    }

    async fn spread_of(
        &self,
        name: &Name,
        value: &str,
        silent: &mut BTreeSet<SocketAddr>,
    ) -> Result<StepResult, Fault> {
        let not_yet = |reason| Ok(StepResult::NotYet { reason, retry_after_ms: None });
        let mut is_confirmed = false;
        let mut outcome = StepResult::Done;
        let zone = self.zone_of(name).await?;
        for (server, addresses) in self.servers_of(&zone).await? {
            match has_value(&addresses, name, value, silent).await {
                Some(true) => is_confirmed = true,
                Some(false) => return not_yet(format!("{server} lacks the record {name}")),
                None => outcome = StepResult::Unconfirmed,
            }
        }
        if !is_confirmed {
            return not_yet(format!("no name server of {zone} answers"));
        }
        Ok(outcome)
    }

    async fn records(
        &self,
        challenges: &Challenges,
        domains: &[String],
    ) -> Result<Vec<TxtRecord>, Fault> {
        let mut records = Vec::new();
        for (index, token) in &challenges.tokens {
            let domain = domains.get(*index).ok_or_else(|| Fault::refused("no such domain"))?;
            let name = format!("_acme-challenge.{}.", domain.trim_start_matches("*."));
            let name = Name::from_ascii(&name).map_err(Fault::refused)?;
            let (name, other_name) = self.places(name).await?;
            records.push(TxtRecord { name, other_name, value: challenges.txt_value(token) });
        }
        Ok(records)
    }

    /// The names of a [`TxtRecord`]: the end of the CNAMEs, and a name on the way there that has its
    /// CNAME only from a wildcard. A record at that one takes the wildcard's place (RFC 4592 §2.2).
    async fn places(&self, mut name: Name) -> Result<(Name, Option<Name>), Fault> {
        let mut unused: Option<Name> = None;
        for _ in 0..=CNAMES_MAX {
            let target = match (self.cname(&name).await, &unused) {
                (Ok(Some(target)), _) => target,
                (Ok(None), None) => return Ok((name, None)),
                // A record below a name that only the wildcard gives would hide that name's CNAME.
                (Ok(None), Some(own)) if self.is_from_wildcard(&own.base_name()).await => {
                    return Ok((name, unused));
                }
                (Ok(None) | Err(_), Some(own)) => return Ok((own.clone(), Some(name))),
                (Err(fault), None) => return Err(fault),
            };
            if unused.is_none() && self.is_from_wildcard(&name).await {
                unused = Some(name);
            }
            name = target;
        }
        let endless =
            || Fault::refused(format!("more than {CNAMES_MAX} CNAME records lead to {name}"));
        Ok((unused.ok_or_else(endless)?, None))
    }

    /// Whether a name has a CNAME that a random sibling has as well.
    async fn is_from_wildcard(&self, name: &Name) -> bool {
        let Ok(Some(target)) = self.cname(name).await else { return false };
        let label = format!("{:015x}", rand::random::<u64>() >> 4);
        let Ok(sibling) = name.base_name().prepend_label(label.as_str()) else { return false };
        self.cname(&sibling).await == Ok(Some(target))
    }

    async fn cname(&self, name: &Name) -> Result<Option<Name>, Fault> {
        Ok(match self.own(name, RecordType::CNAME).await?.pop() {
            Some(RData::CNAME(target)) => Some(target.0),
            Some(_) | None => None,
        })
    }

    /// The nearest ancestor of a name that has an SOA record, or the name itself.
    async fn zone_of(&self, name: &Name) -> Result<Name, Fault> {
        let mut zone = name.clone();
        while !zone.is_root() {
            if !self.own(&zone, RecordType::SOA).await?.is_empty() {
                return Ok(zone);
            }
            zone = zone.base_name();
        }
        Err(Fault::passing(format!("no zone has the name {name}")))
    }

    /// The servers of a zone, each with its addresses.
    async fn servers_of(&self, zone: &Name) -> Result<Vec<(String, Vec<SocketAddr>)>, Fault> {
        let mut servers = Vec::new();
        for data in self.own(zone, RecordType::NS).await?.into_iter().take(SERVERS_MAX) {
            let RData::NS(host) = data else { continue };
            let mut addresses = self.addresses(&host.0, 53).await;
            for address in &mut addresses {
                // The primary may have another port.
                *address = self.primary.filter(|own| own.ip() == address.ip()).unwrap_or(*address);
            }
            servers.push((format!("the name server {}", host.0), addresses));
        }
        Ok(servers)
    }

    async fn address_of(&self, server: &str) -> Result<SocketAddr, Fault> {
        if let Ok(address) = server.parse() {
            return Ok(address);
        }
        let unknown = || Fault::passing(format!("the name server {server} has no address"));
        let (host, port) = server.rsplit_once(':').ok_or_else(unknown)?;
        let host = Name::from_ascii(format!("{host}.")).map_err(|_| unknown())?;
        let addresses = self.addresses(&host, port.parse().map_err(|_| unknown())?).await;
        addresses.first().copied().ok_or_else(unknown)
    }

    async fn addresses(&self, host: &Name, port: u16) -> Vec<SocketAddr> {
        let mut records = self.lookup(host, RecordType::A).await.unwrap_or_default();
        records.extend(self.lookup(host, RecordType::AAAA).await.unwrap_or_default());
        let addresses = records.iter().filter_map(|record| record.data.ip_addr());
        addresses.take(SERVERS_MAX).map(|ip| SocketAddr::new(ip, port)).collect()
    }

    /// The records of a name itself, without those behind a CNAME.
    async fn own(&self, name: &Name, kind: RecordType) -> Result<Vec<RData>, Fault> {
        let records = self.lookup(name, kind).await?.into_iter();
        let own = records.filter(|record| record.name == *name && record.record_type() == kind);
        Ok(own.map(|record| record.data).collect())
    }

    /// Asks the primary if the resolver fails: a private zone may be known only there.
    async fn lookup(&self, name: &Name, kind: RecordType) -> Result<Vec<DnsRecord>, Fault> {
        let error = match self.resolver.lookup(name.clone(), kind).await {
            Ok(records) => return Ok(records),
            Err(error) => error,
        };
        if let Some(primary) = self.primary
            && let Ok(answer) = wire::ask(primary, name, kind).await
        {
            return Ok(answer.answers);
        }
        Err(Fault::passing(format!("the {kind} record of {name} cannot be looked up: {error}")))
    }
}

/// Whether a server has a value at each address that answers; `None` if none does. An address may be
/// of a family that this machine cannot reach, so it is asked once and then kept in `silent`.
async fn has_value(
    addresses: &[SocketAddr],
    name: &Name,
    value: &str,
    silent: &mut BTreeSet<SocketAddr>,
) -> Option<bool> {
    let mut verdict = None;
    for address in addresses {
        if silent.contains(address) {
            continue;
        }
        let Ok(answer) = wire::ask(*address, name, RecordType::TXT).await else {
            silent.insert(*address);
            continue;
        };
        let is_it = |record: &DnsRecord| match &record.data {
            RData::TXT(text) => text.txt_data.concat() == value.as_bytes(),
            _ => false,
        };
        if !answer.answers.iter().any(is_it) {
            return Some(false);
        }
        verdict = Some(true);
    }
    verdict
}

async fn open_service(endpoint: &Endpoint) -> Result<Service, Fault> {
    let endpoint = endpoint.clone();
    let service = tokio::task::spawn_blocking(move || Service::new(&endpoint)).await;
    service.map_err(Fault::passing)?.map_err(Fault::passing)
}

async fn call_service(
    service: &Service,
    change: Change,
    name: &Name,
    value: &str,
) -> Result<(), Fault> {
    let failed = |why: String| Fault::passing(format!("the DNS service {why}"));
    let event = match change {
        Change::Present => "present",
        Change::Remove => "remove",
    };
    let name = name.to_ascii();
    let name = name.trim_end_matches('.');
    let body = serde_json::json!({ "event": event, "name": name, "value": value });
    // A later attempt may present the same value again, so the key cannot be made of it.
    let key = format!("{:032x}", rand::random::<u128>());
    let answer =
        tokio::time::timeout(SERVICE_WITHIN, service.deliver(&key, body.to_string().into()));
    let answer = answer.await.map_err(|_| failed("has not answered in time".to_owned()))?;
    let answer = answer.map_err(|error| failed(format!("has not answered: {error:#}")))?;
    if !(200..300).contains(&answer.status) {
        let words = String::from_utf8_lossy(&answer.body);
        return Err(failed(format!("answers {} {words}", answer.status)));
    }
    Ok(())
}
