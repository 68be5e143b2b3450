//! `[cluster.cloud]`: the provider that moves floating addresses in a public cloud.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::Range;
use std::path::PathBuf;

use sbc_base::secret::Secret;
use sbc_cloud::{Address, AwsConfig, CloudConfig, Group, ProviderConfig};
use serde::Deserialize;
use toml::Spanned;

use super::convert::Context;
use super::secret::{SecretText, UrlText};
use super::{lookup, raw, services};

/// `[cluster.cloud]`
///
/// Public clouds ignore ARP, so nodes move a virtual IP through the cloud provider; see
/// [cloud.md](cloud.md).
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Cloud {
    /// `"aws"`: EC2 secondary addresses or routes; `"probe"`: health checks of a pass-through load
    /// balancer; `"http"`: your own service.
    provider: Spanned<Kind>,
    /// `aws`: the region, such as `"eu-central-1"`. Default: the instance's region.
    region: Option<Spanned<String>>,
    /// `aws`: URL of the API. Default: `"https://ec2.REGION.amazonaws.com"`.
    endpoint: Option<Spanned<UrlText>>,
    /// `aws`: URL of the instance's metadata service. Default: `"http://169.254.169.254"`.
    metadata: Option<Spanned<UrlText>>,
    /// `probe`: `"ADDR:PORT"` for the load balancer's health checks of `/groups/N`.
    listen: Option<Spanned<SocketAddr>>,
    /// `http`: `"https://HOST/PATH"` of your service, which receives JSON by POST.
    url: Option<Spanned<UrlText>>,
    /// `http`: signs each request ([applications.md](applications.md#signatures)).
    secret: Option<Spanned<SecretText>>,
    /// `http`: sent as `Authorization: Bearer`.
    token: Option<Spanned<SecretText>>,
    /// CA bundle (PEM) that verifies `url` or `endpoint`. Default: the system's.
    ca: Option<Spanned<PathBuf>>,
}

/// The kind of cloud.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Kind {
    Aws,
    Probe,
    Http,
}

pub(super) fn convert(cx: &mut Context<'_>, cluster: &raw::Cluster) -> Option<CloudConfig> {
    let kind = cluster.cloud.as_ref().map(|cloud| *cloud.provider.get_ref());
    cluster.address.iter().for_each(|row| check_address(cx, row, kind));
    let raw = cluster.cloud.as_ref()?;
    if cluster.address.is_empty() {
        cx.problem(raw.provider.span(), "[cluster.cloud] needs [[cluster.address]]");
    }
    check_keys(cx, raw);
    Some(CloudConfig { provider: provider(cx, raw)?, groups: groups(&cluster.address) })
}

/// Reports the keys of other providers.
fn check_keys(cx: &mut Context<'_>, raw: &Cloud) {
    fn span<T>(value: Option<&Spanned<T>>) -> Option<Range<usize>> {
        value.map(Spanned::span)
    }
    let keys: [(&str, _, &[Kind]); 8] = [
        ("region", span(raw.region.as_ref()), &[Kind::Aws]),
        ("endpoint", span(raw.endpoint.as_ref()), &[Kind::Aws]),
        ("metadata", span(raw.metadata.as_ref()), &[Kind::Aws]),
        ("listen", span(raw.listen.as_ref()), &[Kind::Probe]),
        ("url", span(raw.url.as_ref()), &[Kind::Http]),
        ("secret", span(raw.secret.as_ref()), &[Kind::Http]),
        ("token", span(raw.token.as_ref()), &[Kind::Http]),
        ("ca", span(raw.ca.as_ref()), &[Kind::Aws, Kind::Http]),
    ];
    for (key, span, kinds) in keys {
        if let Some(span) = span
            && !kinds.contains(raw.provider.get_ref())
        {
            cx.problem(span, format!("{key} belongs to another provider"));
        }
    }
}

fn check_address(cx: &mut Context<'_>, row: &Spanned<raw::FloatingAddress>, kind: Option<Kind>) {
    let is_aws = kind == Some(Kind::Aws);
    if is_aws && row.get_ref().address.is_ipv6() {
        cx.problem(row.span(), "the provider \"aws\" moves only IPv4 addresses");
    }
    for table in &row.get_ref().route_tables {
        let id = table.get_ref();
        if !is_aws {
            cx.problem(table.span(), "route-tables needs [cluster.cloud] provider = \"aws\"");
        } else if !id.strip_prefix("rtb-").is_some_and(is_identifier) {
            cx.problem(table.span(), format!("\"{id}\" is not the id of a route table, rtb-…"));
        }
    }
}

fn is_identifier(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
}

