//! Configurations to start from, for `sbc-node init`.
//!
//! Each template is a whole configuration with example values. A question names the example value
//! that its answer replaces, wherever that stands in the file, comments included. The templates share
//! the sections of the standard installation (`standard.toml`), and get their dial plan from a [`Country`].

use std::net::Ipv4Addr;

use super::country::Country;
use super::value::{Advertise, FromText, PeerText};

/// The extensions of the two phones, as the templates write them.
const EXTENSIONS: [&str; 2] = ["101", "102"];

/// The text of a template for a cluster, with the standard sections.
macro_rules! clustered {
    ($file:literal) => {
        concat!(include_str!($file), "\n", include_str!("template/standard.toml"))
    };
}

/// The text of a template for one node, with the standard sections.
macro_rules! single {
    ($file:literal) => {
        concat!(clustered!($file), "\n", include_str!("template/single.toml"))
    };
}

/// A configuration to start from.
pub struct Template {
    pub name: &'static str,
    /// Its purpose in a few words.
    pub about: &'static str,
    text: &'static str,
    pub questions: &'static [Question],
    /// Users that get a password of their own.
    pub users: &'static [User],
    /// Files that the configuration names.
    pub files: &'static [File],
}

/// Asks for one value.
pub struct Question {
    pub text: &'static str,
    /// The value in the template that the answer replaces.
    pub example: &'static str,
    pub kind: Kind,
    pub fallback: Fallback,
}

/// The form of an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Ipv4,
    /// An address or a name.
    Host,
    /// An address or a name, with or without port.
    Peer,
    /// A network device of this machine.
    Device,
    /// A user name or a password.
    Word,
}

/// The answer if none is given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fallback {
    /// There is none: the example only shows the form.
    Example,
    OwnAddress,
    OwnDevice,
    /// The answer to an earlier question, counted from 0.
    Earlier(usize),
}

/// A file that is made together with the configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum File {
    /// `certificate.pem` and `certificate.key`, self-signed, for the name that replaces this
    /// example.
    Certificate(&'static str),
    /// `join.key`: the secret that all nodes of a cluster share.
    JoinKey,
    /// `echo_bot.py`: a voice bot that repeats what it hears.
    EchoBot,
    /// `witness.toml`: the configuration of the witness, from [`WITNESS`].
    Witness,
    /// `fleet.key`: the secret of a front and its cells.
    FleetKey,
    /// `fleet.toml`, from [`FLEET_FILE`], and the certificates for mutual TLS with the nodes that it lists.
    FleetFile,
    /// `cell-NAME.toml`: the configuration of a cell, from [`CELL`]. It has the name, and the examples of its nodes.
    Cell(&'static str, [&'static str; 3]),
}

/// A user of the registrar.
pub struct User {
    /// The example that its extension replaces.
    pub name: &'static str,
    /// The HA1 in the template, which that of the new password replaces.
    pub example: &'static str,
    /// The example that the realm replaces.
    pub realm: &'static str,
}

const OWN_ADDRESS: Question = Question {
    text: "Address of this machine on the external network",
    example: "192.0.2.10",
    kind: Kind::Ipv4,
    fallback: Fallback::OwnAddress,
};
const PUBLIC_ADDRESS: Question = Question {
    text: "Public address (differs if this machine is behind NAT)",
    example: "203.0.113.10",
    kind: Kind::Ipv4,
    fallback: Fallback::Earlier(0),
};
const INSIDE_ADDRESS: Question = Question {
    text: "Address of this machine towards the PBX",
    example: "10.0.0.10",
    kind: Kind::Ipv4,
    fallback: Fallback::Earlier(0),
};
const PBX: Question = Question {
    text: "Address of the PBX",
    example: "10.0.0.20",
    kind: Kind::Peer,
    fallback: Fallback::Example,
};
const CARRIER: Question = Question {
    text: "Address of the carrier",
    example: "198.51.100.1",
    kind: Kind::Peer,
    fallback: Fallback::Example,
};
const DEVICE: Question = Question {
    text: "Network device of the nodes",
    example: "eth0",
    kind: Kind::Device,
    fallback: Fallback::OwnDevice,
};
const FIRST_NODE: Question =
    Question { text: "Address of the first node", example: "10.0.0.11", ..PBX };
