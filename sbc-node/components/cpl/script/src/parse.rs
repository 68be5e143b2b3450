//! Checks the text of a script, and compiles it.

use std::sync::Arc;
use std::time::Duration;

use hashbrown::HashMap;
use sbc_base::printable;
use sbc_routing::zone::Zone;
use sbc_sip::sip::{Scheme, UriRef};

use crate::address::AddressPart;
use crate::element::Element;
use crate::fault::Fault;
use crate::locations::Location;
use crate::markup;
use crate::switch::{Condition, Variable};
use crate::time::Budget;
use crate::tree::{Next, Node, Ordering, Proxy, Script};

/// RFC 3880 §6.1: the timeout of a proxy node that has an output for it.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(20);
const REASON_BYTES_MAX: usize = 128;
const WARNINGS_MAX: usize = 10;

/// Finds a time zone by its name, or says why there is none.
pub type ZoneLoader<'a> = &'a mut dyn FnMut(&str) -> Result<Arc<Zone>, String>;

#[derive(Debug)]
pub struct Compiled {
    pub script: Script,
    /// The parts of the script that do not have the effect which the RFC gives them.
    pub warnings: Vec<Fault>,
}

/// Compiles a text from [`decode`](crate::decode).
///
/// # Errors
/// The first fault of the script.
pub fn compile(text: &str, load_zone: ZoneLoader<'_>) -> Result<Compiled, Fault> {
    let (document, skipped_lines) = markup::read(text)?;
    let mut parser = Parser {
        nodes: Vec::new(),
        subactions: HashMap::new(),
        warnings: Vec::new(),
        budget: Budget::default(),
        load_zone,
    };
    let (incoming, outgoing) =
        parser.root(Element::new(document.root_element(), skipped_lines)?)?;
    parser.nodes.shrink_to_fit();
    Ok(Compiled {
        script: Script { nodes: parser.nodes, incoming, outgoing },
        warnings: parser.warnings,
    })
}

struct Parser<'a, 'z> {
    nodes: Vec<Node>,
    /// The subactions that are complete.
    subactions: HashMap<&'a str, Next>,
    warnings: Vec<Fault>,
    budget: Budget,
    load_zone: ZoneLoader<'z>,
}

