//! The forms in which people save scripts, and the messages about wrong ones.

use proptest::prelude::*;

use super::{incoming, upload};
use crate::decode;
use crate::fuzz::fuzz_cpl;

const SCRIPT: &str = r#"<cpl>
  <subaction id="away"><location url="tel:+4915" priority="0.5"><redirect/></location></subaction>
  <outgoing><address-switch field="destination" subfield="tel"><address subdomain-of="900">
    <reject status="403" reason="Zu teuer für mich"/></address></address-switch></outgoing>
  <incoming><time-switch><time dtstart="20260105T090000" duration="PT8H" freq="monthly" interval="2"
      byday="MO,-1FR" byhour="9,10" bysetpos="1,-1" count="9"><log comment="in"/></time>
    <otherwise><lookup source="registration"><success><proxy timeout="8" ordering="sequential">
      <busy><sub ref="away"/></busy><default><string-switch field="subject"><string contains="h">
        <mail url="mailto:a@b"/></string></string-switch></default>
    </proxy></success></lookup></otherwise></time-switch></incoming>
</cpl>
"#;

fn declared(encoding: &str) -> String {
    format!("<?xml version=\"1.0\" encoding=\"{encoding}\"?>\n{SCRIPT}")
}

fn utf16(text: &str, bytes_of: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(bytes_of).collect()
}

fn latin1(text: &str) -> Vec<u8> {
    text.chars().map(|c| u8::try_from(c).unwrap()).collect()
}

#[track_caller]
fn fault_of(file: impl AsRef<[u8]>) -> String {
    upload(file.as_ref()).unwrap_err().to_string()
}

#[test]
fn every_way_to_save_a_script_gives_the_same_script() {
    let with_root = |root: &str| SCRIPT.replace("<cpl>", root).into_bytes();
    let schema = "<cpl xmlns='urn:ietf:params:xml:ns:cpl' xsi:schemaLocation='a b' \
                  xmlns:xsi='http://www.w3.org/2001/XMLSchema-instance'>";
    let prefixed = SCRIPT.replace('<', "<c:").replace("<c:/", "</c:");
    let files = [
        format!("\u{feff}{}", declared("UTF-8")).into_bytes(),
        format!("\n \n{}", declared("utf-8")).into_bytes(),
        SCRIPT.replace('\n', "\r\n").into_bytes(),
        SCRIPT.replace('\n', "\r").into_bytes(),
        utf16(&format!("\u{feff}{}", declared("UTF-16")), u16::to_le_bytes),
        utf16(&format!("\u{feff}{}", declared("UTF-8")), u16::to_be_bytes),
        utf16(SCRIPT, u16::to_le_bytes),
        utf16(SCRIPT, u16::to_be_bytes),
        declared("UTF-16").into_bytes(),
        declared("ISO-8859-1").into_bytes(),
        latin1(&declared("ISO-8859-1")),
        with_root("<!DOCTYPE cpl PUBLIC '-//IETF//DTD RFCxxxx CPL 1.0//EN' 'cpl.dtd'>\n<cpl>"),
        with_root("<!-- <a> --><cpl><ancillary/><!-- it's [mine] -->"),
        with_root(schema),
        prefixed.replace("<c:cpl>", "<c:cpl xmlns:c='urn:ietf:params:xml:ns:cpl'>").into_bytes(),
    ];
    let plain = upload(SCRIPT.as_bytes()).unwrap().script;
    for (index, file) in files.iter().enumerate() {
        assert_eq!(upload(file).map(|it| it.script).as_ref(), Ok(&plain), "{index}");
        fuzz_cpl(file);
    }
    assert_eq!(decode(&latin1(&declared("latin1"))), Ok(declared("UTF-8")));
}

#[test]
fn a_file_that_is_no_script_is_refused_with_its_line() {
    let entity = "<?xml version='1.0'?>\n<!DOCTYPE cpl [<!ENTITY a 'b'>]><cpl/>";
    for (file, fault) in [
        (latin1(SCRIPT), "line 4: this is not UTF-8: save the file as UTF-8"),
        (b" \n".to_vec(), "line 1: the script is empty"),
        (entity.into(), "line 2: a DOCTYPE may not have declarations of its own"),
        (b"\n\n<cpl>\n<incoming></cpl>".to_vec(), "line 4: the XML is not well-formed: expected"),
        (b"<cpl>\r\n<incoming>\r\n".to_vec(), "line 2: the XML ends too early"),
        (
            "<cpl>\n<subaction id=\u{201c}a\u{201d}/></cpl>".into(),
            "line 2: the XML is not well-formed",
        ),
        (b"<html/>".to_vec(), "line 1: <html>: a script begins with <cpl>"),
        (b"<cpl xmlns:r='urn:ring'/>".to_vec(), "line 1: <cpl>: the extension urn:ring is not"),
        (b"<cpl><incoming/>\n<incoming/></cpl>".to_vec(), "line 2: <incoming>: it is there twice"),
        (b"<cpl>\n\n hello</cpl>".to_vec(), "line 3: <cpl>: there is text outside"),
    ] {
        assert!(fault_of(&file).starts_with(fault), "{}", fault_of(&file));
    }
}

