//! The gate for each URL that a document, a redirection or the Calls resource names.

use sbc_bot_types::{BotSettings, HostPattern};
use sbc_http::Url;

use super::fault::Fault;

const URL_BYTES_MAX: usize = 4_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scheme {
    Http,
    WebSocket,
}

/// The hosts that a bot may name.
#[derive(Clone, Debug, Default)]
pub(crate) struct Hosts {
    /// Those of the URLs in the configuration, each with its port.
    own: Vec<(String, u16)>,
    others: Vec<HostPattern>,
}

fn host_and_port(url: &Url) -> Option<(String, u16)> {
    Some((url.host_str()?.to_owned(), url.port_or_known_default()?))
}

impl Hosts {
    pub(crate) fn of(settings: &BotSettings) -> Hosts {
        let script = &settings.script;
        let urls = script.webhook.iter().chain(&script.status_callback).chain([&settings.url]);
        let own = urls.filter_map(|url| host_and_port(&Url::parse(url).ok()?));
        Hosts { own: own.collect(), others: script.hosts.clone() }
    }

    /// Only such a host gets the bot's `token` and `headers`.
    pub(crate) fn is_own(&self, url: &Url) -> bool {
        host_and_port(url).is_some_and(|place| self.own.contains(&place))
    }

    /// Resolves a URL against that of its document.
    pub(crate) fn admit(&self, base: Option<&Url>, text: &str, kind: Scheme) -> Result<Url, Fault> {
        const BAD: Fault = Fault::Bad("URL");
        let mut url = Url::options().base_url(base).parse(text.trim()).map_err(|_| BAD)?;
        url.set_fragment(None);
        let scheme = match (kind, url.scheme()) {
            (Scheme::Http, "http" | "https") | (Scheme::WebSocket, "ws" | "wss") => None,
            // A relative URL has the scheme of its document.
            (Scheme::WebSocket, "http") => Some("ws"),
            (Scheme::WebSocket, "https") => Some("wss"),
            (_, _) => return Err(BAD),
        };
        if let Some(scheme) = scheme {
            url.set_scheme(scheme).map_err(|()| BAD)?;
        }
        let (host, port) = host_and_port(&url).ok_or(BAD)?;
        if url.as_str().len() > URL_BYTES_MAX {
            return Err(BAD);
        }
        if !self.is_own(&url) && !self.others.iter().any(|other| other.matches(&host, port)) {
            return Err(Fault::Host(format!("{host}:{port}")));
        }
        Ok(url)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn hosts() -> Hosts {
        let others = vec!["*.cdn.example".parse().unwrap()];
        Hosts { own: vec![("bot.example".to_owned(), 443)], others }
    }

    #[test]
    fn a_url_is_judged_by_the_host_that_it_really_has() {
        let base = Url::parse("https://bot.example/a/b?c").unwrap();
        let admit = |text, kind| hosts().admit(Some(&base), text, kind).map(String::from);
        assert_eq!(admit(" d#e\n", Scheme::Http).unwrap(), "https://bot.example/a/d");
        assert_eq!(admit("/ws", Scheme::WebSocket).unwrap(), "wss://bot.example/ws");
        assert_eq!(admit("//A.cdn.example:8/", Scheme::Http).unwrap(), "https://a.cdn.example:8/");
        for other in [
            "http://bot.example/",
            "https://bot.example:8088/",
            "https://bot.example@other.example/",
            "https://other.example\\@bot.example/",
            "https://bot.example.other.example/",
            "https://other.example/.cdn.example",
            "//other.example",
        ] {
            assert!(matches!(admit(other, Scheme::Http), Err(Fault::Host(_))), "{other}");
        }
        for bad in ["file:///a", "wss://bot.example/", "data:,a", "https://"] {
            assert_eq!(admit(bad, Scheme::Http), Err(Fault::Bad("URL")), "{bad}");
        }
    }
}
