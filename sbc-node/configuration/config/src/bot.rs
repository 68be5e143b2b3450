//! `bot` of a trunk.
//!
//! To the core a bot is a SIP peer at an address that stands for its trunk's name. Each node derives the
//! same address, so the dialog of a call finds its bot after a takeover.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::PathBuf;

use sbc_bot_types::{
    BotProtocol, BotSettings, HostPattern, HttpMethod, Parameters, ScriptSettings, Tracks,
};
use sbc_contract::routing::{Transfers, TrunkConfig};
use sbc_http::Url;
use serde::Deserialize;
use toml::Spanned;

use super::audio::sound_name;
use super::convert::Context;
use super::internal::{keys_of_peers, peer_of};
use super::secret::{HeaderText, SecretText, UrlText};
use super::value::Span;
use super::{Document, raw, services};

const PASSWORD_BYTES_MIN: usize = 16;

/// `[trunk.bot]`
///
/// Connects the trunk to a voice bot by WebSocket ([bots.md](bots.md)), instead of `interface` and
/// `peers`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Bot {
    /// `"wss://HOST/PATH"`, or `ws://…` without TLS. Path and query may have
    /// [placeholders](bot-protocol.md#parameters-and-headers). Set either this or `webhook`.
    url: Option<Spanned<UrlText>>,
    /// `"https://HOST/PATH"`, or `http://…`, which returns the [TwiML](bot-webhook.md) of each call.
    webhook: Option<Spanned<UrlText>>,
    /// `"POST"` or `"GET"`. Default: `"POST"`.
    #[serde(default)]
    webhook_method: HttpMethod,
    /// Timeout for fetching TwiML, for speech synthesis and for status callbacks. Default: `"15s"`.
    webhook_timeout: Option<Spanned<Span>>,
    /// URL that is notified when a call ends, unless the Calls resource created the call. Default:
    /// none.
    status_callback: Option<Spanned<UrlText>>,
    /// Additional [hosts](bot-webhook.md#hosts) that TwiML and the Calls resource may use:
    /// `"cdn.example.net"`, `"*.example.net"` or `"10.0.0.7:8765"`. Default: only the hosts and
    /// ports of the URLs above.
    #[serde(default)]
    hosts: Vec<Spanned<String>>,
    /// `"twilio"` for Twilio's Media Streams, at 8 kHz; `"vonage"` for Vonage's WebSockets.
    /// Default: `"twilio"`.
    #[serde(default)]
    protocol: BotProtocol,
    /// Sample rate in Hz for `"vonage"`: 8000, 16000 or 24000. Default: `16000`.
    sample_rate: Option<Spanned<u32>>,
    /// The audio that a listening bot receives: `"inbound"` (caller) or `"outbound"` (callee).
    /// Default: `"both"`.
    #[serde(default)]
    tracks: Tracks,
    /// `"AC"` and 32 hexadecimal digits. Gives `accountSid` and `callSid` Twilio's format. Together
    /// with `secret`, enables the [Calls resource](bot-webhook.md#the-calls-resource). Default: the
    /// trunk name and call ID are sent.
    account_sid: Option<Spanned<String>>,
    /// Domain of the bot's [tenant](tenants.md). The bot's calls and transfers are routed as if a
    /// phone of that tenant made them. Default: the bot can call all tenants.
    pub(super) tenant: Option<Spanned<String>>,
    /// Caller IDs that the bot may present, exactly as it sends them: `"+4930555200"`, or a range
    /// such as `"+49305552*"`. Default: none with `tenant`, otherwise any.
    pub(super) numbers: Option<Vec<Spanned<String>>>,
    /// Names and values for `customParameters` of each call. Default: none.
    #[serde(default)]
    parameters: BTreeMap<String, Spanned<HeaderText>>,
    /// HTTP headers for the WebSocket handshake. Default: none.
    #[serde(default)]
    headers: BTreeMap<String, Spanned<HeaderText>>,
    /// CA bundle (PEM) that verifies the bot. Default: the system's.
    ca: Option<Spanned<PathBuf>>,
    /// Signs each request in `X-Twilio-Signature`, like Twilio's auth token. Default: none.
    secret: Option<Spanned<SecretText>>,
    /// Sent as `Authorization: Bearer`. Default: none.
    token: Option<Spanned<SecretText>>,
    /// Timeout for opening the WebSocket; the call then fails over. Default: `"3s"`.
    timeout: Option<Spanned<Span>>,
    /// [Reconnects](bot-protocol.md#reconnection) after a lost connection. The bot must support
    /// `resumed`. Default: `true` with `on-loss`, otherwise `false`.
    reconnect: Option<bool>,
    /// Number to which the caller is transferred if the connection to the bot is lost. The transfer
    /// uses the routes of the bot's trunk. Default: the call ends.
    on_loss: Option<Spanned<String>>,
    /// The `[[sound]]` that a caller hears during a [warm transfer](bots.md#warm-transfers).
    /// Default: a simple tune.
    music: Option<Spanned<String>>,
    /// Tells the bot whether a person or an
    /// [answering machine](bots.md#answering-machines) answered its call. Default:
    /// `false`.
    #[serde(default)]
    detect_machines: bool,
}

