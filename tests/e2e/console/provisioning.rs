//! The operator turns versions on, adds a customer by the forms, and takes a change back.

use sbc_tests::three::{LONG, Three};
use sbc_tests::wait_for;

use super::Operator;

impl Operator {
    pub(super) fn provisions_a_customer_and_rolls_back(&mut self, three: &Three) {
        for node in three.nodes.iter().flatten() {
            let file = node.dir.join("sbc.toml");
            let text = std::fs::read_to_string(&file).expect("the configuration");
            let text = text.replacen("[node]\n", "[node]\nconfiguration = \"cluster\"\n", 1);
            std::fs::write(&file, text).expect("the configuration");
            wait_for("versions to be turned on", LONG, || node.try_ctl("config reload"));
        }
        self.opens("/versions", "active");
        self.adds_a_trunk_after_a_mistake();
        for (form, fields, list) in [
            ("number", &[("name", "+49 30 777*"), ("target", "acme")][..], "+4930777*"),
            ("blocked-caller", &[("name", "0049 666 1"), ("note", "spam")], "+496661"),
        ] {
            self.opens(&format!("/edit/{form}"), "Save");
            self.fills(fields);
            self.browser.follow("button", "Save");
            self.reads("#list", list);
        }
        self.opens("/numbers", "1 number");
        self.inspects("numbers-listed");
        self.confirms_a_change_and_rolls_it_back(three);
    }

    /// Types into a field, ticks the box with a value, or chooses it in the field's next free list.
    pub(super) fn fills(&mut self, fields: &[(&str, &str)]) {
        for (name, value) in fields {
            let choose = format!(
                "{{ const lists = [...document.querySelectorAll('select[name={name}]')];
                    const list = lists.find((list) => !list.value) ?? lists[0];
                    list.value = {value:?};
                    list.value === {value:?} }}"
            );
            let checkbox = format!("#field-{name} [value={value:?}]");
            if let Some(is_chosen) = self.browser.eval(&choose).as_bool() {
                assert!(is_chosen, "{name} does not offer {value}");
            } else if self.browser.eval(&format!("!!document.querySelector({checkbox:?})")) == true
            {
                self.browser.click(&checkbox, "");
            } else {
                self.browser.click(&format!("#field-{name}"), "");
                self.browser.write(value);
            }
        }
    }

    fn adds_a_trunk_after_a_mistake(&mut self) {
        self.opens("/trunks", "Add a trunk");
        self.browser.follow("#trunks h2 a", "");
        self.fills(&[("name", "acme"), ("storage", ""), ("peers", "10.1.0.77")]);
        self.browser.follow("button", "Save");
        self.sees("#refusal", "see the field “Interface”");
        self.inspects("edit-trunk-refused");
        self.browser.errors.retain(|error| !error.contains("status of 400"));
        self.fills(&[("interface", "access")]);
        self.browser.follow("button", "Save");
        self.sees("#outcome", "Trunk acme is saved.");
    }

    fn confirms_a_change_and_rolls_it_back(&mut self, three: &Three) {
        let node = three.any();
        let text = std::fs::read_to_string(node.dir.join("sbc.toml")).expect("the configuration");
        let rule = "\n[[rule]]\nname = \"marked\"\ndirection = \"out\"\nset = { X-A = \"1\" }\n";
        let changed = node.dir.join("changed.toml");
        std::fs::write(&changed, text + rule).expect("a file");
        let apply = format!("config apply {} -m mark --confirm-within 30m", changed.display());
        wait_for("the change", LONG, || node.try_ctl(&apply));
        self.opens("/", "unless it is confirmed");
        self.browser.follow("#troubles a", "Version");
        self.reads("#versions", "unconfirmed");
        self.inspects("versions-unconfirmed");
        self.browser.follow("button", "Confirm");
        self.sees("#outcome", "is confirmed");
        self.browser.follow("#versions a.row", "");
        self.reads(".difference", "+name = \"marked\"");
        self.inspects("version");
        self.opens("/versions/1", "Roll back");
        self.browser.follow("button", "Roll back");
        self.sees("#outcome", "is active, with the configuration of version 1.");
        self.opens("/trunks?filter=acme", "1 trunk");
    }
}
