//! The rows by which the holder turns the receipts of a centre into one report for the sender of each text.

use std::time::Duration;

use sbc_config::interconnect::Receipts;
use sbc_files::time::unix_ms;

use super::centre::{Centre, Fate, Folder, ROW_TTL};
use super::letter::{Outgoing, Submitted};
use super::matching::{self, Base, Candidate, Choice};
use super::receipt::{Receipt, Share, Tally};

/// A centre may repeat a receipt for this long. The repetition must not be taken for that of another message.
const CLOSED_TTL: Duration = Duration::from_secs(3_600);
/// The readings of a longer id are too far apart to name two waiting messages.
const SHORT_ID_MAX: usize = 7;

/// The base that the centre has proved last, for each of [`Receipt::ids`].
type Bases = [Option<Base>; 2];

/// Each method returns whether its rows are written.
impl Centre {
    /// Notes the id under which the centre has taken some parts of a message.
    pub(super) async fn await_receipt(
        &self,
        message: &Outgoing,
        id: &str,
        mut share: Share,
    ) -> bool {
        let row = self.path(Folder::Submitted) + &matching::plain_id(id);
        let known = self.rows.get::<Submitted>(&row).and_then(|known| known.share);
        if let Some(known) = known.filter(|known| known.text == share.text) {
            share.numbers.extend(known.numbers);
        }
        let id = id.to_ascii_lowercase();
        let submitted = Submitted { message: message.shortened(), id, share: Some(share) };
        self.take_room(Folder::Submitted) && self.rows.put(&row, &submitted, ROW_TTL).await
    }

    /// Reports the parts of a message that the centre will never have.
    pub(super) async fn give_up(&self, message: &Outgoing, share: &Share) -> bool {
        let _turn = self.reporting.lock().await;
        self.settle(&message.shortened(), Some(share), false).await
    }

    pub(super) async fn take_receipt(&self, receipt: &Receipt) -> bool {
        let _turn = self.reporting.lock().await;
        let before = self.bases();
        let is_stored = match self.apply(receipt).await {
            Some(is_stored) => is_stored,
            None => {
                self.add(Folder::Unmatched, &self.next_name(Folder::Unmatched, ""), receipt).await
            }
        };
        if self.bases() != before {
            self.apply_unmatched().await;
        }
        is_stored
    }

    /// Tries the receipts again that have fitted several messages.
    pub(super) async fn retry_receipts(&self) {
        let _turn = self.reporting.lock().await;
        self.apply_unmatched().await;
    }

    async fn apply_unmatched(&self) {
        let mut waiting = Vec::new();
        self.rows.scan(&self.path(Folder::Unmatched), |name, value| {
            waiting
                .extend(serde_json::from_slice::<Receipt>(value).map(|it| (name.to_owned(), it)));
            true
        });
        for (name, receipt) in waiting {
            if self.apply(&receipt).await == Some(true) {
                self.rows.delete(&name).await;
            }
        }
    }

    fn bases(&self) -> Bases {
        self.rows.get(&self.bases_row()).unwrap_or_default()
    }

    /// `None` if the receipt fits several messages.
    async fn apply(&self, receipt: &Receipt) -> Option<bool> {
        let mut bases = self.bases();
        let mut is_ambiguous = false;
        for (id, usual) in receipt.ids.iter().zip(&mut bases) {
            let Some(id) = id else { continue };
            let candidates = self.candidates(id);
            match matching::choose((receipt, id), candidates, *usual, || self.has_hexadecimal_ids())
            {
                Choice::Unknown => {}
                Choice::Ambiguous => is_ambiguous = true,
                Choice::Found { candidate, is_proof } => {
                    if is_proof && usual.replace(candidate.base) != Some(candidate.base) {
                        self.rows.put(&self.bases_row(), &bases, ROW_TTL).await;
                    }
                    return Some(self.close(*candidate, receipt.is_delivered).await);
                }
            }
        }
        (!is_ambiguous).then_some(true)
    }

    fn candidates(&self, id: &str) -> Vec<Candidate> {
        let candidate = |(id, base): (String, Base)| {
            let row = self.path(Folder::Submitted) + &id;
            if let Some(submitted) = self.rows.get(&row) {
                return Some(Candidate { base, row: Some(row), submitted });
            }
            let submitted = self.rows.get(&(self.path(Folder::Closed) + &id))?;
            Some(Candidate { base, row: None, submitted })
        };
        matching::readings(id).into_iter().filter_map(candidate).collect()
    }

