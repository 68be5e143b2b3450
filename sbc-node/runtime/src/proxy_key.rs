//! The file in which a node without a cluster keeps the key of its proxy, so that dialogs outlast a restart.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use data_encoding::HEXLOWER_PERMISSIVE as HEX;
use sbc_config::{Config, Keys};
use sbc_contract::ProxyKey;
use sbc_files::replace::{Access, directory, replace_file};

/// The keys of a node that starts without a cluster.
pub(crate) fn standalone_keys(config: &Config) -> anyhow::Result<Keys> {
    match file_of(config) {
        Some(path) => keys_at(&path),
        None => Ok(Keys::drawn()),
    }
}

/// Stores the key in force when a reload brings the first proxy interface. Blocks.
pub(crate) fn keep(old: &Config, new: &Config, keys: &Keys) -> anyhow::Result<()> {
    match file_of(new) {
        Some(path) if !old.has_proxy() => keep_at(&path, &keys.proxy),
        Some(_) | None => Ok(()),
    }
}

fn file_of(config: &Config) -> Option<PathBuf> {
    let path = config.proxy_key_file()?;
    Some(if config.node.proxy_key_file.is_some() { path } else { avoid_tls_key(path) })
}

/// The default name, `proxy.key`, is also a natural one for the TLS key of a proxy. The node then uses another file,
/// and stays with that one if the TLS key goes away.
fn avoid_tls_key(default: PathBuf) -> PathBuf {
    let other = default.with_file_name("proxy-tokens.key");
    let is_pem = std::fs::read_to_string(&default).is_ok_and(|text| text.contains("-----BEGIN "));
    if is_pem || other.exists() { other } else { default }
}

fn keys_at(path: &Path) -> anyhow::Result<Keys> {
    if let Some(key) = read(path)? {
        return Ok(Keys::standalone(key));
    }
    let keys = Keys::drawn();
    write(path, &keys.proxy)?;
    Ok(keys)
}

fn keep_at(path: &Path, key: &ProxyKey) -> anyhow::Result<()> {
    match read(path)? {
        None => write(path, key),
        Some(stored) if stored == *key => Ok(()),
        // Other nodes may share the file.
        Some(_) => anyhow::bail!("only a restart reads the key of the proxy in {}", path.display()),
    }
}

/// `None` if there is no file.
fn read(path: &Path) -> anyhow::Result<Option<ProxyKey>> {
    let text = match std::fs::read(path) {
        Ok(text) => text,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => {
            anyhow::bail!("cannot read the key of the proxy, {}: {error}", path.display())
        }
    };
    let secret = HEX.decode(text.trim_ascii()).ok().and_then(|bytes| bytes.try_into().ok());
    let secret = secret.with_context(|| {
        format!("the key of the proxy in {} is not 64 hexadecimal digits", path.display())
    })?;
    Ok(Some(ProxyKey::new(secret)))
}

fn write(path: &Path, key: &ProxyKey) -> anyhow::Result<()> {
    tracing::info!(file = %path.display(), "the proxy gets a new key");
    let text = format!("{}\n", HEX.encode(key.expose()));
    std::fs::create_dir_all(directory(path))
        .and_then(|()| replace_file(path, text.as_bytes(), Access::Private))
        .with_context(|| {
            let path = path.display();
            format!("cannot write the key of the proxy to {path}: set node.proxy-key-file")
        })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_tls_key_with_the_default_name_is_left_alone() {
        let folder = tempfile::tempdir().unwrap();
        let default = folder.path().join("proxy.key");
        assert_eq!(avoid_tls_key(default.clone()), default);
        std::fs::write(&default, "-----BEGIN CERTIFICATE-----\n").unwrap();
        let first = keys_at(&avoid_tls_key(default.clone())).unwrap();
        std::fs::remove_file(&default).unwrap();
        assert_eq!(keys_at(&avoid_tls_key(default)).unwrap().proxy, first.proxy);
    }

    #[test]
    fn a_key_is_drawn_once_kept_private_and_never_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("new/proxy.key");
        let (first, again) = (keys_at(&path).unwrap(), keys_at(&path).unwrap());
        assert!(first.proxy == again.proxy && first.hint == again.hint);
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o077, 0);
        let other = keys_at(&folder.path().join("other.key")).unwrap();
        assert_ne!(other.proxy, first.proxy);
        assert!(keep_at(&path, &first.proxy).is_ok() && keep_at(&path, &other.proxy).is_err());
        for damaged in ["", "secret", "00ff"] {
            std::fs::write(&path, damaged).unwrap();
            assert!(keys_at(&path).is_err(), "{damaged}");
        }
    }
}