const SECOND_NODE: Question =
    Question { text: "Address of the second node", example: "10.0.0.12", ..PBX };

const CELL_A: [&str; 3] = ["10.0.1.11", "10.0.1.12", "10.0.1.13"];
const CELL_B: [&str; 3] = ["10.0.2.11", "10.0.2.12", "10.0.2.13"];

const fn node(text: &'static str, example: &'static str) -> Question {
    Question { text, example, kind: Kind::Ipv4, fallback: Fallback::Example }
}

const NAME: Question = Question {
    text: "Name of the SBC, as in its certificate",
    example: "sbc.example.com",
    kind: Kind::Host,
    fallback: Fallback::Example,
};

const PHONES_NAME: Question = Question {
    text: "Name or address that the phones register with",
    example: "sip.example.com",
    kind: Kind::Host,
    fallback: Fallback::Earlier(1),
};
const PHONES: &[User] = &[
    User {
        name: EXTENSIONS[0],
        example: "00000000000000000000000000000101",
        realm: "sip.example.com",
    },
    User {
        name: EXTENSIONS[1],
        example: "00000000000000000000000000000102",
        realm: "sip.example.com",
    },
];

/// A template for a cloud platform, which is reached by TLS.
const fn platform(
    name: &'static str,
    about: &'static str,
    text: &'static str,
    questions: &'static [Question],
) -> Template {
    let files = &[File::Certificate("sbc.example.com")];
    Template { name, about, text, questions, users: &[], files }
}

