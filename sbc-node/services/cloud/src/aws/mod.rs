//! The provider `aws`: secondary addresses within a subnet, and routes across zones.
//!
//! An address with `route-tables` moves by `ReplaceRoute` in each of them, any other by
//! `AssignPrivateIpAddresses`. Both take it from its former machine, so nothing is ever unassigned.

mod api;
mod instance;
mod xml;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use api::{Api, list, parameters};
use aws_credential_types::Credentials;
use futures_util::future::{join, join_all};
use instance::Instance;
use sbc_base::secret::Secret;
use sbc_http::{Client, Url};

use crate::config::AwsConfig;
use crate::provider::{Address, Failure, Group, GroupLocation, Notes, Operation, Provider};

pub(crate) use instance::from_environment;
use xml::{Interface, Route};

const METADATA: &str = "http://169.254.169.254";
const UNTRIED_ASSIGN: &str = "not tried: ec2:AssignPrivateIpAddresses, which has no dry run";

/// See the [module](self).
pub(crate) struct Aws {
    api: Api,
}

/// The route to an address in one table.
struct Routed<'a> {
    address: &'a Address,
    table: &'a str,
}

impl Routed<'_> {
    fn destination(&self) -> String {
        format!("{}/32", self.address.ip)
    }

    fn among<'r>(&self, routes: &'r [Route]) -> Result<&'r Route, Failure> {
        let (table, destination) = (self.table, self.destination());
        let found =
            routes.iter().find(|route| route.table == table && route.destination == destination);
        found.ok_or_else(|| {
            Failure::new(format!("{table} has no route to {destination}: create it"))
        })
    }
}

/// Some addresses by the way in which they move.
struct Moves<'a> {
    /// The secondary addresses of each device.
    secondary: BTreeMap<&'a str, Vec<IpAddr>>,
    routed: Vec<Routed<'a>>,
}

impl<'a> Moves<'a> {
    fn of(groups: &'a [Group]) -> Moves<'a> {
        let mut moves = Moves { secondary: BTreeMap::new(), routed: Vec::new() };
        for address in groups.iter().flat_map(|group| &group.addresses) {
            if address.route_tables.is_empty() {
                moves.secondary.entry(&address.device).or_default().push(address.ip);
            }
            moves.routed.extend(address.route_tables.iter().map(|table| Routed { address, table }));
        }
        moves
    }
}

impl Aws {
    /// `credentials` take the place of those of the instance's role.
    pub(crate) fn new(
        config: &AwsConfig,
        credentials: Option<Credentials>,
    ) -> Result<Aws, Failure> {
        let parse = |text: &str| Url::parse(text).map_err(|error| Failure::of(&error));
        let metadata = parse(config.metadata.as_ref().map_or(METADATA, Secret::expose))?;
        let endpoint = config.endpoint.as_ref().map(|url| parse(url.expose())).transpose()?;
        if endpoint
            .as_ref()
            .is_some_and(|url| !url.username().is_empty() || url.password().is_some())
        {
            return Err(Failure::new(
                "endpoint has a user or password, but requests are signed instead",
            ));
        }
        let client = Client::new(config.ca.as_deref(), api::BODY_BYTES_MAX);
        let client = client.map_err(|error| Failure::of(&error))?;
        let instance = Instance::new(metadata, config.region.clone(), credentials)?;
        Ok(Aws { api: Api { instance, client, endpoint } })
    }

    async fn take_addresses(&self, device: &str, addresses: &[IpAddr]) -> Result<(), Failure> {
        let id = self.api.instance.interface(device).await?;
        let mut all = parameters([("NetworkInterfaceId", &id), ("AllowReassignment", "true")]);
        all.extend(list("PrivateIpAddress", addresses));
        self.api.change("AssignPrivateIpAddresses", all).await
    }

    async fn take_route(&self, routed: &Routed<'_>) -> Result<(), Failure> {
        let id = self.api.instance.interface(&routed.address.device).await?;
        self.api.change("ReplaceRoute", route_to(routed, &id)).await
    }

    /// All requests leave at once, and the failure of one does not stop the others.
    async fn take(&self, moves: Moves<'_>) -> Result<(), Failure> {
        let mut addresses = Vec::new();
        for (device, ips) in &moves.secondary {
            addresses.push(self.take_addresses(device, ips));
        }
        let mut routes = Vec::new();
        for routed in &moves.routed {
            routes.push(self.take_route(routed));
        }
        let (addresses, routes) = join(join_all(addresses), join_all(routes)).await;
        addresses.into_iter().chain(routes).collect()
    }

    async fn own_interface(&self, device: &str) -> Result<Interface, Failure> {
        let id = self.api.instance.interface(device).await?;
        let found = self.interfaces(list("NetworkInterfaceId", [&id])).await?;
        let own = found.into_iter().find(|interface| interface.id == id);
        own.ok_or_else(|| Failure::new(format!("EC2 does not know the network interface {id}")))
    }

    async fn interfaces(&self, parameters: api::Parameters) -> Result<Vec<Interface>, Failure> {
        self.api.describe("DescribeNetworkInterfaces", parameters, xml::interfaces).await
    }