#[test]
fn a_wrong_node_is_refused_with_its_cause() {
    let time = |attributes| {
        format!("<time-switch><time dtstart='20260105T090000' {attributes}/></time-switch>")
    };
    let address = |part, test| {
        format!("<address-switch field='origin' {part}><address {test}/></address-switch>")
    };
    let nodes = [
        ("<ring/>", "not a node of CPL"),
        ("<proxy timout='5'/>", "timout=\"5\": the attributes are timeout, recurse, ordering"),
        ("<proxy timeout='0'/>", "above 0"),
        ("<proxy ordering='random'/>", "write one of parallel, sequential, first-only"),
        ("<proxy><busy/><busy/></proxy>", "twice"),
        ("<proxy><success/></proxy>", "the outputs of <proxy> are busy"),
        ("<proxy/><redirect/>", "has a node already"),
        ("<redirect><proxy/></redirect>", "no node can follow"),
        ("<reject/>", "status is missing"),
        ("<reject status='200'/>", "from 400 to 699"),
        ("<location url='bob@example.com'/>", "sip:, sips: or tel:"),
        ("<location url='http://example.com/'/>", "sip:, sips: or tel:"),
        ("<location url='sip:a@b;x=&#13;&#10;Route:c'/>", "without blanks"),
        ("<location url='sip:a@b?Route=c'/>", "may not have headers"),
        ("<location url='sip:a@b' priority='NaN'/>", "from 0.0 to 1.0"),
        ("<lookup source='http://example.com/where'/>", "the only source is registration"),
        ("<mail url='bob@example.com'/>", "mailto:"),
        ("<sub ref='later'/>", "no subaction above"),
        ("<language-switch><otherwise/><not-present/></language-switch>", "must be the last"),
        ("<language-switch><string is='a'/></language-switch>", "not an output"),
        ("<priority-switch><priority less='low'/></priority-switch>", "non-urgent"),
        ("<time-switch tzid='Mars/Base'/>", "tzid=\"Mars/Base\": no such zone"),
        ("<time-switch tzurl='http://example.com/'/>", "name it by tzid"),
        (&address("", "is='bob'"), "write a URI"),
        (&address("subfield='user'", "contains='a'"), "needs the subfield display"),
        (&address("subfield='user'", "subdomain-of='a'"), "needs the subfield host or tel"),
        (&address("subfield='tel'", "is='me'"), "not a number"),
        (&address("", "is='sip:a@b' contains='a'"), "exactly one"),
        (&time(""), "exactly one of dtend, duration"),
        (&time("duration='10M'"), "such as PT8H30M"),
        (&time("dtend='20260230T090000'"), "a date and time"),
        (&time("dtend='20260105T090000'"), "must end after"),
        (&time("duration='PT1H' freq='daily' count='2' until='20270101'"), "not both"),
        (&time("duration='PT1H' freq='daily' bymonthday='0'"), "except 0"),
        (&time("duration='PT1H' freq='weekly' byday='1MO'"), "monthly or yearly"),
        (&time("duration='P1D' freq='secondly'"), "too long to evaluate"),
        (&time("duration='PT1H' freq='daily' bymonth='2' bymonthday='30' count='2'"), "too far"),
    ];
    for (node, cause) in nodes {
        let fault = fault_of(incoming(&format!("\n{node}")));
        assert!(fault.starts_with("line 2: ") && fault.contains(cause), "{node}: {fault}");
    }
}

#[test]
fn rfc3880_8_a_subaction_cannot_call_itself() {
    let fault = fault_of("<cpl><subaction id='a'><sub ref='a'/></subaction></cpl>");
    assert!(fault.contains("no subaction above"), "{fault}");
}

#[test]
fn size_depth_and_number_of_elements_are_bounded() {
    let nested = |depth| incoming(&("<log>".repeat(depth) + &"</log>".repeat(depth)));
    assert!(upload(nested(98).as_bytes()).is_ok());
    assert!(fault_of(nested(99)).contains("nested 100 deep"));
    assert!(fault_of("<a>".repeat(20_000)).contains("nested 100 deep"));
    let wide = |count| format!("<cpl>{}</cpl>", "<ancillary/>".repeat(count));
    assert!(upload(wide(1_999).as_bytes()).is_ok());
    assert!(fault_of(wide(2_000)).contains("2000 elements"));
    let long = |bytes: usize| format!("<cpl/>{}", " ".repeat(bytes - 6));
    assert!(upload(long(65_536).as_bytes()).is_ok());
    assert!(fault_of(long(65_537)).contains("64 KiB"));
}

#[test]
fn mail_and_the_attributes_of_drafts_are_accepted_with_a_warning() {
    let nodes = "<remove-location param='a'>\n<mail url='mailto:a@b'/></remove-location>";
    let warnings = upload(incoming(nodes).as_bytes()).unwrap().warnings;
    assert_eq!(Vec::from_iter(warnings.iter().map(|it| it.line)), [1, 2]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]
    #[test]
    fn no_change_of_a_script_panics(
        changes in prop::collection::vec(
            (0..SCRIPT.len(), prop_oneof![any::<u8>(), prop::sample::select(&b"<>/\"&,-0123456789"[..])]),
            0..3,
        ),
    ) {
        let mut file = SCRIPT.as_bytes().to_vec();
        changes.into_iter().for_each(|(index, byte)| file[index] = byte);
        fuzz_cpl(&file);
    }
}