fn provider(cx: &mut Context<'_>, raw: &Cloud) -> Option<ProviderConfig> {
    match (raw.provider.get_ref(), &raw.listen, &raw.url) {
        (Kind::Aws, _, _) => Some(ProviderConfig::Aws(aws(cx, raw))),
        (Kind::Probe, Some(listen), _) => Some(ProviderConfig::Probe(*listen.get_ref())),
        (Kind::Http, _, Some(url)) => {
            let (secret, token) = (raw.secret.as_ref(), raw.token.as_ref());
            Some(ProviderConfig::Http(services::endpoint(cx, url, raw.ca.as_ref(), secret, token)))
        }
        (Kind::Probe, None, _) => {
            cx.problem(raw.provider.span(), "the provider \"probe\" needs listen");
            None
        }
        (Kind::Http, _, None) => {
            cx.problem(raw.provider.span(), "the provider \"http\" needs url");
            None
        }
    }
}

fn aws(cx: &mut Context<'_>, raw: &Cloud) -> AwsConfig {
    cx.needs_full_build(raw.provider.span(), "client for AWS");
    if let Some(region) = &raw.region
        && !is_identifier(region.get_ref())
    {
        cx.problem(region.span(), format!("\"{}\" is not a region", region.get_ref()));
    }
    AwsConfig {
        region: raw.region.as_ref().map(|region| region.get_ref().clone()),
        endpoint: raw.endpoint.as_ref().map(|text| url(cx, text)),
        metadata: raw.metadata.as_ref().map(|text| url(cx, text)),
        ca: raw.ca.as_ref().and_then(|path| lookup::authorities(cx, path)),
    }
}

fn url(cx: &mut Context<'_>, text: &Spanned<UrlText>) -> Secret {
    if let Err(problem) = sbc_http::check(text.get_ref().expose()) {
        cx.problem(text.span(), problem);
    }
    Secret::new(text.get_ref().expose())
}

fn groups(rows: &[Spanned<raw::FloatingAddress>]) -> Vec<Group> {
    let mut groups: BTreeMap<u32, Vec<Address>> = BTreeMap::new();
    for row in rows.iter().map(Spanned::get_ref) {
        groups.entry(row.group).or_default().push(Address {
            ip: row.address,
            device: row.device.clone(),
            advertise: row.advertise.as_ref().map(|public| *public.get_ref()),
            route_tables: row.route_tables.iter().map(|id| id.get_ref().clone()).collect(),
        });
    }
    groups.into_iter().map(|(number, addresses)| Group { number, addresses }).collect()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::super::{ClusterConfig, Surroundings, check_in};
    use super::*;

    /// Checks a file whose one floating address has these further keys.
    fn checked(address: &str, cloud: &str) -> Result<ClusterConfig, String> {
        let text = format!(
            "[[interface]]\nname = \"in\"\nlisten = \"udp://192.0.2.1:5060\"\n\
             [cluster]\ndata = \"raft\"\nfailover = \"address\"\n\
             [[cluster.address]]\naddress = \"192.0.2.1\"\ndevice = \"eth0\"\n{address}\n\
             [cluster.cloud]\n{cloud}\n"
        );
        let base = Path::new("/");
        let around =
            Surroundings { base, env: &|_| None, hostname: "n", cores: 1, interfaces: &[] };
        let config = check_in(&text, &around).map_err(|problems| problems[0].message.clone())?;
        Ok(config.cluster.unwrap())
    }

    #[test]
    fn the_provider_gets_the_addresses_by_group() {
        let address = "group = 3\nadvertise = \"203.0.113.1\"\nroute-tables = \"rtb-0a\"";
        let groups = checked(address, "provider = \"aws\"").unwrap().cloud.unwrap().groups;
        let address = Address {
            ip: [192, 0, 2, 1].into(),
            device: "eth0".to_owned(),
            advertise: Some([203, 0, 113, 1].into()),
            route_tables: vec!["rtb-0a".to_owned()],
        };
        assert_eq!(groups, [Group { number: 3, addresses: vec![address] }]);
    }

    #[test]
    fn with_a_provider_no_address_waits_for_an_arp_probe() {
        let probe = "provider = \"probe\"\nlisten = \"127.0.0.1:8086\"";
        assert!(!checked("", probe).unwrap().probes_addresses);
    }

    #[test]
    fn each_provider_has_its_own_keys() {
        let probe = "provider = \"probe\"\nlisten = \"127.0.0.1:8086\"";
        for (address, cloud, problem) in [
            ("", "provider = \"http\"", "needs url"),
            ("", "provider = \"probe\"", "needs listen"),
            ("", "provider = \"http\"\nurl = \"ftp://x.example\"", "neither https"),
            ("", "provider = \"aws\"\nmetadata = \"nowhere\"", "is no URL"),
            ("", "provider = \"aws\"\ntoken = \"t\"", "token belongs to another provider"),
            ("", "provider = \"aws\"\nregion = \"x.example/\"", "is not a region"),
            ("route-tables = \"main\"", "provider = \"aws\"", "not the id of a route table"),
            ("route-tables = \"rtb-0a\"", probe, "route-tables needs"),
            ("advertise = \"2001:db8::1\"", probe, "cannot stand for 192.0.2.1"),
            ("advertise = \"0.0.0.0\"", probe, "cannot stand for 192.0.2.1"),
        ] {
            let message = checked(address, cloud).unwrap_err();
            assert!(message.contains(problem), "{address} {cloud}: {message}");
        }
    }
}
