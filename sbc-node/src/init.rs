//! `sbc-node init`: writes a first configuration, from a template and a few answers.

use std::collections::BTreeSet;
use std::io::{self, BufRead, IsTerminal as _, Write};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use clap::builder::{PossibleValue, PossibleValuesParser};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair, PKCS_ECDSA_P256_SHA256,
};
use sbc_config::combine::{self, Choices, Part};
use sbc_config::country::Country;
use sbc_config::template::{
    CELL, FLEET_FILE, File, Kind, Own, Question, TEMPLATES, Template, WITNESS, fleet_shared_part,
};
use sbc_contract::digest::Algorithm;
use sbc_files::replace::{Access, replace_file};

/// Symbols of passwords that people type into phones: none that looks like another one.
const SYMBOLS: &[u8; 32] = b"23456789abcdefghijkmnpqrstuvwxyz";
/// Each symbol has 5 bits.
const PASSWORD_SYMBOLS: usize = 14;
/// The configuration in the package. It is replaced without `--force` if it was never changed.
const PACKAGED: &str = include_str!("../../deploy/examples/minimal.toml");
/// The schema that the package brings, for editors.
const SCHEMA: &str = "/usr/share/sbc/sbc.schema.json";

/// The name in the certificate that all nodes of a fleet show to `sbcctl` and the console.
const FLEET_NODE: &str = "node.fleet";

/// The files for mutual TLS with the nodes of a fleet.
const ADMIN_FILES: [&str; 5] =
    ["admin-ca.pem", "admin.pem", "admin.key", "operator.pem", "operator.key"];

/// Prints a line. Ignores errors, because the files are written even if the output is closed.
macro_rules! say {
    ($($arg:tt)*) => {{ let _ = writeln!(io::stdout(), $($arg)*); }};
}

#[derive(clap::Args)]
pub struct Init {
    /// The file to write.
    #[arg(default_value = "sbc.toml")]
    file: PathBuf,
    /// Use this template without asking questions. It is filled with this machine's address and
    /// example values.
    #[arg(long, value_parser = names())]
    template: Option<String>,
    /// Add this part to the file or template, without asking questions. May be repeated.
    #[arg(long, value_parser = additions(), value_delimiter = ',')]
    add: Vec<String>,
    /// The domain of the tenant that --add adds, or the phones' domain if no tenant is added.
    #[arg(long, requires = "add", value_parser = domain)]
    domain: Option<String>,
    /// The country, such as DE or US, for the emergency numbers and the dialling prefixes.
    #[arg(long, value_name = "CODE", value_parser = Country::named)]
    country: Option<Country>,
    /// Overwrite the file if it exists.
    #[arg(long)]
    force: bool,
}

fn names() -> PossibleValuesParser {
    PossibleValuesParser::new(TEMPLATES.iter().map(value))
}

fn additions() -> PossibleValuesParser {
    let parts = Part::ALL.map(|part| PossibleValue::new(part.name()).help(part.about()));
    let platforms = TEMPLATES.iter().filter(|template| template.is_platform()).map(value);
    PossibleValuesParser::new(parts.into_iter().chain(platforms))
}

fn domain(text: &str) -> Result<String, String> {
    Kind::Host.check(text).map(|()| text.to_ascii_lowercase())
}

fn value(template: &Template) -> PossibleValue {
    PossibleValue::new(template.name).help(template.about)
}

/// Writes the configuration and the files that it names.
///
/// # Errors
/// A message for the user.
pub fn run(init: &Init) -> Result<(), String> {
    let Init { file, template, add, force, .. } = init;
    let own = Own::find();
    if template.is_none() && !add.is_empty() {
        return extend(init, &own);
    }
    let force = *force || std::fs::read_to_string(file).is_ok_and(|text| is_packaged(&text));
    if file.exists() && !force {
        let path = file.display();
        return Err(format!("{path} is there already: name another file, or add --force"));
    }
    let mut country = init.country;
    let (template, (answers, examples)) = match template.as_deref().and_then(Template::named) {
        Some(template) => (template, suggested(template, &own)),
        None => {
            let mut input = io::stdin().lock();
            let template = choose(&mut input)?;
            let answers = ask(template, &own, &mut input)?;
            // A script that pipes its answers in does not expect this question.
            if country.is_none() && input.is_terminal() {
                country = Some(ask_country(&mut input)?);
            }
            (template, (answers, Vec::new()))
        }
    };
    for named in template.files {
        let (other, owner) = match named {
            File::Witness => (witness_file(file), "the witness's"),
            File::Cell(name, _) => (cell_file(file, name), "a cell's"),
            File::FleetFile => (fleet_file(file), "the fleet's"),
            File::Certificate(_) | File::JoinKey | File::FleetKey | File::EchoBot => continue,
        };
        if other == *file || other.exists() && !init.force {
            let path = other.display();
            return Err(format!("{path} would be replaced by {owner} file: name another folder"));
        }
    }
    if template.files.contains(&File::FleetFile) && !init.force {
        check_admin_files(file)?;
    }
    let mut draft = Draft { examples, country: country.unwrap_or_default(), ..Draft::default() };
    draft.text = draft.fill(template, &answers);
    draft.text.insert_str(0, &schema_line());
    draft.add_all(init, &own)?;
    draft.write(file, "written")
}