/// All templates, the most general ones first.
pub const TEMPLATES: &[Template] = &[
    Template {
        name: "office",
        about: "a provider that requires registration, a PBX and phones",
        text: single!("template/office.toml"),
        questions: &[
            OWN_ADDRESS,
            PUBLIC_ADDRESS,
            INSIDE_ADDRESS,
            PBX,
            Question {
                text: "Name of the provider's server (registrar)",
                example: "sip.provider.example",
                kind: Kind::Host,
                fallback: Fallback::Example,
            },
            Question {
                text: "User name at the provider",
                example: "4930555100",
                kind: Kind::Word,
                fallback: Fallback::Example,
            },
            Question {
                text: "Password at the provider",
                example: "change-me",
                kind: Kind::Word,
                fallback: Fallback::Example,
            },
            PHONES_NAME,
        ],
        users: PHONES,
        files: &[],
    },
    Template {
        name: "carriers",
        about: "a PBX and two carriers",
        text: single!("template/carriers.toml"),
        questions: &[
            OWN_ADDRESS,
            PUBLIC_ADDRESS,
            INSIDE_ADDRESS,
            PBX,
            Question { text: "Address of the first carrier", ..CARRIER },
            Question { text: "Address of the second carrier", example: "198.51.100.2", ..CARRIER },
        ],
        users: &[],
        files: &[],
    },
    Template {
        name: "phones",
        about: "phones that register here and call each other",
        text: single!("template/phones.toml"),
        questions: &[OWN_ADDRESS, PUBLIC_ADDRESS, PHONES_NAME],
        users: PHONES,
        files: &[],
    },
    platform(
        "teams",
        "Microsoft Teams (Direct Routing) and a PBX",
        single!("template/teams.toml"),
        &[OWN_ADDRESS, PUBLIC_ADDRESS, NAME, INSIDE_ADDRESS, PBX],
    ),
    platform(
        "twilio",
        "Twilio Elastic SIP Trunking and a PBX",
        single!("template/twilio.toml"),
        &[
            OWN_ADDRESS,
            PUBLIC_ADDRESS,
            NAME,
            INSIDE_ADDRESS,
            PBX,
            Question {
                text: "Termination SIP URI of the trunk, without sip:",
                example: "example.pstn.twilio.com",
                ..CARRIER
            },
        ],
    ),
    Template {
        name: "asterisk",
        about: "Asterisk and a carrier",
        text: single!("template/asterisk.toml"),
        questions: &[
            OWN_ADDRESS,
            PUBLIC_ADDRESS,
            Question { text: "Address of this machine towards Asterisk", ..INSIDE_ADDRESS },
            Question { text: "Address of Asterisk", ..PBX },
            CARRIER,
        ],
        users: &[],
        files: &[],
    },
    Template {
        name: "cluster",
        about: "three nodes between a PBX and a carrier",
        text: clustered!("template/cluster.toml"),
        questions: &[
            DEVICE,
            FIRST_NODE,
            SECOND_NODE,
            Question { text: "Address of the third node", example: "10.0.0.13", ..PBX },
            PBX,
            CARRIER,
        ],
        users: &[],
        files: &[File::JoinKey],
    },
    platform(
        "google-voice",
        "Google Voice (SIP Link) and a PBX",
        single!("template/google-voice.toml"),
        &[OWN_ADDRESS, PUBLIC_ADDRESS, NAME, INSIDE_ADDRESS, PBX],
    ),
    platform(
        "zoom",
        "Zoom Phone (BYOC) and a PBX",
        single!("template/zoom.toml"),
        &[
            OWN_ADDRESS,
            PUBLIC_ADDRESS,
            NAME,
            INSIDE_ADDRESS,
            PBX,
            Question {
                text: "Address that the Zoom portal shows for the SIP zone",
                example: "zoom.example.net",
                ..CARRIER
            },
        ],
    ),
    platform(
        "webex",
        "Webex Calling and a PBX",
        single!("template/webex.toml"),
        &[
            OWN_ADDRESS,
            PUBLIC_ADDRESS,
            NAME,
            INSIDE_ADDRESS,
            PBX,
            Question {
                text: "Edge proxy address that Control Hub shows for the trunk",
                example: "webex.example.net",
                ..CARRIER
            },
        ],
    ),
    platform(
        "telnyx",
        "Telnyx and a PBX",
        single!("template/telnyx.toml"),
        &[OWN_ADDRESS, PUBLIC_ADDRESS, NAME, INSIDE_ADDRESS, PBX],
    ),
    Template {
        name: "bot",
        about: "a carrier and a voice bot",
        text: single!("template/bot.toml"),
        questions: &[OWN_ADDRESS, PUBLIC_ADDRESS, CARRIER],
        users: &[],
        files: &[File::EchoBot],
    },
    Template {
        name: "pair",
        about: "two nodes between a PBX and a carrier, and a witness",
        text: clustered!("template/pair.toml"),
        questions: &[
            DEVICE,
            FIRST_NODE,
            SECOND_NODE,
            Question {
                text: "Address of the witness",
                example: "10.0.0.13",
                kind: Kind::Host,
                ..PBX
            },
            PBX,
            CARRIER,
        ],
        users: &[],
        files: &[File::JoinKey, File::Witness],
    },
    Template {
        name: "fleet",
        about: "a front and two cells of three nodes each, between a PBX and a carrier",
        text: concat!(
            include_str!("template/fleet-head.toml"),
            include_str!("template/fleet-front.toml"),
            include_str!("template/fleet.toml")
        ),
        questions: &[
            DEVICE,
            node("Virtual IP of the edge proxy (front)", "10.0.0.10"),
            node("Address of the front's first node", "10.0.0.11"),
            node("Address of the front's second node", "10.0.0.12"),
            node("Address of the front's third node", "10.0.0.13"),
            node("Address of the first node of cell a", CELL_A[0]),
            node("Address of the second node of cell a", CELL_A[1]),
            node("Address of the third node of cell a", CELL_A[2]),
            node("Address of the first node of cell b", CELL_B[0]),
            node("Address of the second node of cell b", CELL_B[1]),
            node("Address of the third node of cell b", CELL_B[2]),
            PBX,
            CARRIER,
        ],
        users: &[],
        files: &[
            File::JoinKey,
            File::FleetKey,
            File::FleetFile,
            File::Cell("a", CELL_A),
            File::Cell("b", CELL_B),
        ],
    },
];

/// The second file of the template `pair`, which takes the answers of that template.
pub const WITNESS: Template = Template {
    name: "witness",
    about: "the witness of two nodes",
    text: include_str!("template/witness.toml"),
    questions: &[],
    users: &[],
    files: &[],
};

