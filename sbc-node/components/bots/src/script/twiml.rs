//! Reads TwiML. The parser takes no DTD, and so no entities.

use std::borrow::Cow;
use std::fmt::Write as _;

use roxmltree::{Document, Error, Node, ParsingOptions};
use sbc_bot_types::{HttpMethod, Parameters, Tracks};
use sbc_http::Url;
use sbc_sip::sip::{UriRef, percent_decode};
use serde::Serialize;

use super::fault::Fault;
use super::hosts::{Hosts, Scheme};
use super::verb::{Clip, Dial, Gather, Stream, Target, Utterance, Verb};

/// Twilio's limit.
pub(crate) const DOCUMENT_BYTES_MAX: usize = 64 * 1024;
/// It bounds the depth too.
const NODES_MAX: u32 = 1_000;
/// The verbs and the started streams of a call must fit in its row, which has 64 KiB.
const VERBS_BYTES_MAX: usize = 24 * 1024;
const START_BYTES_MAX: usize = 4 * 1024;
/// Twilio's limit.
const TEXT_CHARS_MAX: usize = 4_096;
/// The meaning of `loop="0"` at Twilio.
const TIMES_MAX: u32 = 1_000;
const PAUSE_S_MAX: u32 = 24 * 3_600;
/// The most digits that one `<Gather>` collects.
const DIGITS_MAX: u32 = 128;
const NAME_BYTES_MAX: usize = 64;
/// The part of a verb's name that its fault quotes.
const VERB_BYTES_MAX: usize = 32;

/// `base` is the URL of the document.
pub(crate) fn read(bytes: &[u8], base: Option<&Url>, hosts: &Hosts) -> Result<Vec<Verb>, Fault> {
    if bytes.len() > DOCUMENT_BYTES_MAX {
        return Err(Fault::TooLarge);
    }
    let text = str::from_utf8(bytes).map_err(|_| Fault::NotXml)?;
    // Templates in the source of a bot often begin with a line break.
    let text = with_prefixes_declared(text.trim_start());
    let document = parse(&text).map_err(|error| match error {
        // The error page of a web server has one too.
        Error::DtdDetected if text.contains("<Response") => Fault::Dtd,
        Error::NodesLimitReached => Fault::TooLarge,
        _ => Fault::NotXml,
    })?;
    if name(document.root_element()) != "Response" {
        return Err(Fault::NoResponse);
    }
    let mut reader = Reader { base, hosts, verbs: Vec::new() };
    for element in elements(document.root_element()) {
        reader.verb(element)?;
    }
    fits(&reader.verbs, VERBS_BYTES_MAX)?;
    refuse_unsupported(&reader.verbs)?;
    Ok(reader.verbs)
}

fn parse(text: &str) -> Result<Document<'_>, Error> {
    let options = ParsingOptions { allow_dtd: false, nodes_limit: NODES_MAX, ..Default::default() };
    Document::parse_with_options(text, options)
}

/// Twilio accepts the prefix of Polly's SSML tags, as in `<amazon:effect>`, without a declaration.
fn with_prefixes_declared(text: &str) -> Cow<'_, str> {
    if text.contains("<amazon:") && matches!(parse(text), Err(Error::UnknownNamespace(..))) {
        return text.replacen("<Response", "<Response xmlns:amazon='amazon'", 1).into();
    }
    text.into()
}

fn fits(value: &impl Serialize, bytes_max: usize) -> Result<(), Fault> {
    match serde_json::to_vec(value) {
        Ok(json) if json.len() <= bytes_max => Ok(()),
        Ok(_) | Err(_) => Err(Fault::TooLarge),
    }
}

/// A verb that the call is sure to reach fails the document, so that the next target can still take the
/// call. One behind a stream fails only in its turn: most calls end in the stream.
fn refuse_unsupported(verbs: &[Verb]) -> Result<(), Fault> {
    for verb in verbs {
        match verb {
            Verb::Unsupported(name) => return Err(Fault::Unsupported(name.clone())),
            Verb::Start(_)
            | Verb::Stop(_)
            | Verb::Play { .. }
            | Verb::Keys(_)
            | Verb::Pause { gather: None, .. } => {}
            Verb::Bot
            | Verb::Pause { gather: Some(_), .. }
            | Verb::Connect(_)
            | Verb::Dial(_)
            | Verb::Redirect { .. }
            | Verb::Reject { .. }
            | Verb::Hangup => break,
        }
    }
    Ok(())
}

struct Reader<'a> {
    base: Option<&'a Url>,
    hosts: &'a Hosts,
    verbs: Vec<Verb>,
}