/// The first line of a new configuration; empty without the package.
fn schema_line() -> String {
    if Path::new(SCHEMA).exists() { format!("#:schema file://{SCHEMA}\n") } else { String::new() }
}

/// Adds to a configuration that exists.
fn extend(init: &Init, own: &Own) -> Result<(), String> {
    let shown = init.file.display();
    if init.country.is_some() {
        return Err("--country is for a new configuration: add --template NAME".to_owned());
    }
    let bytes = std::fs::read(&init.file)
        .map_err(|e| format!("{shown}: {e}; --template NAME makes a new configuration"))?;
    let text = sbc_files::tables::Text::certain(bytes).map_err(|e| format!("{shown}: {e}"))?;
    let mut draft = Draft { text, was_there: true, ..Draft::default() };
    draft.add_all(init, own)?;
    draft.write(&init.file, &format!("{} added", init.add.join(", ")))
}

/// The answers for a template without questions, and the examples among them where nothing is known.
fn suggested(template: &Template, own: &Own) -> (Vec<String>, Vec<Example>) {
    let (mut answers, mut examples) = (Vec::new(), Vec::new());
    for (index, question) in template.questions.iter().enumerate() {
        let answer = template.fallback(index, &answers, own);
        // The device of this machine is only a guess for the other nodes.
        let is_example = answer.is_none() || question.kind == Kind::Device;
        let answer = answer.unwrap_or_else(|| question.example.to_owned());
        if is_example {
            examples.push((answer.clone(), question.text.to_owned()));
        }
        answers.push(answer);
    }
    (answers, examples)
}

fn choose(input: &mut impl BufRead) -> Result<&'static Template, String> {
    say!("What shall the SBC connect?");
    for (index, template) in TEMPLATES.iter().enumerate() {
        say!("  {}  {}", index + 1, template.about);
    }
    loop {
        let answer = line(input, "Number: ")?;
        let index = answer.parse::<usize>().ok().and_then(|number| number.checked_sub(1));
        match index.and_then(|index| TEMPLATES.get(index)).or(Template::named(&answer)) {
            Some(template) => return Ok(template),
            None => say!("Enter a number from 1 to {}.", TEMPLATES.len()),
        }
    }
}

fn ask(template: &Template, own: &Own, input: &mut impl BufRead) -> Result<Vec<String>, String> {
    let mut answers = Vec::new();
    for (index, question) in template.questions.iter().enumerate() {
        let fallback = template.fallback(index, &answers, own);
        answers.push(answer(question, fallback, input)?);
    }
    Ok(answers)
}

fn ask_country(input: &mut impl BufRead) -> Result<Country, String> {
    let prompt = "Country for emergency numbers and dialling prefixes, such as DE or US: ";
    loop {
        match Country::named(&line(input, prompt)?) {
            Ok(country) => return Ok(country),
            Err(problem) => say!("{problem}"),
        }
    }
}

/// Asks until the answer has the right form.
fn answer(
    question: &Question,
    fallback: Option<String>,
    input: &mut impl BufRead,
) -> Result<String, String> {
    let prompt = match &fallback {
        Some(fallback) => format!("{} [{fallback}]: ", question.text),
        None => format!("{}, such as {}: ", question.text, question.example),
    };
    loop {
        let answer = match (line(input, &prompt)?, &fallback) {
            (answer, Some(fallback)) if answer.is_empty() => fallback.clone(),
            (answer, _) => answer,
        };
        match question.kind.check(&answer) {
            Ok(()) => return Ok(answer),
            Err(problem) => say!("{problem}"),
        }
    }
}

fn line(input: &mut impl BufRead, prompt: &str) -> Result<String, String> {
    let mut output = io::stdout();
    let _ = output.write_all(prompt.as_bytes()).and_then(|()| output.flush());
    let mut text = String::new();
    match input.read_line(&mut text) {
        Ok(0) => Err("the input ended early: nothing was written".to_owned()),
        Ok(_) => Ok(text.trim().to_owned()),
        Err(error) => Err(format!("standard input: {error}")),
    }
}