impl<'a> Parser<'a, '_> {
    /// Returns the first nodes of the incoming and the outgoing action.
    fn root(&mut self, root: Element<'a>) -> Result<(Next, Next), Fault> {
        if root.name() != "cpl" {
            return Err(root.fault("a script begins with <cpl>"));
        }
        root.allow(&[])?;
        let mut incoming = None;
        let mut outgoing = None;
        for child in root.children()? {
            let is_repeated = match child.name() {
                "ancillary" => false,
                "subaction" => {
                    child.allow(&["id"])?;
                    let first = self.content(child)?;
                    self.subactions.insert(child.require("id")?, first).is_some()
                }
                "incoming" => incoming.replace(self.output(child)?).is_some(),
                "outgoing" => outgoing.replace(self.output(child)?).is_some(),
                _ => return Err(child.fault("<cpl> contains subaction, incoming and outgoing")),
            };
            if is_repeated {
                return Err(child.bad_value("id", "it is there twice"));
            }
        }
        Ok((incoming.flatten(), outgoing.flatten()))
    }

    /// The node in an element without attributes.
    fn output(&mut self, element: Element<'a>) -> Result<Next, Fault> {
        element.allow(&[])?;
        self.content(element)
    }

    /// The node in an element.
    fn content(&mut self, element: Element<'a>) -> Result<Next, Fault> {
        match element.children()?[..] {
            [] => Ok(None),
            [only] => self.node(only),
            [first, second, ..] => {
                let cause = format!("<{}> has a node already, <{}>", element.name(), first.name());
                Err(second.fault(cause))
            }
        }
    }

    fn node(&mut self, element: Element<'a>) -> Result<Next, Fault> {
        let node = match element.name() {
            "sub" => return self.sub(element),
            "address-switch" => {
                self.switch(element, Variable::Address(AddressPart::parse(element)?))
            }
            "string-switch" => self.switch(element, Variable::of_string_switch(element)?),
            "language-switch" => {
                element.allow(&[]).and_then(|()| self.switch(element, Variable::Languages))
            }
            "priority-switch" => {
                element.allow(&[]).and_then(|()| self.switch(element, Variable::Priority))
            }
            "time-switch" => self.time_switch(element),
            "location" => self.location(element),
            "lookup" => self.lookup(element),
            "remove-location" => self.remove_location(element),
            "proxy" => self.proxy(element),
            "redirect" => redirect(element),
            "reject" => reject(element),
            "log" => self.log(element),
            "mail" => self.mail(element),
            _ => Err(element.fault("this is not a node of CPL")),
        };
        self.nodes.push(node?);
        Ok(Some(self.nodes.len() - 1))
    }

    /// RFC 3880 §8: only an earlier subaction can be named, which rules out recursion.
    fn sub(&self, element: Element<'a>) -> Result<Next, Fault> {
        element.allow(&["ref"])?;
        check_empty(element)?;
        let first = self.subactions.get(element.require("ref")?).copied();
        first.ok_or_else(|| element.bad_value("ref", "no subaction above has this id"))
    }

    fn time_switch(&mut self, element: Element<'a>) -> Result<Node, Fault> {
        element.allow(&["tzid", "tzurl"])?;
        let zone = match (element.get("tzid"), element.get("tzurl")) {
            // RFC 2445 §4.2.19: a leading slash marks a name of a global registry.
            (Some(name), _) => Some(
                (self.load_zone)(name.trim_start_matches('/'))
                    .map_err(|cause| element.bad_value("tzid", cause))?,
            ),
            (None, Some(_)) => {
                return Err(element.bad_value("tzurl", "no zone is fetched: name it by tzid"));
            }
            (None, None) => None,
        };
        self.switch(element, Variable::Time(zone))
    }

    fn switch(&mut self, element: Element<'a>, variable: Variable) -> Result<Node, Fault> {
        let mut outputs = Vec::new();
        for output in element.children()? {
            if matches!(outputs.last(), Some((Condition::Otherwise, _))) {
                return Err(output.fault("<otherwise> must be the last output"));
            }
            outputs.push((variable.parse_output(output, &mut self.budget)?, self.content(output)?));
        }
        Ok(Node::Switch { variable, outputs })
    }

    fn location(&mut self, element: Element<'a>) -> Result<Node, Fault> {
        element.allow(&["url", "priority", "clear"])?;
        let uri = checked_uri(element, "url", element.require("url")?)?;
        let priority = match element.get("priority").map(str::parse::<f32>) {
            None => Location::PRIORITY_MAX,
            #[expect(clippy::cast_possible_truncation, reason = "0 to 1000")]
            Some(Ok(priority @ 0.0..=1.0)) => (priority * 1_000.0).round() as u16,
            Some(_) => return Err(element.bad_value("priority", "write a number from 0.0 to 1.0")),
        };
        let clears = element.yes_or_no("clear")?.unwrap_or(false);
        Ok(Node::Location {
            location: Location { uri, priority },
            clears,
            next: self.content(element)?,
        })
    }

    fn lookup(&mut self, element: Element<'a>) -> Result<Node, Fault> {
        element.allow(&["source", "timeout", "clear", "use", "ignore"])?;
        self.ignore(element, &["use", "ignore"]);
        // RFC 3880 §5.2 allows this refusal. Any user could otherwise make the SBC fetch URLs in its network.
        if !element.require("source")?.eq_ignore_ascii_case("registration") {
            return Err(element.bad_value("source", "the only source is registration"));
        }
        element.positive("timeout")?;
        let clears = element.yes_or_no("clear")?.unwrap_or(false);
        // The registrations are known when the script begins, so the lookup never fails.
        let [success, not_found, _] = self.outputs(element, ["success", "notfound", "failure"])?;
        Ok(Node::Lookup { clears, success: success.flatten(), not_found: not_found.flatten() })
    }

    fn remove_location(&mut self, element: Element<'a>) -> Result<Node, Fault> {
        element.allow(&["location", "param", "value"])?;
        self.ignore(element, &["param", "value"]);
        let uri = element.get("location").map(|uri| checked_uri(element, "location", uri));
        Ok(Node::RemoveLocation { uri: uri.transpose()?, next: self.content(element)? })
    }

    fn proxy(&mut self, element: Element<'a>) -> Result<Node, Fault> {
        element.allow(&["timeout", "recurse", "ordering"])?;
        let orderings = [
            ("parallel", Ordering::Parallel),
            ("sequential", Ordering::Sequential),
            ("first-only", Ordering::FirstOnly),
        ];
        let ordering = element.choice("ordering", &orderings)?.unwrap_or(Ordering::Parallel);
        let recurses = element.yes_or_no("recurse")?;
        let timeout =
            element.positive("timeout")?.map(|seconds| Duration::from_secs(seconds.into()));
        let [busy, no_answer, redirection, failure, default] =
            self.outputs(element, ["busy", "noanswer", "redirection", "failure", "default"])?;
        Ok(Node::Proxy(Box::new(Proxy {
            timeout: timeout.or(no_answer.or(default).map(|_| TIMEOUT_DEFAULT)),
            // The default is `yes`, but the example in RFC 3880 §12.3 expects its output to be taken.
            recurses: recurses.unwrap_or(redirection.is_none()),
            ordering,
            busy: busy.or(default).flatten(),
            no_answer: no_answer.or(default).flatten(),
            redirection: redirection.or(default).flatten(),
            failure: failure.or(default).flatten(),
        })))
    }

    fn log(&mut self, element: Element<'a>) -> Result<Node, Fault> {
        element.allow(&["name", "comment"])?;
        let [name, comment] =
            ["name", "comment"].map(|name| printable::line(element.get(name).unwrap_or("")).into());
        Ok(Node::Log { name, comment, next: self.content(element)? })
    }

    fn mail(&mut self, element: Element<'a>) -> Result<Node, Fault> {
        element.allow(&["url"])?;
        let url = element.require("url")?;
        if !url.to_ascii_lowercase().starts_with("mailto:") {
            return Err(element.bad_value("url", "write a mailto: URL"));
        }
        self.warn(|| element.fault("the SBC sends no mail, and writes a line to its log instead"));
        Ok(Node::Mail { url: printable::line(url).into(), next: self.content(element)? })
    }

    /// The outputs of a node, in the order of `names`; `None` for one that is left out.
    fn outputs<const N: usize>(
        &mut self,
        element: Element<'a>,
        names: [&str; N],
    ) -> Result<[Option<Next>; N], Fault> {
        let mut outputs = [None; N];
        for child in element.children()? {
            let Some(index) = names.iter().position(|name| *name == child.name()) else {
                let cause = format!("the outputs of <{}> are {}", element.name(), names.join(", "));
                return Err(child.fault(cause));
            };
            if outputs[index].replace(self.output(child)?).is_some() {
                return Err(child.fault("it is there twice"));
            }
        }
        Ok(outputs)
    }

    /// Accepts attributes from a draft of the RFC, which Kamailio's DTD allows.
    fn ignore(&mut self, element: Element<'a>, names: &[&str]) {
        for name in names.iter().filter(|name| element.get(name).is_some()) {
            self.warn(|| {
                element.bad_value(name, "RFC 3880 has no such attribute, so it is ignored")
            });
        }
    }

    fn warn(&mut self, warning: impl FnOnce() -> Fault) {
        if self.warnings.len() < WARNINGS_MAX {
            self.warnings.push(warning());
        }
    }
}