impl Reader<'_> {
    fn verb(&mut self, element: Node<'_, '_>) -> Result<(), Fault> {
        let verb = match name(element) {
            "Connect" | "Start" | "Stop" => return self.with_stream(element),
            "Dial" => return self.dial(element),
            "Gather" => return self.gather(element),
            "Say" => {
                let Some(utterance) = utterance(element)? else { return Ok(()) };
                Verb::Play { clip: Clip::Speech(utterance), times: times(element) }
            }
            "Play" => match element.attribute("digits") {
                Some(digits) => Verb::Keys(digits.to_owned()),
                None => {
                    let file = self.target(&text(element), HttpMethod::Get, Scheme::Http)?;
                    Verb::Play { clip: Clip::File(file), times: times(element) }
                }
            },
            "Pause" => Verb::Pause {
                seconds: number(element, "length").unwrap_or(1).min(PAUSE_S_MAX),
                gather: None,
            },
            "Redirect" => {
                let method = method(element.attribute("method"));
                Verb::redirect(self.target(&text(element), method, Scheme::Http)?)
            }
            "Reject" => Verb::Reject { is_busy: element.attribute("reason") == Some("busy") },
            "Hangup" => Verb::Hangup,
            _ => unsupported(element),
        };
        self.verbs.push(verb);
        Ok(())
    }

    fn target(&self, url: &str, method: HttpMethod, kind: Scheme) -> Result<Target, Fault> {
        Ok(Target { url: self.hosts.admit(self.base, url, kind)?.into(), method })
    }

    /// The URL in one attribute, with the method in another.
    fn linked(&self, element: Node<'_, '_>, [url, by]: [&str; 2]) -> Result<Option<Target>, Fault> {
        let method = method(element.attribute(by));
        element.attribute(url).map(|url| self.target(url, method, Scheme::Http)).transpose()
    }

    fn with_stream(&mut self, element: Node<'_, '_>) -> Result<(), Fault> {
        if elements(element).next().is_none() {
            return Err(Fault::Bad("Stream"));
        }
        let action = match name(element) {
            "Connect" => self.linked(element, ["action", "method"])?,
            _ => None,
        };
        for noun in elements(element) {
            let verb = match (name(element), name(noun)) {
                ("Connect", "Stream") => {
                    Verb::Connect(Stream { action: action.clone(), ..self.stream(noun)? })
                }
                ("Start", "Stream") => {
                    let stream = self.stream(noun)?;
                    fits(&stream, START_BYTES_MAX)?;
                    Verb::Start(stream)
                }
                (_, "Stream") => Verb::Stop(noun.attribute("name").unwrap_or_default().to_owned()),
                (_, _) => unsupported(noun),
            };
            self.verbs.push(verb);
        }
        self.verbs.extend(action.map(Verb::redirect));
        Ok(())
    }

    fn stream(&self, element: Node<'_, '_>) -> Result<Stream, Fault> {
        let url = element.attribute("url").ok_or(Fault::Bad("Stream"))?;
        let mut parameters = Parameters::new();
        for parameter in elements(element).filter(|child| name(*child) == "Parameter") {
            let name = parameter.attribute("name").ok_or(Fault::Bad("Parameter"))?;
            let value = parameter.attribute("value").unwrap_or_default();
            parameters.insert(name.to_owned(), value.to_owned());
        }
        // Only the gateway may say this.
        parameters.remove("resumed");
        Ok(Stream {
            target: self.target(url, HttpMethod::Get, Scheme::WebSocket)?,
            name: element.attribute("name").unwrap_or_default().to_owned(),
            parameters,
            tracks: match element.attribute("track") {
                Some("both_tracks") => Tracks::Both,
                Some("outbound_track") => Tracks::Outbound,
                Some(_) | None => Tracks::Inbound,
            },
            callback: self.linked(element, ["statusCallback", "statusCallbackMethod"])?,
            action: None,
        })
    }

    /// Writes the nested verbs, and then the wait for digits.
    fn gather(&mut self, element: Node<'_, '_>) -> Result<(), Fault> {
        if element.attribute("input").is_some_and(|input| !input.contains("dtmf")) {
            self.verbs.push(Verb::Unsupported("Gather For Speech".to_owned()));
            return Ok(());
        }
        let first = self.verbs.len();
        for prompt in elements(element) {
            if !matches!(name(prompt), "Say" | "Play" | "Pause") {
                return Err(Fault::Bad("Gather"));
            }
            self.verb(prompt)?;
        }
        // Without `action`, the digits go to the URL of this document.
        let action = element.attribute("action").unwrap_or_default();
        let digits_max = number(element, "numDigits").filter(|count| *count > 0);
        let reports_empty = element.attribute("actionOnEmptyResult");
        let gather = Gather {
            prompts: self.verbs.len() - first,
            digits_max: digits_max.unwrap_or(DIGITS_MAX).min(DIGITS_MAX) as usize,
            finish_key: element.attribute("finishOnKey").unwrap_or("#").trim().chars().next(),
            action: self.target(action, method(element.attribute("method")), Scheme::Http)?,
            reports_empty: reports_empty.is_some_and(|it| it.eq_ignore_ascii_case("true")),
        };
        let seconds = number(element, "timeout").unwrap_or(5).min(PAUSE_S_MAX);
        self.verbs.push(Verb::Pause { seconds, gather: Some(gather) });
        Ok(())
    }

    fn dial(&mut self, element: Node<'_, '_>) -> Result<(), Fault> {
        let action = self.linked(element, ["action", "method"])?;
        // Twilio's default and its range.
        let timeout_s = number(element, "timeout").unwrap_or(30).clamp(5, 600);
        let mut nouns: Vec<Node<'_, '_>> = elements(element).collect();
        if nouns.is_empty() {
            nouns.push(element);
        }
        for (index, noun) in nouns.iter().copied().enumerate() {
            if !matches!(name(noun), "Dial" | "Number" | "Sip" | "Client") {
                self.verbs.push(unsupported(noun));
                continue;
            }
            let (to, headers) = party(&text(noun)).ok_or(Fault::Bad("Dial"))?;
            let is_last = index + 1 == nouns.len();
            let is_set = |name: &&str| noun.has_attribute(*name) || element.has_attribute(*name);
            let ignored =
                ["sendDigits", "url", "timeLimit"].into_iter().find(is_set).map(str::to_owned);
            let dial = Dial { to, headers, timeout_s, action: action.clone(), is_last, ignored };
            self.verbs.push(Verb::Dial(dial));
        }
        Ok(())
    }
}