impl Bot {
    pub(super) fn has_calls_resource(&self) -> bool {
        self.account_sid.is_some() && self.secret.is_some()
    }

    fn own_numbers(&self) -> Option<Vec<Box<str>>> {
        match &self.numbers {
            Some(numbers) => Some(numbers.iter().map(|it| it.get_ref().as_str().into()).collect()),
            None if self.tenant.is_some() => Some(Vec::new()),
            None => None,
        }
    }
}

pub(super) fn complete(config: &mut TrunkConfig, bot: &Bot) {
    config.bot_tenant = bot.tenant.as_ref().map(|it| it.get_ref().to_ascii_lowercase().into());
    config.lead_to_bot(peer_of(&config.name), bot.protocol.codec());
}

pub(super) fn convert(cx: &mut Context<'_>, file: &raw::File) -> Vec<BotSettings> {
    let trunks = file.trunk.iter().map(Spanned::get_ref);
    // Otherwise only the first trunk of a class would show its faults, perhaps to a portal.
    for bot in file.class.iter().filter_map(|class| class.get_ref().bot.as_ref()) {
        for (span, fault) in faults(bot) {
            cx.mistake(span, fault);
        }
    }
    let with_bot = trunks.filter_map(|trunk| Some((trunk, trunk.bot.as_ref()?)));
    let mut accounts = BTreeSet::new();
    let mut bots = Vec::new();
    for (trunk, bot) in with_bot {
        let settings = one(cx, file, trunk, bot);
        if let Some((account, _)) = settings.credentials()
            && !accounts.insert(account.to_owned())
        {
            cx.problem(trunk.name.span(), "another trunk has this account-sid, and also a secret");
        }
        bots.push(settings);
    }
    bots
}

