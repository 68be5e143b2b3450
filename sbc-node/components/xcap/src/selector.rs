//! Node selectors: the paths to an element or an attribute of a document (RFC 4825 §6.3).

use roxmltree::{Attribute, NS_XML_URI, Node};

use crate::usage::{self, Usage};

/// No document is deeper.
const STEPS_MAX: usize = 32;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Selector {
    usage: Usage,
    /// The path to the parent of the element.
    parents: Vec<Step>,
    pub(crate) last: Step,
    pub(crate) terminal: Terminal,
}

/// The part of the element that is selected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Terminal {
    Element,
    Attribute(Name),
    Namespaces,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Name {
    /// `None` without a prefix.
    pub(crate) namespace: Option<String>,
    pub(crate) local: String,
}

/// `name[position][@attribute="value"]`
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Step {
    /// `None` for `*`.
    pub(crate) name: Option<Name>,
    /// The first has 1.
    pub(crate) position: Option<usize>,
    test: Option<(Name, String)>,
}

/// The prefixes that the query binds, each with its namespace.
type Bindings<'a> = Vec<(&'a str, &'a str)>;

/// Reads `xmlns(a=urn:x)xmlns(b=urn:y)`, and skips other schemes (RFC 4825 §6.4).
fn bindings(query: &str) -> Bindings<'_> {
    let parts = query.split(')').filter_map(|part| part.trim().strip_prefix("xmlns("));
    let pairs = parts.filter_map(|part| part.split_once('='));
    let pairs = pairs.map(|(prefix, namespace)| (prefix.trim(), namespace.trim()));
    pairs.chain([("xml", NS_XML_URI)]).collect()
}

/// The value of an attribute in quotes, with its references resolved.
pub(crate) fn unquoted(quoted: &str) -> Option<String> {
    let quote = quoted.chars().next().filter(|quote| matches!(quote, '"' | '\''))?;
    if quoted.strip_prefix(quote)?.strip_suffix(quote)?.contains(quote) {
        return None;
    }
    let element = format!("<a a={quoted}/>");
    usage::read(&element)?.root_element().attribute("a").map(str::to_owned)
}

impl Name {
    fn parse(text: &str, bindings: &Bindings<'_>) -> Option<Name> {
        let (namespace, local) = match text.split_once(':') {
            Some((prefix, local)) => {
                let (_, namespace) = bindings.iter().rfind(|(known, _)| *known == prefix)?;
                (Some((*namespace).to_owned()), local)
            }
            None => (None, text),
        };
        let is_name = local.starts_with(|c: char| c.is_alphabetic() || c == '_')
            && local.chars().all(|c| c.is_alphanumeric() || matches!(c, '_' | '-' | '.'));
        is_name.then(|| Name { namespace, local: local.to_owned() })
    }

    /// The attribute of an element that has this name.
    pub(crate) fn attribute<'a, 'i>(&self, of: Node<'a, 'i>) -> Option<Attribute<'a, 'i>> {
        let namespace = self.namespace.as_deref();
        of.attributes().find(|it| it.name() == self.local && it.namespace() == namespace)
    }
}

impl Step {
    /// Reads the step at the start of a text, and returns the rest.
    fn parse<'t>(text: &'t str, bindings: &Bindings<'_>) -> Option<(Step, &'t str)> {
        let (name, mut rest) = text.split_at(text.find(['[', '/']).unwrap_or(text.len()));
        let name = if name == "*" { None } else { Some(Name::parse(name, bindings)?) };
        let mut step = Step { name, position: None, test: None };
        if let Some(inner) = rest.strip_prefix('[').filter(|inner| !inner.starts_with('@')) {
            let digits;
            (digits, rest) = inner.split_once(']')?;
            step.position = Some(digits.parse().ok()?);
        }
        if let Some(inner) = rest.strip_prefix("[@") {
            // The value may contain `/` and `]`, as the URL of an external list does.
            let (name, value) = inner.split_once('=')?;
            let quote = value.chars().next()?;
            let (quoted, after) = value.split_at_checked(value.get(1..)?.find(quote)? + 2)?;
            step.test = Some((Name::parse(name, bindings)?, unquoted(quoted)?));
            rest = after.strip_prefix(']')?;
        }
        Some((step, rest))
    }

    /// The children that have the name of this step.
    fn candidates<'a, 'i>(&self, usage: Usage, parent: Node<'a, 'i>) -> Vec<Node<'a, 'i>> {
        let has_name = |child: &Node<'_, '_>| {
            let Some(name) = &self.name else { return true };
            let namespace = child.tag_name().namespace().unwrap_or_default();
            let is_in_namespace = match &name.namespace {
                Some(wanted) => wanted == namespace,
                None => usage.default_namespaces().contains(&namespace),
            };
            is_in_namespace && child.tag_name().name() == name.local
        };
        parent.children().filter(Node::is_element).filter(has_name).collect()
    }

    /// The one child that this step selects; `None` if there is none, or several.
    fn select<'a, 'i>(&self, usage: Usage, parent: Node<'a, 'i>) -> Option<Node<'a, 'i>> {
        let mut found = self.candidates(usage, parent);
        if let Some(position) = self.position {
            found = vec![*found.get(position.checked_sub(1)?)?];
        }
        if let Some((name, value)) = &self.test {
            found.retain(|child| name.attribute(*child).is_some_and(|it| it.value() == value));
        }
        found.pop().filter(|_| found.is_empty())
    }
}

impl Selector {
    /// Both texts are without percent escapes. `None` if the path is malformed, or has an unbound prefix.
    pub(crate) fn parse(usage: Usage, mut path: &str, query: &str) -> Option<Selector> {
        let bindings = bindings(query);
        let mut steps = Vec::new();
        let terminal = loop {
            if path == "namespace::*" {
                break Terminal::Namespaces;
            }
            if let Some(name) = path.strip_prefix('@') {
                break Terminal::Attribute(Name::parse(name, &bindings)?);
            }
            if steps.len() == STEPS_MAX {
                return None;
            }
            let (step, rest) = Step::parse(path, &bindings)?;
            steps.push(step);
            if rest.is_empty() {
                break Terminal::Element;
            }
            path = rest.strip_prefix('/')?;
        };
        let last = steps.pop()?;
        Some(Selector { usage, parents: steps, last, terminal })
    }

    /// `root` is the node of the whole document, which is also the parent of its root element.
    pub(crate) fn parent<'a, 'i>(&self, root: Node<'a, 'i>) -> Option<Node<'a, 'i>> {
        self.parents.iter().try_fold(root, |parent, step| step.select(self.usage, parent))
    }

    pub(crate) fn element<'a, 'i>(&self, root: Node<'a, 'i>) -> Option<Node<'a, 'i>> {
        self.last.select(self.usage, self.parent(root)?)
    }

    /// The children of `parent` among which the position of the last step counts.
    pub(crate) fn siblings<'a, 'i>(&self, parent: Node<'a, 'i>) -> Vec<Node<'a, 'i>> {
        self.last.candidates(self.usage, parent)
    }
}