/// Reads a number as people write it, a user, or a URI, and takes the headers off a URI. The routes decide where
/// it leads.
pub(crate) fn party(text: &str) -> Option<(String, Parameters)> {
    let text = text.trim();
    let bare: String = text.chars().filter(|c| !" ()-.".contains(*c)).collect();
    if bare.bytes().all(|byte| byte.is_ascii_digit() || byte == b'+') {
        return (!bare.is_empty()).then(|| (bare, Parameters::new()));
    }
    let text = text.trim_start_matches("client:");
    let (address, headers) = text.split_once('?').unwrap_or((text, ""));
    let scheme = address.split_once(':').map(|(scheme, _)| scheme.to_ascii_lowercase());
    let mut uri = match scheme.as_deref() {
        Some("sip" | "sips" | "tel") => String::new(),
        Some(_) | None if address.contains('@') => "sip:".to_owned(),
        Some(_) | None => return Some((text.to_owned(), Parameters::new())),
    };
    for byte in address.bytes() {
        if byte.is_ascii_graphic() && byte != b'\\' {
            uri.push(char::from(byte));
        } else {
            _ = write!(uri, "%{byte:02X}");
        }
    }
    // A password would be stored with the call, and no route uses it.
    if let Some(password) = UriRef::parse(&uri).ok()?.password() {
        uri = uri.replacen(&format!(":{password}@"), "@", 1);
    }
    // RFC 3261 §19.1.2: only `%` escapes, so a `+` is no space.
    let headers = headers.split('&').filter(|header| !header.is_empty()).map(|header| {
        let (name, value) = header.split_once('=').unwrap_or((header, ""));
        (percent_decode(name).into_owned(), percent_decode(value).into_owned())
    });
    Some((uri, headers.collect()))
}

pub(crate) fn method(text: Option<&str>) -> HttpMethod {
    match text {
        Some(text) if text.eq_ignore_ascii_case("GET") => HttpMethod::Get,
        Some(_) | None => HttpMethod::Post,
    }
}

/// `None` if there is nothing to say.
fn utterance(element: Node<'_, '_>) -> Result<Option<Utterance>, Fault> {
    let text = text(element).split_whitespace().collect::<Vec<_>>().join(" ");
    if text.chars().count() > TEXT_CHARS_MAX {
        return Err(Fault::Bad("Say"));
    }
    // These become arguments of a command, where they must not pass for an option or a path.
    let word = |attribute| {
        let word = element.attribute(attribute)?;
        let is_plain = word.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b));
        let begins_well = word.starts_with(|c: char| c.is_ascii_alphabetic());
        (is_plain && begins_well && word.len() <= NAME_BYTES_MAX).then(|| word.to_owned())
    };
    let (language, voice) = (word("language"), word("voice"));
    Ok((!text.is_empty()).then_some(Utterance { text, language, voice }))
}

