//! Converts the table `cpl` into a folder of scripts for `sbcctl cpl import`. Scripts are not a part of the
//! configuration, so a running node has to store them.

use std::fs::DirBuilder;
use std::io::Write as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::sync::Arc;

use hashbrown::HashSet;
use sbc_contract::sip::escape_user;
use sbc_cpl_script::{Fault, compile, decode};

use super::Users;
use crate::import::Import;
use crate::plan::{Keys, create_private};
use crate::row::Skip;

const FOLDER: &str = "cpl";
const SCRIPT: &str = "cpl_xml";

pub(super) fn convert(import: &mut Import<'_>, users: &Users) -> anyhow::Result<()> {
    let mut owners = HashSet::new();
    let mut written = Ok(());
    import.read("cpl", &["username", SCRIPT], |row, plan| {
        // It is the old server's compiled form of the script.
        row.ignore(&["cpl_bin"]);
        let owner = users.find(row.text("username"), row.text("domain"));
        let owner = owner.ok_or(Skip::new("username", "no subscriber has this name"))?;
        // A finding about the column would repeat the whole script in the report.
        let skip = |fault: Fault| Skip::new("username", format!("{SCRIPT}, {fault}"));
        let text = decode(row.exact(SCRIPT).as_bytes()).map_err(skip)?;
        let compiled =
            compile(&text, &mut |name| sbc_config::load_zone(name).map(Arc::new)).map_err(skip)?;
        if !owners.insert(owner) {
            return Err(Skip::new("username", "an earlier row has a script for this user"));
        }
        for warning in &compiled.warnings {
            row.note("username", format!("{SCRIPT}, {warning}"));
        }
        if let Some(uri) = compiled.script.locations().find(|uri| !users.is_own(uri.host())) {
            row.note(
                "username",
                format!("to proxy to {}, add a route with this domain", uri.host()),
            );
        }
        let name = escape_user(&users.rows[owner].name).replace('/', "%2F");
        let file = format!("{name}@{}.cpl", users.domain_of(owner));
        if written.is_ok() {
            written = write(&plan.path(FOLDER), &file, &text);
        }
        Ok(())
    })?;
    written?;
    if !owners.is_empty() {
        import.plan.sections.push(("cpl", Keys::new()));
        import.plan.tasks.push(format!(
            "Once the node runs, store the users' CPL scripts with `sbcctl cpl import {FOLDER}`. If the old \
             server did not run in UTC, set time-zone in [cpl]."
        ));
    }
    Ok(())
}

fn write(folder: &Path, file: &str, text: &str) -> std::io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
    create_private(&folder.join(file))?.write_all(text.as_bytes())
}

#[cfg(test)]
mod tests {
    use crate::source::Memory;
    use crate::testing::run;

    #[test]
    fn valid_scripts_become_files_and_the_others_are_reported_with_their_line() {
        let busy = "<cpl><incoming><reject status='busy'/></incoming></cpl>";
        let away = "<cpl><incoming><location url='sip:b@far.example'/></incoming></cpl>";
        let subscribers = ["1|alice|a.example|x", "2|b/b|a.example|x", "3|carol|a.example|x"];
        let scripts = [
            &*format!("1|alice||{busy}|\u{1}"),
            &format!("2|b/b|a.example|{away}|"),
            "3|carol||<cpl>\n<incoming><ring/></incoming></cpl>|",
            &format!("4|nobody||{busy}|"),
            &format!("5|alice|a.example|{away}|"),
        ];
        let tables = Memory::default()
            .table("subscriber", "id|username|domain|password", &subscribers)
            .table("cpl", "id|username|domain|cpl_xml|cpl_bin", &scripts);
        let imported = run(tables, &[]);
        assert_eq!(
            imported.findings(),
            [
                "cpl 2 part username",
                "cpl 3 out username",
                "cpl 4 out username",
                "cpl 5 out username"
            ]
        );
        assert!(imported.report.contains("cpl_xml, line 2: <ring>"), "{}", imported.report);
        let read = |name| std::fs::read_to_string(imported.dir.join("cpl").join(name)).unwrap();
        assert_eq!(["alice@a.example.cpl", "b%2Fb@a.example.cpl"].map(read), [busy, away]);
        assert!(imported.config.calls.cpl_zone.is_some());
        assert!(imported.summary.contains("sbcctl cpl import cpl"), "{}", imported.summary);
    }
}