    fn has_hexadecimal_ids(&self) -> bool {
        let path = self.path(Folder::Submitted);
        let mut is_found = false;
        self.rows.scan(&path, |name, _| {
            is_found = name.strip_prefix(&path).is_some_and(matching::is_hexadecimal);
            !is_found
        });
        is_found
    }

    async fn close(&self, Candidate { row, submitted, .. }: Candidate, is_delivered: bool) -> bool {
        let Some(row) = row else { return true };
        if !self.settle(&submitted.message, submitted.share.as_ref(), is_delivered).await {
            return false;
        }
        let id = row.strip_prefix(&self.path(Folder::Submitted)).unwrap_or("");
        if id.len() <= SHORT_ID_MAX && self.take_room(Folder::Closed) {
            let Outgoing { from, to, .. } = submitted.message;
            let message = Outgoing { from, to, ..Outgoing::default() };
            let closed = Submitted { message, id: submitted.id, share: None };
            self.rows.put(&(self.path(Folder::Closed) + id), &closed, CLOSED_TTL).await;
        }
        self.rows.delete(&row).await
    }

    /// Takes the final state of some parts of a message; without `share`, of all.
    async fn settle(&self, message: &Outgoing, share: Option<&Share>, is_delivered: bool) -> bool {
        let Some(share) = share else { return self.report(message, is_delivered).await };
        let row = self.path(Folder::Tallies) + &share.text;
        let known = self.rows.get::<Tally>(&row);
        let is_new = known.is_none();
        let mut tally = known.unwrap_or_default();
        if let Some(is_delivered) = tally.take(share, is_delivered)
            && !self.report(message, is_delivered).await
        {
            return false;
        }
        if tally.is_complete(share) {
            return is_new || self.rows.delete(&row).await;
        }
        // Without room, the text gets no report of its delivery.
        (is_new && !self.take_room(Folder::Tallies)) || self.rows.put(&row, &tally, ROW_TTL).await
    }

