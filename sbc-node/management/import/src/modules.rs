//! Modules whose work the import does not convert, each with what takes its place. Their tables show some
//! of them, and the script's `loadmodule` lines show all.

use std::path::{Path, PathBuf};

use crate::installation::read_text;

/// Modules of Kamailio and OpenSIPS that have one counterpart.
struct Counterpart {
    /// A name that ends in `*` covers all that begin like it.
    modules: &'static [&'static str],
    tables: &'static [&'static str],
    /// It begins in lower case, and names a page of the manual.
    advice: &'static str,
}

/// The first entry that covers a module counts.
const COUNTERPARTS: &[Counterpart] = &[
    Counterpart {
        modules: &["cplc", "cpl-c", "cpl_c", "cpl"],
        tables: &[],
        advice: "with [cpl], the SBC runs the scripts of the table cpl; phones cannot upload them by \
                 REGISTER (reference/cpl.md)",
    },
    Counterpart {
        modules: &["osp"],
        tables: &[],
        advice: "the SBC speaks no OSP: ask the routing server by SIP and follow its 302 \
                 (reference/trunks.md), or by HTTP (reference/lookups.md); CDRs replace usage reports",
    },
    Counterpart {
        modules: &["presence_dfks"],
        tables: &[],
        advice: "with [presence], the SBC serves DND and forwarding keys (reference/office.md)",
    },
    Counterpart {
        modules: &["presence_reginfo", "pua_reginfo"],
        tables: &[],
        advice: "with [presence], the SBC notifies of its own registrations; it does not subscribe to \
                 others (reference/office.md)",
    },
    Counterpart {
        modules: &["sca", "b2b_sca", "presence_callinfo"],
        tables: &["sca_subscriptions", "b2b_sca"],
        advice: "give the user of a shared line appearances; its phones subscribe again \
                 (reference/office.md#shared-lines)",
    },
    Counterpart {
        modules: &["xcap*"],
        tables: &["xcap", "watchers"],
        advice: "with [xcap], clients store their presence rules and lists in the SBC again \
                 (reference/xcap.md)",
    },
    Counterpart {
        modules: &["rls"],
        tables: &["rls_presentity", "rls_watchers"],
        advice: "write the lists as [[presence.list]]; phones subscribe again (reference/office.md)",
    },
    Counterpart {
        modules: &["xmpp", "pua_xmpp", "jabber"],
        tables: &[],
        advice: "a trunk with xmpp is the gateway for messages and presence (reference/xmpp.md)",
    },
    Counterpart {
        modules: &["ims_registrar_pcscf", "ims_usrloc_pcscf"],
        tables: &[],
        advice: "with ims = true in [[registrar.upstream]], the SBC is the P-CSCF for SIP digest \
                 (reference/mobile.md#in-front-of-an-ims-core)",
    },
    Counterpart {
        modules: &["ims_charging"],
        tables: &["ro_session"],
        advice: "[prepaid] asks for credit by Diameter Ro (reference/charging.md)",
    },
    Counterpart {
        modules: &["ims_ipsec_pcscf", "ims_qos*"],
        tables: &[],
        advice: "the SBC has neither IPsec nor Rx, so phones that need them keep this P-CSCF \
                 (reference/mobile.md#in-front-of-an-ims-core)",
    },
    Counterpart {
        modules: &["ims_*"],
        tables: &["impu", "impu_contact", "impu_subscriber", "nds_trusted_domains", "s_cscf"],
        advice: "the I-CSCF and the S-CSCF stay, with the SBC in front of them (reference/mobile.md#in-front-of-an-ims-core)",
    },
];

/// The advice for a table, by its name in lower case.
pub(crate) fn of_table(table: &str) -> Option<&'static str> {
    COUNTERPARTS.iter().find(|it| it.tables.contains(&table)).map(|it| it.advice)
}

fn index_of(module: &str) -> Option<usize> {
    let covers = |name: &&str| match name.strip_suffix('*') {
        Some(head) => module.starts_with(head),
        None => *name == module,
    };
    COUNTERPARTS.iter().position(|it| it.modules.iter().any(covers))
}

/// The module of a line such as `loadmodule "modules/osp.so"`.
fn loaded(line: &str) -> Option<&str> {
    let path = line.trim_start().strip_prefix("loadmodule")?.split(['"', '\'']).nth(1)?;
    Path::new(path).file_stem()?.to_str()
}

/// A task for each counterpart of the modules that the scripts load.
pub(crate) fn tasks(scripts: &[PathBuf]) -> anyhow::Result<Vec<String>> {
    let mut found: Vec<Vec<String>> = vec![Vec::new(); COUNTERPARTS.len()];
    for script in scripts {
        for module in read_text(script)?.lines().filter_map(loaded) {
            let module = sbc_base::printable::line(module).to_string();
            if let Some(names) = index_of(&module).map(|index| &mut found[index])
                && !names.contains(&module)
            {
                names.push(module);
            }
        }
    }
    let used = found.iter().zip(COUNTERPARTS).filter(|(names, _)| !names.is_empty());
    Ok(used.map(|(names, it)| format!("{}: {}.", names.join(", "), it.advice)).collect())
}

#[cfg(test)]
mod tests {
    use crate::source::Memory;
    use crate::testing::run;

    fn tables() -> Memory {
        Memory::default().table("dispatcher", "id|setid|destination", &["1|1|sip:192.0.2.1"])
    }

    #[test]
    fn a_table_of_such_a_module_is_reported_with_its_counterpart() {
        let imported = run(tables().table("xcap", "id", &["1"]).table("watchers", "id", &[]), &[]);
        assert_eq!(imported.findings(), ["xcap out"]);
        assert!(imported.summary.contains("xcap: left out: with [xcap], clients store"));
    }

    #[test]
    fn the_modules_of_a_script_are_named_once_with_their_counterparts() {
        let script = tempfile::NamedTempFile::new().unwrap();
        let text = "loadmodule \"tm.so\"\n  loadmodule \"/usr/lib/osp.so\" # peering\n#loadmodule \"sca\"\n\
            loadmodule('xcap_server')\nloadmodule \"xcap_client.so\"\nloadmodule \"osp\"\n\
            loadmodule \"ims_qos.so\"\nloadmodule \"ims_isc.so\"\nloadmodule\n";
        std::fs::write(script.path(), text).unwrap();
        let summary = run(tables(), &["--script", script.path().to_str().unwrap()]).summary;
        let tasks = summary.lines().filter(|line| line.contains(".md"));
        let named: Vec<_> = tasks.filter_map(|line| Some(line.trim().split_once(':')?.0)).collect();
        assert_eq!(named, ["osp", "xcap_server, xcap_client", "ims_qos", "ims_isc"], "{summary}");
        assert!(summary.contains("osp: the SBC speaks no OSP: ask"));
    }
}
