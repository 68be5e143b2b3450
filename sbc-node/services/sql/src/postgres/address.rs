//! Reads the addresses of PostgreSQL as libpq does. The driver knows only three words for `sslmode`.

use std::ops::Range;

use tokio_postgres::Config;

const SCHEMES: &str = "a URL begins with postgresql://, mysql:// or mariadb://";

/// Parses a URL or a connection string.
///
/// # Errors
/// The mistake in the address, without its contents.
pub(super) fn parse(address: &str) -> Result<Config, String> {
    let address = address.trim();
    let is_scheme = |scheme: &str| !scheme.contains('=');
    let (mut text, options) = match address.split_once("://").filter(|url| is_scheme(url.0)) {
        Some((scheme, rest)) => {
            if !matches!(&*scheme.to_ascii_lowercase(), "postgres" | "postgresql") {
                return Err(SCHEMES.to_owned());
            }
            let url = format!("postgresql://{rest}");
            let options = url_options(&url);
            (url, options)
        }
        None => (address.to_owned(), string_options(address)),
    };
    for Setting { name, value } in options.into_iter().rev() {
        let mode = text[value.clone()].trim_matches('\'').to_ascii_lowercase();
        match (&text[name], &*mode) {
            // With TLS, the SBC always verifies the chain and the name.
            ("sslmode", "verify-ca" | "verify-full") => text.replace_range(value, "require"),
            ("sslmode", "allow") => text.replace_range(value, "prefer"),
            ("sslrootcert", _) => return Err("name the file of sslrootcert by ca".to_owned()),
            (_, _) => {}
        }
    }
    text.parse().map_err(|error| mistake(&error))
}

/// The positions of an option in the address.
struct Setting {
    name: Range<usize>,
    value: Range<usize>,
}

fn url_options(url: &str) -> Vec<Setting> {
    // A password may have a `?`.
    let host = url.find('@').unwrap_or(0);
    let Some(query) = url[host..].find('?') else { return Vec::new() };
    let mut at = host + query + 1;
    let mut options = Vec::new();
    for option in url[at..].split('&') {
        if let Some(equals) = option.find('=') {
            options
                .push(Setting { name: at..at + equals, value: at + equals + 1..at + option.len() });
        }
        at += option.len() + 1;
    }
    options
}

/// The options of `name=value name = 'a value'`.
fn string_options(text: &str) -> Vec<Setting> {
    let skip_blanks = |at: usize| text.len() - text[at..].trim_start().len();
    let mut options = Vec::new();
    let mut at = 0;
    while let Some(equals) = text[at..].find('=').map(|found| at + found) {
        let name = at..at + text[at..equals].trim_end().len();
        let start = skip_blanks(equals + 1);
        let end = start + value_length(&text[start..]);
        options.push(Setting { name, value: start..end });
        at = skip_blanks(end);
    }
    options
}

/// The length of the value that begins a text, with its quotes.
fn value_length(text: &str) -> usize {
    let is_quoted = text.starts_with('\'');
    let mut letters = text.char_indices().skip(usize::from(is_quoted));
    while let Some((at, letter)) = letters.next() {
        if letter == '\\' {
            letters.next();
        } else if is_quoted && letter == '\'' {
            return at + 1;
        } else if !is_quoted && letter.is_whitespace() {
            return at;
        }
    }
    text.len()
}

/// The mistake in a connection string. After a password with a space, the parser takes the rest of the
/// password for an option and quotes it. So only the messages about real options are passed on.
fn mistake(error: &tokio_postgres::Error) -> String {
    let why = cause(error);
    if why.contains("invalid value for option") || why.contains("unknown option `ssl") {
        return why;
    }
    "invalid connection string: an option is unknown, or a value with spaces lacks its '…'"
        .to_owned()
}

fn cause(error: &dyn std::error::Error) -> String {
    error.source().map_or_else(|| error.to_string(), |cause| format!("{error}: {cause}"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tokio_postgres::config::SslMode;

    use super::*;

    #[test]
    fn every_sslmode_of_libpq_is_read_in_both_forms() {
        for (word, mode) in [
            ("disable", SslMode::Disable),
            ("allow", SslMode::Prefer),
            ("prefer", SslMode::Prefer),
            ("require", SslMode::Require),
            ("verify-ca", SslMode::Require),
            ("verify-full", SslMode::Require),
        ] {
            for address in [
                format!("postgres://u:p@db/k?sslmode={word}"),
                format!(" PostgreSQL://db/k?connect_timeout=3&sslmode={word}&port=1\n"),
                format!("sslmode={word} host=db"),
                format!("host=db password='a://b' sslmode = '{word}'"),
            ] {
                assert_eq!(parse(&address).unwrap().get_ssl_mode(), mode, "{address}");
            }
        }
    }

    #[test]
    fn a_password_that_looks_like_an_option_stays_as_it_is() {
        for (address, password) in [
            ("postgres://u:?sslmode=verify-full&@db/k", "?sslmode=verify-full&"),
            (r"host=db password='\' sslmode=verify-full '", "' sslmode=verify-full "),
            (r"host=db password=a\ sslmode=allow", "a sslmode=allow"),
        ] {
            assert_eq!(parse(address).unwrap().get_password(), Some(password.as_bytes()));
        }
    }

    #[test]
    fn a_mistake_names_its_cause_and_no_password() {
        for (address, cause) in [
            ("mongodb://u:hunter2@db/k", "begins with postgresql://"),
            ("postgres://u:hunter2@db/k?sslrootcert=/ca.pem", "by ca"),
            ("postgres://u:hunter2@db/k?sslmode=on", "sslmode"),
        ] {
            let error = parse(address).unwrap_err();
            assert!(error.contains(cause) && !error.contains("hunter2"), "{error}");
        }
    }

    proptest! {
        #[test]
        fn any_text_gives_an_address_or_an_error(
            text in r"(postgres://)?(sslmode|verify-ca|[ '\\=?&@é]){0,12}"
        ) {
            let _ = parse(&text);
        }
    }
}