fn unsupported(element: Node<'_, '_>) -> Verb {
    let plain = name(element).chars().filter(char::is_ascii_alphanumeric);
    Verb::Unsupported(plain.take(VERB_BYTES_MAX).collect())
}

fn times(element: Node<'_, '_>) -> u32 {
    match number(element, "loop") {
        None => 1,
        Some(0) => TIMES_MAX,
        Some(times) => times.min(TIMES_MAX),
    }
}

/// Twilio takes the default in place of a value that it cannot read.
fn number(element: Node<'_, '_>, attribute: &str) -> Option<u32> {
    element.attribute(attribute)?.trim().parse().ok()
}

fn name<'a>(element: Node<'a, '_>) -> &'a str {
    element.tag_name().name()
}

fn elements<'a, 'i>(of: Node<'a, 'i>) -> impl Iterator<Item = Node<'a, 'i>> {
    of.children().filter(Node::is_element)
}

/// All text within an element, without the tags of SSML.
fn text(element: Node<'_, '_>) -> String {
    let pieces = element.descendants().filter(Node::is_text).filter_map(|node| node.text());
    pieces.collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
pub(crate) mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;
    use crate::script::hosts::tests::hosts;

    fn document(text: &str) -> Result<Vec<Verb>, Fault> {
        read(text.as_bytes(), Some(&Url::parse("https://bot.example/a/b").unwrap()), &hosts())
    }

    pub(crate) fn response(verbs: &str) -> Result<Vec<Verb>, Fault> {
        document(&format!("\n  <?xml version=\"1.0\"?>\n<Response>{verbs}</Response>"))
    }

    const ALL: &str = r#"<Start><Stream name="s" url="wss://a.cdn.example" track="both_tracks"/></Start>
        <Say language="de-DE" voice="--output=x" loop="2">A &amp;<break/>
          <amazon:effect>B</amazon:effect></Say><Say/>
        <Play loop="0">a.mp3</Play><Play digits="1w2"/><Pause length="x"/>
        <Connect action="/done" method="get"><Stream url="/ws" statusCallback="s">
          <Parameter name="a" value="&lt;"/><Parameter name="resumed" value="true"/></Stream></Connect>
        <Stop><Stream name="s"/></Stop>
        <Dial timeout="1"><Number>+1 (555) 01-0</Number><Sip>sip:a@b.example;lr?X-A=1%202</Sip></Dial>
        <Gather numDigits="2" finishOnKey="*"><Pause/></Gather><Record/><Reject reason="busy"/><Hangup/>"#;

    /// A node of another release must read this form.
    #[test]
    fn each_verb_is_read_and_keeps_its_stored_form() {
        let get = |url: &str| json!({ "url": url, "method": "GET" });
        let dial = |to: &str, headers: serde_json::Value, is_last: bool| {
            json!({ "dial": {
                "to": to, "headers": headers, "timeout_s": 5, "action": null, "is_last": is_last,
            } })
        };
        let speech = json!({ "speech": { "text": "A & B", "language": "de-DE", "voice": null } });
        let wanted = json!([
            { "start": {
                "target": get("wss://a.cdn.example/"), "name": "s", "parameters": {},
                "tracks": "both", "callback": null,
            } },
            { "play": { "clip": speech, "times": 2 } },
            { "play": { "clip": { "file": get("https://bot.example/a/a.mp3") }, "times": 1_000 } },
            { "keys": "1w2" },
            { "pause": { "seconds": 1 } },
            { "connect": {
                "target": get("wss://bot.example/ws"), "name": "", "parameters": { "a": "<" },
                "tracks": "inbound",
                "callback": { "url": "https://bot.example/a/s", "method": "POST" },
                "action": get("https://bot.example/done"),
            } },
            { "redirect": { "target": get("https://bot.example/done"), "fields": {} } },
            { "stop": "s" },
            dial("+1555010", json!({}), false),
            dial("sip:a@b.example;lr", json!({ "X-A": "1 2" }), true),
            { "pause": { "seconds": 1 } },
            { "pause": { "seconds": 5, "gather": {
                "prompts": 1, "digits_max": 2, "finish_key": "*", "reports_empty": false,
                "action": { "url": "https://bot.example/a/b", "method": "POST" },
            } } },
            { "unsupported": "Record" },
            { "reject": { "is_busy": true } },
            "hangup",
        ]);
        assert_eq!(serde_json::to_value(response(ALL).unwrap()).unwrap(), wanted);
    }

    #[test]
    fn a_uri_keeps_all_but_its_headers_which_only_a_percent_sign_escapes_rfc3261_19_1() {
        for (text, to) in [
            ("sip:+1@b.example:5080;transport=tcp", "sip:+1@b.example:5080;transport=tcp"),
            ("SIPS:a;b=c@[2001:db8::1]:5061", "SIPS:a;b=c@[2001:db8::1]:5061"),
            ("sip:a%20b@b.example", "sip:a%20b@b.example"),
            ("sip:ä b@b.example", "sip:%C3%A4%20b@b.example"),
            ("sip:b.example", "sip:b.example"),
            ("sip:a:secret@b.example", "sip:a@b.example"),
            ("a:secret@b.example", "sip:a@b.example"),
            ("tel:+1-555;ext=2", "tel:+1-555;ext=2"),
            ("a@b.example:5080", "sip:a@b.example:5080"),
        ] {
            assert_eq!(party(text), Some((to.to_owned(), Parameters::new())));
            let (bare, headers) = party(&format!("{text}?X-A=+1 %26@#&X-B")).unwrap();
            assert_eq!((&*bare, json!(headers)), (to, json!({ "X-A": "+1 &@#", "X-B": "" })));
        }
        assert_eq!(party("client:joe"), Some(("joe".to_owned(), Parameters::new())));
    }

    #[test]
    fn a_bad_document_fails_with_its_cause() {
        let unsupported = |name: &str| Fault::Unsupported(name.to_owned());
        let elsewhere = || Fault::Host("https://other.example:443".to_owned());
        for (verbs, fault) in [
            ("<Say>a & b</Say>".to_owned(), Fault::NotXml),
            ("<Say>&x;</Say>".to_owned(), Fault::NotXml),
            ("<a>".repeat(20_000), Fault::TooLarge),
            ("<Pause/>".repeat(2_000), Fault::TooLarge),
            (" ".repeat(DOCUMENT_BYTES_MAX), Fault::TooLarge),
            (format!("<Say>{}</Say>", "a".repeat(4_000)).repeat(7), Fault::TooLarge),
            (format!("<Say>{}</Say>", "a".repeat(5_000)), Fault::Bad("Say")),
            ("<Say>a</Say><Record/>".to_owned(), unsupported("Record")),
            ("<Gather input='speech'/>".to_owned(), unsupported("Gather For Speech")),
            ("<Gather><Gather/></Gather>".to_owned(), Fault::Bad("Gather")),
            ("<Gather action='//other.example'/>".to_owned(), elsewhere()),
            (
                "<Connect><ConversationRelay/></Connect>".to_owned(),
                unsupported("ConversationRelay"),
            ),
            ("<Dial><Conference>a</Conference></Dial>".to_owned(), unsupported("Conference")),
            ("<Dial/>".to_owned(), Fault::Bad("Dial")),
            ("<Dial><Sip>sip:a@b:c</Sip></Dial>".to_owned(), Fault::Bad("Dial")),
            ("<Connect/>".to_owned(), Fault::Bad("Stream")),
            ("<Play>https://other.example/</Play>".to_owned(), elsewhere()),
            ("<Dial action='//other.example'>1</Dial>".to_owned(), elsewhere()),
            (
                "<Start><Stream url='ws://bot.example:443'/></Start>".to_owned(),
                Fault::Host("ws://bot.example:443".to_owned()),
            ),
        ] {
            assert_eq!(response(&verbs), Err(fault), "{verbs:.80}");
        }
        for (text, fault) in [
            ("", Fault::NotXml),
            ("{}", Fault::NotXml),
            ("<!DOCTYPE html><html/>", Fault::NotXml),
            ("<html/>", Fault::NoResponse),
            ("<!DOCTYPE a [<!ENTITY x 'y'>]><Response>&x;</Response>", Fault::Dtd),
        ] {
            assert_eq!(document(text), Err(fault), "{text}");
        }
    }

    proptest! {
        #[test]
        fn no_damaged_document_panics_or_passes_the_gate(
            edits in prop::collection::vec((any::<prop::sample::Index>(), 0_usize..9, "[ -~ä]{0,3}"), 1..4),
        ) {
            let mut bytes = format!("<Response>{ALL}</Response>").into_bytes();
            for (at, length, text) in edits {
                let at = at.index(bytes.len());
                bytes.splice(at..bytes.len().min(at + length), text.bytes());
            }
            crate::fuzz::fuzz_input(&bytes);
        }
    }
}