fn redirect(element: Element<'_>) -> Result<Node, Fault> {
    element.allow(&["permanent"])?;
    check_empty(element)?;
    Ok(Node::Redirect { is_permanent: element.yes_or_no("permanent")?.unwrap_or(false) })
}

fn reject(element: Element<'_>) -> Result<Node, Fault> {
    element.allow(&["status", "reason"])?;
    check_empty(element)?;
    let word = element.require("status")?.to_ascii_lowercase();
    // RFC 3880 §6.3.1
    let status = match (word.as_str(), word.parse()) {
        ("busy", _) => 486,
        ("notfound", _) => 404,
        ("reject", _) => 603,
        ("error", _) => 500,
        (_, Ok(status @ 400..=699)) => status,
        (_, _) => {
            let cause = "write busy, notfound, reject, error, or a status from 400 to 699";
            return Err(element.bad_value("status", cause));
        }
    };
    let reason = printable::line(element.get("reason").unwrap_or(""));
    if reason.len() > REASON_BYTES_MAX {
        return Err(element.bad_value("reason", format!("it may have {REASON_BYTES_MAX} bytes")));
    }
    Ok(Node::Reject { status, reason: reason.into() })
}

fn check_empty(element: Element<'_>) -> Result<(), Fault> {
    match element.children()?.first() {
        Some(child) => Err(child.fault(format!("no node can follow <{}>", element.name()))),
        None => Ok(()),
    }
}

/// A URI that can become a Request-URI or a Contact as it is.
fn checked_uri(element: Element<'_>, name: &str, text: &str) -> Result<Box<str>, Fault> {
    let is_plain = text.bytes().all(|byte| byte.is_ascii_graphic() && !b"<>\"".contains(&byte));
    if !is_plain || !UriRef::parse(text).is_ok_and(|uri| uri.scheme() != Scheme::Other) {
        return Err(element.bad_value(name, "write a sip:, sips: or tel: URI, without blanks"));
    }
    if text.contains('?') {
        return Err(element.bad_value(name, "a location may not have headers"));
    }
    Ok(text.into())
}
