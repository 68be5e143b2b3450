//! The surroundings of the Debian package's service, for commands that must see a configuration as
//! it does.

mod environment;

use std::collections::BTreeMap;
use std::path::Path;
use std::process::ExitCode;
use std::{env, fs, io};

use nix::unistd::{User, geteuid, initgroups, setgid, setuid};

use crate::links::unless_missing;
use crate::replace::directory;

/// The unit's `EnvironmentFile`, which an operator may have removed.
const ENVIRONMENT_FILE: &str = "/etc/default/sbc";
/// A file that only a machine with the package has.
const PACKAGED_FILE: &str = "/usr/share/sbc/sbc.default";
const CONFIGURATION_DIRECTORY: &str = "/etc/sbc";
/// The variables that systemd sets for the unit's directories.
const DIRECTORIES: [(&str, &str); 3] = [
    ("CONFIGURATION_DIRECTORY", CONFIGURATION_DIRECTORY),
    ("RUNTIME_DIRECTORY", "/run/sbc"),
    ("STATE_DIRECTORY", "/var/lib/sbc"),
];
/// The unit's `User`.
const USER: &str = "sbc";

/// Runs a command on a file with the variables of the service. If it is the service's own file, these
/// replace the caller's, and root gives up its rights for good. Warnings go to standard error.
///
/// # Safety
/// The process has no other thread, because this changes its environment.
pub unsafe fn run_as(file: &Path, command: impl Fn(&Path) -> ExitCode) -> ExitCode {
    let variables = variables().unwrap_or_else(|error| {
        eprintln!("{ENVIRONMENT_FILE}: warning: {error}");
        None
    });
    let Some(variables) = variables else { return command(file) };
    let is_own = has_file(file);
    for (name, value) in &variables {
        if is_own || env::var_os(name).is_none() {
            // SAFETY: the caller has no other thread.
            unsafe { env::set_var(name, value) };
        }
    }
    if !is_own {
        return command(file);
    }
    let is_user = become_user().unwrap_or_else(|error| {
        eprintln!("{}: warning: cannot act as the user {USER}: {error}", file.display());
        false
    });
    warn_of_shell_variables(file, &variables);
    let code = command(file);
    if is_user && code != ExitCode::SUCCESS {
        eprintln!("note: read as the user {USER}, with the variables of {ENVIRONMENT_FILE}");
    }
    code
}

/// The variables of the service; `None` on a machine without the package.
fn variables() -> io::Result<Option<BTreeMap<String, String>>> {
    let bytes = unless_missing(fs::read(ENVIRONMENT_FILE))?;
    if bytes.is_none() && !Path::new(PACKAGED_FILE).exists() {
        return Ok(None);
    }
    let written = environment::parse(&String::from_utf8_lossy(&bytes.unwrap_or_default()));
    let directories = DIRECTORIES.map(|(name, path)| (name.to_owned(), path.to_owned()));
    Ok(Some(directories.into_iter().chain(written).collect()))
}

/// Whether a file is in the service's directory of configuration.
fn has_file(path: &Path) -> bool {
    match (directory(path).canonicalize(), Path::new(CONFIGURATION_DIRECTORY).canonicalize()) {
        (Ok(directory), Ok(own)) => directory == own,
        (_, _) => false,
    }
}

/// Only a warning, because a drop-in of the unit may set such a variable too.
fn warn_of_shell_variables(file: &Path, of_service: &BTreeMap<String, String>) {
    let text = String::from_utf8_lossy(&fs::read(file).unwrap_or_default()).into_owned();
    for name in env::vars_os().filter_map(|(name, _)| name.into_string().ok()) {
        let is_used = ["}", "["].iter().any(|end| text.contains(&format!("${{{name}{end}")));
        if is_used && !of_service.contains_key(&name) {
            let file = file.display();
            eprintln!(
                "{file}: warning: {name} is set in this shell, but not in {ENVIRONMENT_FILE}"
            );
        }
    }
}

/// Returns false, and changes nothing, if the process is not root's or there is no such user.
fn become_user() -> io::Result<bool> {
    let Ok(Some(user)) = User::from_name(USER) else { return Ok(false) };
    if !geteuid().is_root() {
        return Ok(false);
    }
    initgroups(&std::ffi::CString::new(USER)?, user.gid)?;
    setgid(user.gid)?;
    setuid(user.uid)?;
    Ok(true)
}