fn one(
    cx: &mut Context<'_>,
    file: &raw::File,
    trunk: &raw::Trunk,
    bot: &Spanned<Bot>,
) -> BotSettings {
    cx.needs_full_build(bot.span(), "gateway to bots");
    if cx.document(&bot.span()) == Document::Provisioned {
        cx.problem(bot.span(), "a provisioned trunk can only have the bot of its class");
    }
    if file.calls.anchor_media == Some(false) {
        cx.problem(bot.span(), "a bot needs the media to pass the SBC: anchor-media is off");
    }
    for key in keys_of_peers(file, trunk) {
        cx.problem(bot.span(), format!("a trunk with a bot takes no {key}"));
    }
    let raw = bot.get_ref();
    for (span, fault) in faults(bot) {
        cx.problem(span, fault);
    }
    if let Some(number) = &raw.on_loss
        && (trunk.refer == Some(false) || trunk.transfers == Transfers::Refuse)
    {
        cx.problem(number.span(), "on-loss is a transfer, which this trunk refuses");
    }
    let name = trunk.name.get_ref().as_str();
    if raw.protocol == BotProtocol::Vonage && file.recording.has_recorder_at(name) {
        cx.problem(bot.span(), "a listener gets two tracks, which only protocol \"twilio\" has");
    }
    let Bot { ca, secret, token, .. } = raw;
    let defaults = BotSettings::new(name.into(), peer_of(name), String::new());
    let Some(url) = raw.url.as_ref().or(raw.webhook.as_ref()) else { return defaults };
    let endpoint = services::credentials(cx, url, ca.as_ref(), secret.as_ref(), token.as_ref());
    BotSettings {
        url: text_of(raw.url.as_ref()).unwrap_or_default(),
        script: script(cx, raw),
        protocol: raw.protocol,
        sample_rate_hz: raw
            .sample_rate
            .as_ref()
            .map_or(defaults.sample_rate_hz, |it| *it.get_ref()),
        tracks: raw.tracks,
        account: raw.account_sid.as_ref().map(|sid| sid.get_ref().as_str().into()),
        numbers: raw.own_numbers(),
        parameters: exposed(&raw.parameters),
        sip_headers: exposed(&trunk.headers.set),
        headers: exposed(&raw.headers),
        reconnects: raw.reconnect.unwrap_or(raw.on_loss.is_some()),
        ca: endpoint.ca,
        secret: endpoint.secret,
        token: endpoint.token,
        timeout: cx.span(raw.timeout.as_ref(), defaults.timeout),
        on_loss: raw.on_loss.as_ref().map(|number| number.get_ref().as_str().into()),
        music: raw.music.as_ref().map(|name| sound_name(cx, file, name)),
        detects_machines: raw.detect_machines,
        ..defaults
    }
}

fn text_of(url: Option<&Spanned<UrlText>>) -> Option<String> {
    url.map(|url| url.get_ref().expose().to_owned())
}

fn script(cx: &mut Context<'_>, raw: &Bot) -> ScriptSettings {
    ScriptSettings {
        webhook: text_of(raw.webhook.as_ref()),
        method: raw.webhook_method,
        timeout: cx.span(raw.webhook_timeout.as_ref(), ScriptSettings::default().timeout),
        status_callback: text_of(raw.status_callback.as_ref()),
        hosts: raw.hosts.iter().filter_map(|host| host.get_ref().parse().ok()).collect(),
    }
}

