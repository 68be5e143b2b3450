//! Follows the control messages of two fax machines (ITU-T T.30 §5.3.6), to report the result.

use media_types::FaxReport;

/// Facsimile control fields as they are in a frame, without the bit that tells the caller.
const DCS: u8 = 0x82;
const MPS: u8 = 0x4e;
const EOM: u8 = 0x8e;
const EOP: u8 = 0x2e;
const PRI_MPS: u8 = 0x5e;
const PRI_EOM: u8 = 0x9e;
const PRI_EOP: u8 = 0x3e;
const PPS: u8 = 0xbe;
const MCF: u8 = 0x8c;
const RTP: u8 = 0xcc;
const PIP: u8 = 0xac;
const RTN: u8 = 0x4c;
const PIN: u8 = 0x2c;
const EOR: u8 = 0xce;

/// The command that ends a page.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PageEnd {
    More,
    Last,
}

#[derive(Default)]
pub(super) struct Progress {
    report: FaxReport,
    /// Image data has passed since the last answer to a page. A machine that misses this answer
    /// repeats its command, which is not another page.
    has_image: bool,
    unanswered: Option<PageEnd>,
}

impl Progress {
    pub(super) fn report(&self) -> FaxReport {
        self.report
    }

    /// Takes an IFP packet of either direction.
    pub(super) fn packet(&mut self, packet: &[u8]) {
        // T.38 §7.2: the type is data, and the modem is not V.21.
        self.has_image |= packet.first().is_some_and(|kind| kind & 0x40 != 0 && kind & 0x1e != 0);
    }

    /// Takes an HDLC frame of either direction: address, control, FCF and information.
    pub(super) fn frame(&mut self, frame: &[u8]) {
        let [_, _, field, information @ ..] = frame else { return };
        match (field & !1, information) {
            (DCS, [_, modem, rest @ ..]) => {
                // Table 2: bits 11 to 14 name the modem, and bit 27 is ECM.
                self.report.bit_rate = match modem & 0x3c {
                    0x00 => Some(2_400),
                    0x08 => Some(4_800),
                    0x0c => Some(7_200),
                    0x04 => Some(9_600),
                    _ => None,
                };
                self.report.ecm = rest.get(1).is_some_and(|bits| bits & 0x04 != 0);
            }
            // With ECM, the command is the first byte of the information (§A.4.3).
            (PPS, [command, ..]) => self.unanswered = page_end(command & !1),
            (MCF | RTP | PIP, _) => self.confirm(),
            (RTN | PIN | EOR, _) => self.unanswered = None,
            (command, _) => self.unanswered = page_end(command).or(self.unanswered),
        }
    }

    fn confirm(&mut self) {
        let Some(end) = self.unanswered.take() else { return };
        if std::mem::take(&mut self.has_image) {
            self.report.pages = self.report.pages.saturating_add(1);
            self.report.is_complete = end == PageEnd::Last;
        }
    }
}

fn page_end(command: u8) -> Option<PageEnd> {
    match command {
        MPS | EOM | PRI_MPS | PRI_EOM => Some(PageEnd::More),
        EOP | PRI_EOP => Some(PageEnd::Last),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The pages and the success after these commands and answers; 0 stands for image data.
    fn result(steps: &[u8]) -> (u16, bool) {
        let mut progress = Progress::default();
        for step in steps {
            match step {
                0 => progress.packet(&[0xc8, 1, 0xe0, 0, 0, 0]),
                field => progress.frame(&[0xff, 0x13, field | 1]),
            }
        }
        (progress.report().pages, progress.report().is_complete)
    }

    #[test]
    fn t30_5_3_6_only_confirmed_pages_count_and_each_once() {
        assert_eq!(result(&[0, MPS, MCF, MPS, MCF, 0, EOP, MCF, EOP, MCF]), (2, true));
        assert_eq!(result(&[0, MPS, RTP, 0, EOP, RTN]), (1, false));
        assert_eq!(result(&[0, EOP, RTN, 0, EOP, MCF]), (1, true));
        assert_eq!(result(&[0, EOP, EOP]), (0, false));
    }
}
