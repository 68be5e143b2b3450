//! The bounds of one class, and the check of a key or a number against them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use sbc_base::cidr::Cidr;
use serde_json::Value as Json;
use toml::Spanned;

use super::{RawBounds, is_settable};
use crate::convert::Context;
use crate::raw;
use crate::value::{FromText as _, PeerText, SourceText};

const DEFAULT_KEYS: [&str; 2] = ["peers", "sources"];
const DEFAULT_ADDRESSES_MAX: u32 = 256;

#[derive(Debug)]
pub(super) struct Bounds {
    keys: BTreeSet<String>,
    calls_max: Option<f64>,
    cps_max: Option<f64>,
    values: BTreeMap<String, Vec<String>>,
    networks: Vec<Cidr>,
    addresses_max: u32,
    numbers: Vec<String>,
    fallbacks: Vec<String>,
}

impl Bounds {
    pub(super) fn of(cx: &mut Context<'_>, class: &raw::Trunk, raw: &RawBounds) -> Bounds {
        for key in raw.keys.iter().flatten().filter(|key| !is_settable(key.get_ref())) {
            cx.problem(key.span(), format!("\"{key}\" is not a setting that a portal can change"));
        }
        let keys: BTreeSet<String> = match &raw.keys {
            Some(keys) => texts(keys).into_iter().collect(),
            None => DEFAULT_KEYS.map(str::to_owned).into(),
        };
        let limits = [("max-calls", raw.max_calls.is_some()), ("max-cps", raw.max_cps.is_some())];
        let limits = limits.into_iter().filter(|(_, is_set)| *is_set).map(|(key, _)| key);
        for key in raw.values.keys().map(String::as_str).chain(limits) {
            if !keys.contains(key) {
                let message =
                    format!("portal has a limit for {key}, which is not listed in its `keys`");
                cx.problem(class.name.span(), message);
            }
        }
        let mut networks = Vec::new();
        for text in &raw.networks {
            match text.get_ref().parse() {
                Ok(network) => networks.push(network),
                Err(_) => cx.problem(text.span(), format!("\"{text}\" is not a network")),
            }
        }
        for prefix in raw.numbers.iter().chain(&raw.fallbacks) {
            let digits = prefix.get_ref().strip_prefix('+').unwrap_or(prefix.get_ref());
            if prefix.get_ref().is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
                cx.problem(prefix.span(), format!("\"{prefix}\" is not the beginning of a number"));
            }
        }
        Bounds {
            keys,
            calls_max: raw.max_calls.or(class.max_calls).map(f64::from),
            cps_max: raw.max_cps.or(class.max_cps.as_ref().map(|cps| *cps.get_ref())),
            values: raw.values.iter().map(|(key, all)| (key.clone(), texts(all))).collect(),
            networks,
            addresses_max: raw.max_addresses.unwrap_or(DEFAULT_ADDRESSES_MAX),
            numbers: texts(&raw.numbers),
            fallbacks: texts(&raw.fallbacks),
        }
    }

    pub(super) fn opens(&self, key: &str) -> bool {
        self.keys.contains(key)
    }

    /// A value of the wrong form passes, because the trunk's own check refuses it.
    pub(super) fn check_key(&self, key: &str, value: &Json) -> Result<(), String> {
        if !self.opens(key) {
            let open: Vec<&str> = self.keys.iter().map(String::as_str).collect();
            return Err(format!("this token may not set {key}, only: {}", open.join(", ")));
        }
        let items = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
        if let Some(allowed) = self.values.get(key) {
            let text = |item: &Json| item.as_str().map_or_else(|| item.to_string(), str::to_owned);
            if !items.iter().all(|item| allowed.contains(&text(item))) {
                return Err(format!("{key} may only be {}", allowed.join(" or ")));
            }
        }
        let mut addresses = items.iter().filter_map(Json::as_str);
        match key {
            "max-calls" => at_most(key, value, self.calls_max),
            "max-cps" => at_most(key, value, self.cps_max),
            "peers" if items.len() > self.addresses_max as usize => Err(self.too_many(key)),
            "peers" => addresses.try_for_each(|peer| self.check_peer(peer)),
            "sources" => self.check_sources(addresses),
            _ => Ok(()),
        }
    }

    fn check_peer(&self, text: &str) -> Result<(), String> {
        let Ok(peer) = PeerText::from_text(text) else { return Ok(()) };
        match peer.host.parse::<IpAddr>() {
            Ok(address) => self.check_network(Cidr::host(address)),
            Err(_) if self.networks.is_empty() => Ok(()),
            Err(_) => Err(format!("{text:?} is a name, and this token may give only addresses")),
        }
    }

    fn check_sources<'a>(&self, texts: impl Iterator<Item = &'a str>) -> Result<(), String> {
        let mut addresses: u128 = 0;
        for SourceText(source) in texts.filter_map(|text| SourceText::from_text(text).ok()) {
            self.check_network(source.net)?;
            let bits: u8 = if source.net.addr().is_ipv4() { 32 } else { 64 };
            addresses = addresses.saturating_add(1 << bits.saturating_sub(source.net.prefix_len()));
        }
        if addresses > self.addresses_max.into() { Err(self.too_many("sources")) } else { Ok(()) }
    }

    fn too_many(&self, key: &str) -> String {
        format!("{key} may have {} addresses at most", self.addresses_max)
    }

    fn check_network(&self, net: Cidr) -> Result<(), String> {
        if self.networks.is_empty() || self.networks.iter().any(|own| own.covers(&net)) {
            return Ok(());
        }
        let networks: Vec<String> = self.networks.iter().map(ToString::to_string).collect();
        Err(format!("{net} is not within {}", networks.join(" or ")))
    }

    pub(super) fn check_number(&self, number: &str, fallback: &str) -> Result<(), String> {
        for (text, prefixes) in [(number, &self.numbers), (fallback, &self.fallbacks)] {
            let fits = prefixes.iter().any(|prefix| text.starts_with(prefix));
            if !text.is_empty() && !prefixes.is_empty() && !fits {
                return Err(format!("{text} does not begin with {}", prefixes.join(" or ")));
            }
        }
        Ok(())
    }
}

fn texts(all: &[Spanned<String>]) -> Vec<String> {
    all.iter().map(|text| text.get_ref().clone()).collect()
}

fn at_most(key: &str, value: &Json, limit: Option<f64>) -> Result<(), String> {
    match value.as_f64().zip(limit) {
        Some((value, limit)) if value > limit => Err(format!("{key} may be {limit} at most")),
        Some(_) | None => Ok(()),
    }
}