/// The end of a front's file that its cells have too, with all additions.
pub fn fleet_shared_part(front: &str) -> &str {
    let first_line = include_str!("template/fleet.toml").lines().next().unwrap_or_default();
    front.find(first_line).map_or("", |at| &front[at..])
}

/// The file of a cell up to [`fleet_shared_part`]. It takes the answers of the template `fleet`, and values for
/// `@cell` and `@seeds`.
/// All files begin with the same comment, because it is a part of the shared document.
pub const CELL: Template = Template {
    name: "cell",
    about: "a cell of a fleet",
    text: concat!(
        include_str!("template/fleet-head.toml"),
        include_str!("template/fleet-cell.toml")
    ),
    ..WITNESS
};

/// The list of the nodes of the template `fleet`, for `sbcctl --fleet` and the console. It takes the answers of that
/// template, and a value for `@name`.
pub const FLEET_FILE: Template = Template {
    name: "fleet-file",
    about: "the nodes of a fleet",
    text: include_str!("template/fleet-file.txt"),
    ..WITNESS
};

impl Template {
    /// Whether it is a cloud platform, which can be added to another configuration.
    pub fn is_platform(&self) -> bool {
        self.text.contains("\nplatform = ")
    }

    /// The template of this name.
    pub fn named(name: &str) -> Option<&'static Template> {
        TEMPLATES.iter().find(|template| template.name == name)
    }

    /// The answer to question `index` if none is given, after the answers `before`.
    pub fn fallback(&self, index: usize, before: &[String], own: &Own) -> Option<String> {
        match self.questions.get(index)?.fallback {
            Fallback::Example => None,
            Fallback::OwnAddress => own.address.map(|address| address.to_string()),
            Fallback::OwnDevice => own.device.clone(),
            Fallback::Earlier(index) => before.get(index).cloned(),
        }
    }

    /// Each example of the template with its value: the answers, and the dial plan of the country.
    pub fn values(&self, answers: &[String], country: &Country) -> Vec<(&'static str, String)> {
        let examples = self.questions.iter().map(|question| question.example);
        let mut values: Vec<_> = examples.zip(answers.iter().cloned()).collect();
        // Further nodes connect on the inside. A template without an inside has only one address.
        let own = values.iter().find(|(example, _)| *example == OWN_ADDRESS.example).cloned();
        let has_inside = values.iter().any(|(example, _)| *example == INSIDE_ADDRESS.example);
        if let (Some((_, address)), false) = (own, has_inside) {
            values.push((INSIDE_ADDRESS.example, address));
        }
        let emergency = country.emergency_numbers();
        values.push(("# @dial-plan\n", country.sections()));
        values.push(("112|911", emergency.join("|")));
        if !self.users.is_empty() {
            let extensions = free_extensions(1, |number| emergency.contains(&number));
            values.extend(EXTENSIONS.into_iter().zip(extensions));
        }
        values
    }

    /// The configuration with these values instead of the examples. Each pair is an example and
    /// its value.
    pub fn fill(&self, values: &[(&str, impl AsRef<str>)]) -> String {
        let mut out = String::with_capacity(self.text.len());
        let mut rest = self.text;
        let first = |rest: &str| {
            let locations =
                values.iter().filter_map(|(from, to)| Some((rest.find(from)?, *from, to.as_ref())));
            locations.min_by_key(|(at, ..)| *at)
        };
        while let Some((at, from, to)) = first(rest) {
            out.push_str(&rest[..at]);
            out.push_str(to);
            rest = &rest[at + from.len()..];
        }
        out.push_str(rest);
        out
    }
}

/// Two extensions such as 101 and 102, from the first hundred since `hundred` in which neither is taken.
pub(crate) fn free_extensions(hundred: u32, is_taken: impl Fn(&str) -> bool) -> [String; 2] {
    // Steps of two keep the odd hundreds for the first domain, and the even ones for tenants.
    let pairs = (hundred..).step_by(2).map(|at| [format!("{at}01"), format!("{at}02")]);
    pairs.take(100).find(|pair| !pair.iter().any(|it| is_taken(it))).unwrap_or_default()
}