/// An example value that is left in a configuration, and its meaning.
type Example = (String, String);

/// A configuration in the making. Nothing is written until it is whole.
#[derive(Default)]
struct Draft {
    text: String,
    /// It extends a file.
    was_there: bool,
    has_added_phones: bool,
    country: Country,
    /// The files that it names, each with the examples of its template and their values.
    files: Vec<(File, Vec<(&'static str, String)>)>,
    /// Users with their passwords.
    logins: Vec<(String, String)>,
    examples: Vec<Example>,
}

impl Draft {
    /// The text of a template with the answers.
    fn fill(&mut self, template: &Template, answers: &[String]) -> String {
        let mut values = template.values(answers, &self.country);
        self.files.extend(template.files.iter().map(|file| (*file, values.clone())));
        for user in template.users {
            let password = password();
            let name = value_of(&values, user.name).to_owned();
            let ha1 = Algorithm::Md5.ha1(&name, value_of(&values, user.realm), &password);
            values.push((user.example, ha1));
            self.logins.push((name, password));
        }
        template.fill(&values)
    }

    fn add_all(&mut self, init: &Init, own: &Own) -> Result<(), String> {
        let has_tenant = init.add.iter().any(|name| name == Part::Tenant.name());
        let phones_domain = init.domain.as_deref().filter(|_| !has_tenant);
        for name in &init.add {
            let added = match Part::ALL.into_iter().find(|part| part.name() == name) {
                Some(part) => self.add_part(part, [phones_domain, init.domain.as_deref()], own),
                None => self.add_platform(name, own),
            };
            added.map_err(|why| format!("{}: {why}", init.file.display()))?;
        }
        Ok(())
    }

    fn add_part(
        &mut self,
        part: Part,
        domains @ [of_phones, of_tenant]: [Option<&str>; 2],
        own: &Own,
    ) -> Result<(), String> {
        // Phones that a tenant or a queue has brought need not be added again.
        if part == Part::Phones && self.has_added_phones {
            return Ok(());
        }
        if part.lacks_phones(&self.text) {
            self.add_part(Part::Phones, domains, own)?;
        }
        let is_tenant = part == Part::Tenant;
        let numbers = combine::numbers(&self.text);
        let mut ha1 = |name: &str, realm: &str| {
            let password = password();
            let ha1 = Algorithm::Md5.ha1(name, realm, &password);
            self.logins.push((format!("{name}@{realm}"), password));
            ha1
        };
        let address = own.address.unwrap_or(Ipv4Addr::LOCALHOST).to_string();
        let domain = if is_tenant { of_tenant } else { of_phones };
        self.text =
            part.add_to(&self.text, Choices { domain, address: &address, ha1: &mut ha1 })?;
        if self.text.contains(&numbers) {
            let meaning = format!("DID prefix of the {}", part.name());
            self.examples.push((numbers, meaning));
        }
        self.has_added_phones |= part == Part::Phones;
        if part == Part::Bot {
            self.files.push((File::EchoBot, Vec::new()));
        }
        Ok(())
    }

    fn add_platform(&mut self, name: &str, own: &Own) -> Result<(), String> {
        let platform = Template::named(name).ok_or("there is no such platform")?;
        let (answers, mut examples) = suggested(platform, own);
        let template = self.fill(platform, &answers);
        let numbers = combine::numbers(&self.text);
        let text = combine::with_platform(&self.text, name, &template, &numbers)?;
        examples.push((numbers, format!("Prefix of the numbers hosted at {name}")));
        // Only a part of the template is added, and the file may have the same values on purpose.
        examples.retain(|(it, _)| text.matches(it).count() > self.text.matches(it).count());
        self.examples.extend(examples);
        self.text = text;
        Ok(())
    }

    /// Writes the configuration and the files that it names, and prints the remaining steps.
    fn write(&self, file: &Path, done: &str) -> Result<(), String> {
        let shown = file.display();
        let folder = file.parent().unwrap_or(Path::new(""));
        std::fs::create_dir_all(folder)
            .map_err(|error| format!("cannot make the folder {}: {error}", folder.display()))?;
        for (named, values) in &self.files {
            match named {
                File::Certificate(example) => certificate(file, value_of(values, example))?,
                File::JoinKey => key(file, "join.key")?,
                File::FleetKey => key(file, "fleet.key")?,
                File::FleetFile => fleet(file, values)?,
                File::Cell(name, nodes) => cell(file, name, nodes, values, &self.text)?,
                File::EchoBot => echo_bot(file)?,
                File::Witness => witness(file, values)?,
            }
        }
        create(file, &self.text)?;
        say!("{shown}: {done}");
        for (name, password) in &self.logins {
            say!("  phone {name}: password {password}");
        }
        let mut said = BTreeSet::new();
        for (example, meaning) in self.examples.iter().filter(|(example, _)| said.insert(example)) {
            say!("  replace {example}: {meaning}");
        }
        if !self.was_there {
            self.describe_dial_plan();
        }
        self.next_steps(file);
        Ok(())
    }

    fn describe_dial_plan(&self) {
        let numbers = self.country.emergency_numbers().join(", ");
        match self.country.code {
            Some(code) => {
                say!("Emergency numbers for {code}: {numbers}. Confirm them with your carrier.")
            }
            None => say!(
                "No country was given, so the emergency numbers are {numbers}, and national numbers are not \
                 normalised to E.164.\n  To set both for your country, run this command again with --force \
                 and --country, such as --country DE."
            ),
        }
        if !combine::has_emergency_route(&self.text) {
            say!(
                "  Emergency calls fail until you add a carrier. `init --add twilio` and `--add telnyx` write the \
                 route for them; for another carrier, write it yourself."
            );
        }
    }

    fn next_steps(&self, file: &Path) {
        let shown = file.display();
        let has = |start: &str| self.text.lines().any(|line| line.starts_with(start));
        say!("Next:");
        // An exported document has no interfaces, so no node can run it.
        if self.was_there && !has("[[interface]]") {
            let fleet = if has("[fleet]") { " --fleet fleet.toml" } else { "" };
            say!("  sbcctl{fleet} config apply {shown}");
            return;
        }
        say!("  sbc-node check {shown}");
        match file == Path::new("/etc/sbc/sbc.toml") {
            true => say!("  systemctl enable --now sbc"),
            false => say!("  sbc-node run --config {shown}"),
        }
        say!("  sbcctl status");
        if !self.was_there {
            say!(
                "  sbcctl accounts add NAME --role administer --random     # for http://127.0.0.1:8080"
            );
            return;
        }
        let needs_apply = has("configuration = \"cluster\"") && !has("apply-edits = true");
        if has("[fleet]") {
            say!("If the fleet runs already:\n  sbcctl --fleet fleet.toml config apply {shown}");
        } else if needs_apply {
            say!("If the cluster runs already:\n  sbcctl config apply {shown}");
        } else {
            say!("If the node runs already:\n  sbcctl config reload");
        }
    }
}

/// The value that replaces an example.
fn value_of<'v>(values: &'v [(&str, String)], example: &'v str) -> &'v str {
    values.iter().find(|(from, _)| *from == example).map_or(example, |(_, to)| to)
}

fn password() -> String {
    let symbol = |_| char::from(SYMBOLS[usize::from(rand::random::<u8>()) % SYMBOLS.len()]);
    (0..PASSWORD_SYMBOLS).map(symbol).collect()
}

/// Makes a self-signed certificate beside the configuration, unless there is one.
fn certificate(config: &Path, name: &str) -> Result<(), String> {
    let (chain, key) =
        (config.with_file_name("certificate.pem"), config.with_file_name("certificate.key"));
    if chain.exists() && key.exists() {
        return Ok(());
    }
    let self_signed = || -> Result<_, rcgen::Error> {
        let pair = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let certificate = CertificateParams::new([name.to_owned()])?.self_signed(&pair)?;
        Ok([(&key, pair.serialize_pem()), (&chain, certificate.pem())])
    };
    for (path, text) in self_signed().map_err(|e| e.to_string())? {
        create(path, &text)?;
    }
    say!("{}: self-signed, for a first start only", chain.display());
    Ok(())
}

/// Makes a key beside the configuration, unless there is one.
fn key(config: &Path, name: &str) -> Result<(), String> {
    let path = config.with_file_name(name);
    if path.exists() {
        return Ok(());
    }
    let key = format!("{:032x}{:032x}\n", rand::random::<u128>(), rand::random::<u128>());
    create(&path, &key)?;
    say!("{}: written; all nodes need the same one", path.display());
    Ok(())
}

fn witness_file(config: &Path) -> PathBuf {
    config.with_file_name("witness.toml")
}

/// Writes the configuration of the witness beside that of the nodes.
fn witness(config: &Path, values: &[(&str, String)]) -> Result<(), String> {
    let path = witness_file(config);
    create(&path, &WITNESS.fill(values))?;
    say!("{}: written; on the witness, use it as sbc.toml", path.display());
    Ok(())
}

fn cell_file(config: &Path, name: &str) -> PathBuf {
    config.with_file_name(format!("cell-{name}.toml"))
}

/// Writes the configuration of a cell beside `config`, the file of the front, whose text is `front`.
fn cell(
    config: &Path,
    name: &str,
    nodes: &[&str],
    values: &[(&str, String)],
    front: &str,
) -> Result<(), String> {
    let seeds: Vec<&str> = nodes.iter().map(|it| value_of(values, it)).collect();
    let mut values = values.to_vec();
    values.extend([("@cell", name.to_owned()), ("@seeds", seeds.join("\", \""))]);
    key(config, &format!("join-{name}.key"))?;
    let path = cell_file(config, name);
    create(&path, &(schema_line() + &CELL.fill(&values) + fleet_shared_part(front)))?;
    say!("{}: written; in that cell, use it as sbc.toml", path.display());
    Ok(())
}

fn fleet_file(config: &Path) -> PathBuf {
    config.with_file_name("fleet.toml")
}

fn existing_admin_files(config: &Path) -> Vec<&'static str> {
    ADMIN_FILES.into_iter().filter(|name| config.with_file_name(name).exists()).collect()
}

/// The files work only as a whole set, and a part of one may be the operator's own keys.
fn check_admin_files(config: &Path) -> Result<(), String> {
    let existing = existing_admin_files(config);
    if existing.is_empty() || existing == ADMIN_FILES {
        return Ok(());
    }
    Err(format!("{} would be replaced: name another folder, or add --force", existing.join(", ")))
}

/// Writes the list of a fleet's nodes beside the configuration, and its certificates unless they are there.
fn fleet(config: &Path, values: &[(&str, String)]) -> Result<(), String> {
    if existing_admin_files(config) == ADMIN_FILES {
        say!("{}: kept; admin.pem must name {FLEET_NODE}", ADMIN_FILES.join(", "));
    } else {
        let texts = admin_texts().map_err(|error| error.to_string())?;
        for (name, text) in ADMIN_FILES.into_iter().zip(texts) {
            let path = config.with_file_name(name);
            create(&path, &text)?;
            say!("{}: written", path.display());
        }
    }
    let mut values = values.to_vec();
    values.push(("@name", FLEET_NODE.to_owned()));
    let path = fleet_file(config);
    create(&path, &FLEET_FILE.fill(&values))?;
    say!("{}: written; it lists the nodes for `sbcctl --fleet` and the console", path.display());
    Ok(())
}

/// New contents for [`ADMIN_FILES`]. The nodes' certificate is no client's, so the machine of a cell cannot manage
/// the others. The authority's key is not kept.
fn admin_texts() -> Result<[String; 5], rcgen::Error> {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, "fleet");
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    let authority =
        CertifiedIssuer::self_signed(params, KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?)?;
    let issue = |name: &str, purpose| -> Result<_, rcgen::Error> {
        let mut params = CertificateParams::new([name.to_owned()])?;
        params.distinguished_name.push(DnType::CommonName, name);
        params.extended_key_usages = vec![purpose];
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        Ok((params.signed_by(&key, &authority)?.pem(), key.serialize_pem()))
    };
    let (node, node_key) = issue(FLEET_NODE, ExtendedKeyUsagePurpose::ServerAuth)?;
    let (operator, operator_key) = issue("operator", ExtendedKeyUsagePurpose::ClientAuth)?;
    Ok([authority.pem(), node, node_key, operator, operator_key])
}

/// Writes the example of a voice bot beside the configuration, unless it is there.
fn echo_bot(config: &Path) -> Result<(), String> {
    let path = config.with_file_name("echo_bot.py");
    if path.exists() {
        return Ok(());
    }
    create(&path, include_str!("../../deploy/examples/bot/echo_bot.py"))?;
    say!("{}: written; run it with python3, which needs the package websockets", path.display());
    Ok(())
}

/// Writes a file that the group of its folder can read: the node runs as user `sbc`, which gets its
/// configuration by the group of `/etc/sbc`.
fn create(path: &Path, text: &str) -> Result<(), String> {
    replace_file(path, text.as_bytes(), Access::Group)
        .map_err(|error| format!("{}: {error}", path.display()))
}

/// Whether a text is the example of the package. Its comments differ between releases.
fn is_packaged(text: &str) -> bool {
    let is_setting = |line: &&str| !line.starts_with('#');
    text.lines().filter(is_setting).eq(PACKAGED.lines().filter(is_setting))
}