    /// Gives the sender of a message its receipt, if it gets one.
    async fn report(&self, message: &Outgoing, is_delivered: bool) -> bool {
        self.count(if is_delivered { Fate::Delivered } else { Fate::Failed });
        let is_wanted = match self.config.receipts {
            Receipts::Off => false,
            Receipts::Failures => !is_delivered,
            Receipts::All => true,
        };
        match message.receipt(is_delivered, unix_ms()) {
            Some(receipt) if is_wanted || message.imdn.is_some() => {
                self.add(
                    Folder::Receipts,
                    &self.next_name(Folder::Receipts, &receipt.queue()),
                    &receipt,
                )
                .await
            }
            Some(_) | None => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use sbc_base::secret::Secret;
    use sbc_config::interconnect::CentreConfig;
    use sbc_edge::shard::shards::Shards;

    use super::*;
    use crate::rows::Rows;
    use crate::sms::letter::Incoming;

    const MOBILE: &str = "+4915100001";

    fn centre() -> Centre {
        let config = CentreConfig {
            trunk: "sms".into(),
            peer: "127.128.0.1:5060".parse().unwrap(),
            server: Default::default(),
            has_tls: false,
            ca: None,
            system_id: String::new(),
            password: Secret::new(""),
            system_type: String::new(),
            receipts: Receipts::All,
        };
        let shards = Shards { handles: Vec::new(), stats: Vec::new() };
        Centre::new(&config, Arc::new(Rows::new(None)), Arc::new(shards)).unwrap()
    }

    fn message(text: &str, to: &str) -> Outgoing {
        let (from, to, text) = ("+493055510".to_owned(), to.to_owned(), text.to_owned());
        Outgoing {
            from,
            to,
            text,
            return_path: Some("phones:11".to_owned()),
            ..Outgoing::default()
        }
    }

    fn share(text: &str, numbers: &[usize], total: usize) -> Share {
        Share { text: text.to_owned(), numbers: numbers.iter().copied().collect(), total }
    }

    /// Submits a text of one part for each id. The text is the id.
    async fn submit(centre: &Centre, ids: &str, to: &str) {
        for id in ids.split(' ') {
            assert!(centre.await_receipt(&message(id, to), id, share(id, &[1], 1)).await);
        }
    }

    /// The reports that a receipt from [`MOBILE`] causes.
    async fn reports(centre: &Centre, id: &str, is_delivered: bool) -> Vec<String> {
        let ids = [None, Some(id.to_owned())];
        let addresses = ["015100001".to_owned(), String::new()];
        assert!(
            centre
                .take_receipt(&Receipt { ids, is_delivered, addresses, is_unmarked: false })
                .await
        );
        take_reports(centre).await
    }

    async fn take_reports(centre: &Centre) -> Vec<String> {
        let mut rows = Vec::new();
        centre.rows.scan(&centre.path(Folder::Receipts), |name, value| {
            rows.push((name.to_owned(), serde_json::from_slice::<Incoming>(value).unwrap().body));
            true
        });
        for (name, _) in &rows {
            centre.rows.delete(name).await;
        }
        rows.into_iter().map(|(_, body)| body).collect()
    }

    const NONE: [&str; 0] = [];

    #[tokio::test]
    async fn an_id_is_found_in_any_base_case_and_width() {
        let centre = centre();
        for (given, named) in [
            ("39f99dd5", "0972660181"),
            ("00B8BE19", "b8be19"),
            ("1101C1-C9D03D", "1101c1-c9d03d"),
            ("870928761", "33E95179"),
            ("1ffffffffffffffff", "36893488147419103231"),
            ("0", "000"),
        ] {
            submit(&centre, given, MOBILE).await;
            assert_eq!(reports(&centre, named, true).await, [format!("Delivered: {given}")]);
        }
    }

    #[tokio::test]
    async fn an_id_that_fits_two_messages_waits_until_the_centre_has_shown_its_base() {
        for (proof, wanted) in [
            ("11", ["Delivered: b", "Not delivered: a"]),
            ("b", ["Delivered: b", "Not delivered: 10"]),
        ] {
            let centre = centre();
            submit(&centre, "a b 10", MOBILE).await;
            assert_eq!(reports(&centre, "10", false).await, NONE);
            assert_eq!(reports(&centre, proof, true).await, wanted);
            assert_eq!(reports(&centre, "10", false).await, NONE, "a repetition");
        }
    }

    #[tokio::test]
    async fn the_recipient_and_the_form_of_an_id_decide_between_messages() {
        for (ours, others, named, wanted) in [
            ("a", "10", "10", "a"),
            ("10", "a", "10", "10"),
            ("a 10", "b", "0000000010", "a"),
            ("000a 0010", "b", "0010", "0010"),
            ("10 16 22", "17", "16", "16"),
        ] {
            let centre = centre();
            submit(&centre, ours, MOBILE).await;
            submit(&centre, others, "+4915100002").await;
            assert_eq!(reports(&centre, named, true).await, [format!("Delivered: {wanted}")]);
        }
    }

    #[tokio::test]
    async fn a_long_text_is_delivered_with_its_last_part_and_fails_with_its_first() {
        for (states, wanted) in [
            ([true, true, true], ["", "", "Delivered: long"]),
            ([true, false, true], ["", "Not delivered: long", ""]),
            ([false, true, false], ["Not delivered: long", "", ""]),
        ] {
            let centre = centre();
            for (number, id) in [(1, "x"), (2, "y"), (3, "z"), (4, "z")] {
                centre.await_receipt(&message("long", MOBILE), id, share("t", &[number], 4)).await;
            }
            for ((id, is_delivered), wanted) in ["z", "x", "y"].into_iter().zip(states).zip(wanted)
            {
                assert_eq!(reports(&centre, id, is_delivered).await.concat(), wanted);
            }
            assert_eq!(centre.rows.count(&centre.path(Folder::Tallies)), 0);
        }
    }

    #[tokio::test]
    async fn a_text_whose_second_part_is_refused_fails_once() {
        let centre = centre();
        let long = message("long", MOBILE);
        centre.await_receipt(&long, "x", share("t", &[1], 3)).await;
        assert!(centre.give_up(&long, &share("t", &[2, 3], 3)).await);
        assert_eq!(take_reports(&centre).await, ["Not delivered: long"]);
        assert_eq!(reports(&centre, "x", false).await, NONE);
    }

    #[tokio::test]
    async fn a_row_that_names_no_sender_gets_a_receipt_without_its_text() {
        let centre = centre();
        let row = serde_json::json!({
            "from": "+493055510", "to": MOBILE, "text": "secret", "imdn": null, "reference": 7, "parts_sent": 1,
        });
        centre.rows.put("sms/submitted/127.128.0.1/ff", &row, ROW_TTL).await;
        assert_eq!(reports(&centre, "0255", false).await, ["Not delivered"]);
    }
}