impl Kind {
    /// Checks an answer.
    ///
    /// # Errors
    /// The mistake in the answer.
    pub fn check(self, answer: &str) -> Result<(), String> {
        match self {
            Kind::Ipv4 => match answer.parse::<Ipv4Addr>() {
                Ok(ip) if !ip.is_unspecified() => Ok(()),
                Ok(_) | Err(_) => Err(format!("\"{answer}\" is not an IPv4 address")),
            },
            Kind::Host => match Advertise::from_text(answer)?.port {
                None => Ok(()),
                Some(_) => Err(format!("\"{answer}\": leave out the port")),
            },
            Kind::Peer => match PeerText::from_text(answer)?.transport {
                None => Ok(()),
                Some(_) => Err(format!("\"{answer}\": leave out the transport")),
            },
            Kind::Word => {
                match answer.contains(|c: char| c.is_control() || c == '"' || c == '\\') {
                    false if !answer.is_empty() => Ok(()),
                    _ => {
                        Err("it may not be empty, and have no quotation mark or backslash"
                            .to_owned())
                    }
                }
            }
            Kind::Device => match devices().iter().any(|(device, _)| device == answer) {
                true => Ok(()),
                false => Err(format!("no network device \"{answer}\" with an IPv4 address")),
            },
        }
    }
}

/// The default for the machine's own address or name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Own {
    pub device: Option<String>,
    pub address: Option<Ipv4Addr>,
}

impl Own {
    /// The first network device with an IPv4 address; loopback only if there is no other.
    pub fn find() -> Own {
        let mut devices = devices();
        devices.sort_by_key(|(_, address)| address.is_loopback());
        let first = devices.into_iter().next();
        let (device, address) = first.unzip();
        Own { device, address }
    }
}

/// The network devices that have an IPv4 address.
fn devices() -> Vec<(String, Ipv4Addr)> {
    let Ok(all) = nix::ifaddrs::getifaddrs() else { return Vec::new() };
    all.filter_map(|entry| Some((entry.interface_name, entry.address?.as_sockaddr_in()?.ip())))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_example_stands_in_its_template_and_in_no_other_example() {
        for template in TEMPLATES {
            let examples = template.questions.iter().map(|q| q.example);
            let examples: Vec<&str> =
                examples.chain(template.users.iter().map(|user| user.example)).collect();
            for (index, example) in examples.iter().enumerate() {
                assert!(template.text.contains(example), "{}: no {example}", template.name);
                let others = examples.iter().enumerate().filter(|(other, _)| *other != index);
                for (_, other) in others {
                    assert!(!other.contains(example), "{}: {example}, {other}", template.name);
                }
            }
        }
    }

    #[test]
    fn answers_replace_the_examples_at_once() {
        let template = Template::named("asterisk").unwrap();
        // The first answer is the example of another question.
        let text = template.fill(&[("192.0.2.10", "203.0.113.10"), ("203.0.113.10", "192.0.2.99")]);
        assert!(text.contains("udp://203.0.113.10:5060") && text.contains("\"192.0.2.99\""));
        assert!(!text.contains("192.0.2.10"), "{text}");
    }

    #[test]
    fn answers_are_checked() {
        for (kind, answer, good) in [
            (Kind::Ipv4, "10.1.2.3", true),
            (Kind::Ipv4, "10.1.2.300", false),
            (Kind::Ipv4, "0.0.0.0", false),
            (Kind::Host, "sbc.example.com", true),
            (Kind::Host, "sbc.example.com:5061", false),
            (Kind::Peer, "pbx.example.com:5080", true),
            (Kind::Peer, "tls://10.1.2.3", false),
            (Kind::Peer, "10.1.2.3\"", false),
            (Kind::Peer, "", false),
            (Kind::Word, "p&ss wörd", true),
            (Kind::Word, "a\"b", false),
            (Kind::Word, "", false),
            (Kind::Device, "lo", true),
            (Kind::Device, "no such", false),
        ] {
            assert_eq!(kind.check(answer).is_ok(), good, "{kind:?} {answer}");
        }
    }
}