    async fn routes(&self, routed: &[Routed<'_>]) -> Result<Vec<Route>, Failure> {
        let tables: BTreeSet<&str> = routed.iter().map(|routed| routed.table).collect();
        if tables.is_empty() {
            return Ok(Vec::new());
        }
        self.api.describe("DescribeRouteTables", list("RouteTableId", tables), xml::routes).await
    }

    async fn locate_addresses(
        &self,
        device: &str,
        addresses: &[IpAddr],
    ) -> Result<GroupLocation, Failure> {
        let own = self.own_interface(device).await?;
        if let Some(absent) = addresses.iter().find(|ip| !own.addresses.contains(ip)) {
            // Other networks may have the same private address.
            let filters = parameters([
                ("Filter.1.Name", "subnet-id"),
                ("Filter.1.Value.1", &own.subnet),
                ("Filter.2.Name", "addresses.private-ip-address"),
                ("Filter.2.Value.1", &absent.to_string()),
            ]);
            return Ok(match self.interfaces(filters).await.as_deref() {
                Ok([other, ..]) => GroupLocation::elsewhere(&other.id),
                Ok([]) => GroupLocation::elsewhere("no machine"),
                Err(_) => GroupLocation::elsewhere("another machine"),
            });
        }
        // The API lists an address before the move is done. The metadata follow the packets.
        Ok(match self.api.instance.addresses(device).await {
            Some(arrived) if addresses.iter().any(|ip| !arrived.contains(ip)) => {
                GroupLocation::elsewhere("the former machine")
            }
            Some(_) | None => GroupLocation::Here,
        })
    }

    async fn locate_group(&self, moves: Moves<'_>) -> Result<GroupLocation, Failure> {
        for (device, addresses) in &moves.secondary {
            if let elsewhere @ GroupLocation::Elsewhere(_) =
                self.locate_addresses(device, addresses).await?
            {
                return Ok(elsewhere);
            }
        }
        let routes = self.routes(&moves.routed).await?;
        for routed in &moves.routed {
            let own = self.api.instance.interface(&routed.address.device).await?;
            let target = routed.among(&routes)?.interface.as_deref();
            if target != Some(&own) {
                return Ok(GroupLocation::elsewhere(target.unwrap_or("no machine")));
            }
        }
        Ok(GroupLocation::Here)
    }

    async fn check_addresses(&self, device: &str, addresses: &[IpAddr]) -> Result<Notes, Failure> {
        self.own_interface(device).await?;
        let Some(subnet) = self.api.instance.subnet(device).await else {
            return Ok(vec![format!("not tried: the subnet of {device}, which the metadata lack")]);
        };
        match addresses.iter().find(|ip| !subnet.contains(**ip)) {
            Some(ip) => Err(Failure::new(format!(
                "{ip} is not in the subnet {subnet} of {device}: it needs route-tables"
            ))),
            None => Ok(Notes::new()),
        }
    }

    async fn check_routes(&self, all: &[Routed<'_>]) -> Result<Notes, Failure> {
        let devices: BTreeSet<&str> = all.iter().map(|routed| &*routed.address.device).collect();
        for device in devices {
            let Interface { id, checks_addresses, .. } = self.own_interface(device).await?;
            if checks_addresses {
                return Err(Failure::new(format!(
                    "{id} drops routed packets: turn its source/destination check off"
                )));
            }
        }
        let routes = self.routes(all).await?;
        let mut tried = BTreeSet::new();
        for routed in all {
            let route = routed.among(&routes)?;
            // With its present target, a route stays even if an endpoint ignores `DryRun`.
            if let (Some(target), true) = (&route.interface, route.is_active)
                && tried.insert(routed.table)
            {
                let mut dry_run = route_to(routed, target);
                dry_run.extend(parameters([("DryRun", "true")]));
                self.api.change("ReplaceRoute", dry_run).await?;
            }
        }
        let tables: BTreeSet<&str> = all.iter().map(|routed| routed.table).collect();
        let note = |table| {
            format!(
                "not tried: ec2:ReplaceRoute in {table}, which has no active route to an interface"
            )
        };
        Ok(tables.difference(&tried).map(note).collect())
    }

    async fn check_all(&self, moves: Moves<'_>) -> Result<Notes, Failure> {
        self.api.instance.renew().await?;
        let mut notes = Notes::new();
        if !moves.secondary.is_empty() {
            notes.push(UNTRIED_ASSIGN.to_owned());
        }
        for (device, addresses) in &moves.secondary {
            notes.extend(self.check_addresses(device, addresses).await?);
        }
        notes.extend(self.check_routes(&moves.routed).await?);
        Ok(notes)
    }
}

fn route_to(routed: &Routed<'_>, interface: &str) -> api::Parameters {
    parameters([
        ("RouteTableId", routed.table),
        ("DestinationCidrBlock", &routed.destination()),
        ("NetworkInterfaceId", interface),
    ])
}

impl Provider for Aws {
    fn assign<'a>(&'a self, group: &'a Group, _: u64) -> Operation<'a, ()> {
        Box::pin(self.take(Moves::of(std::slice::from_ref(group))))
    }

    fn locate<'a>(&'a self, group: &'a Group) -> Operation<'a, GroupLocation> {
        Box::pin(self.locate_group(Moves::of(std::slice::from_ref(group))))
    }

    fn check<'a>(&'a self, groups: &'a [Group]) -> Operation<'a, Notes> {
        Box::pin(self.check_all(Moves::of(groups)))
    }
}

#[cfg(test)]
mod tests;