fn exposed<K: AsRef<str>>(table: &BTreeMap<K, Spanned<HeaderText>>) -> Parameters {
    let entries = table.iter().map(|(name, value)| (name.as_ref(), value.get_ref().expose()));
    entries.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

/// The faults of a bot that do not depend on its trunk.
fn faults(bot: &Spanned<Bot>) -> Vec<(Range<usize>, String)> {
    let raw = bot.get_ref();
    let mut faults = faults_of_script(bot);
    if let Some(url) = &raw.url
        && let Err(fault) = check_url(url.get_ref().expose())
    {
        faults.push((url.span(), fault));
    }
    if let Some(number) = &raw.on_loss
        && !(1..=64).contains(&number.get_ref().len())
    {
        faults.push((number.span(), "on-loss is a number of 1 to 64 characters".to_owned()));
    }
    for number in raw.numbers.iter().flatten().filter(|it| !is_number_or_block(it.get_ref())) {
        let fault = "a number of a bot is digits, with + before them or * after them if needed";
        faults.push((number.span(), fault.to_owned()));
    }
    if let Some(rate) = &raw.sample_rate {
        if raw.protocol != BotProtocol::Vonage {
            faults.push((rate.span(), "only protocol \"vonage\" has a sample-rate".to_owned()));
        } else if ![8_000, 16_000, 24_000].contains(rate.get_ref()) {
            faults.push((rate.span(), "sample-rate is 8000, 16000 or 24000".to_owned()));
        }
    }
    if let Some(sid) = &raw.account_sid
        && !is_account_sid(sid.get_ref())
    {
        faults.push((sid.span(), "account-sid is \"AC\" and 32 hexadecimal digits".to_owned()));
    }
    for (name, value) in &raw.headers {
        if let Err(fault) = check_header(raw, name, value.get_ref().expose()) {
            faults.push((value.span(), format!("the header {name:?} {fault}")));
        }
    }
    faults
}

fn faults_of_script(bot: &Spanned<Bot>) -> Vec<(Range<usize>, String)> {
    let raw = bot.get_ref();
    let mut faults = Vec::new();
    if raw.url.is_some() == raw.webhook.is_some() {
        faults.push((bot.span(), "a bot has either a url or a webhook".to_owned()));
    }
    for url in raw.webhook.iter().chain(&raw.status_callback) {
        faults.extend(sbc_http::check(url.get_ref().expose()).err().map(|it| (url.span(), it)));
    }
    for host in &raw.hosts {
        let fault = host.get_ref().parse::<HostPattern>().err();
        faults.extend(fault.map(|fault| (host.span(), fault.to_string())));
    }
    let password = raw.secret.as_ref().filter(|_| raw.account_sid.is_some());
    if let Some(password) = password.filter(|it| it.get_ref().expose().len() < PASSWORD_BYTES_MIN) {
        let fault = format!(
            "with account-sid, the secret is a password of at least {PASSWORD_BYTES_MIN} characters"
        );
        faults.push((password.span(), fault));
    }
    let runs_twiml = raw.webhook.is_some() || password.is_some();
    if runs_twiml && raw.protocol != BotProtocol::Twilio {
        let fault = "a webhook and the Calls resource need protocol \"twilio\"";
        faults.push((bot.span(), fault.to_owned()));
    }
    faults
}

fn is_number_or_block(text: &str) -> bool {
    let number = text.strip_suffix('*').unwrap_or(text);
    let digits = number.strip_prefix('+').unwrap_or(number);
    !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit())
}

fn is_account_sid(sid: &str) -> bool {
    let digits = sid.strip_prefix("AC").unwrap_or_default();
    digits.len() == 32 && digits.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn check_header(raw: &Bot, name: &str, value: &str) -> Result<(), &'static str> {
    if !sbc_contract::sip::is_token(name) {
        return Err("has no valid name");
    }
    if !value.bytes().all(|byte| byte == b' ' || byte.is_ascii_graphic()) {
        return Err("has a character that is not printable ASCII");
    }
    match name.to_ascii_lowercase().as_str() {
        "host"
        | "connection"
        | "upgrade"
        | "content-length"
        | "transfer-encoding"
        | "sec-websocket-key"
        | "sec-websocket-version"
        | "sec-websocket-extensions" => Err("is the SBC's own"),
        "authorization" if raw.token.is_some() => Err("is set by token"),
        "x-twilio-signature" if raw.secret.is_some() => Err("is set by secret"),
        _ => Ok(()),
    }
}

/// The error does not quote the URL, which may hold credentials.
fn check_url(url: &str) -> Result<(), String> {
    let parsed = Url::parse(url).map_err(|error| format!("the url is not valid: {error}"))?;
    if !url.starts_with("wss://") && !url.starts_with("ws://") {
        return Err(
            "the url of a bot begins with wss:// or ws://; TwiML comes from webhook".to_owned()
        );
    }
    if !parsed.username().is_empty() || parsed.password().is_some() {
        return Err("the url of a bot takes no user and password: use token or secret".to_owned());
    }
    if parsed.host_str().is_some_and(|host| host.contains('{')) {
        return Err("the host of a bot takes no placeholder".to_owned());
    }
    if !url.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err("the url has a blank or a character outside ASCII: write it with %".to_owned());
    }
    Ok(())
}
