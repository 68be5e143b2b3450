//! A GnuPG key that exists only for one test, to sign a release with.

use std::ffi::OsStr;
use std::process::Command;

use sbc_kit::command::run;

/// A secret key without a passphrase, in a keyring of its own.
pub struct SigningKey {
    home: tempfile::TempDir,
}

impl SigningKey {
    /// The name by which GnuPG finds the key.
    pub const NAME: &str = "release@sbc.example";

    pub fn generate() -> SigningKey {
        let key = SigningKey { home: tempfile::tempdir().expect("tempdir") };
        let options = ["--batch", "--passphrase", "", "--quick-generate-key"];
        run(key.command("gpg").args(options).args([SigningKey::NAME, "ed25519", "sign", "never"]));
        key
    }

    /// A command whose GnuPG knows only this key.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(program);
        command.env("GNUPGHOME", self.home.path());
        command
    }
}

impl Drop for SigningKey {
    fn drop(&mut self) {
        // Ends the agent of this keyring, if one was started.
        drop(self.command("gpgconf").args(["--kill", "gpg-agent"]).output());
    }
}
