//! The formats of AMR and AMR-WB, as the parameters of SDP describe them (RFC 4867 §8.1).

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

/// By band. Like a feature of the processor, a library belongs to the whole process, and stays.
static INSTALLED: [AtomicBool; 2] = [const { AtomicBool::new(false) }; 2];

/// AMR, or AMR-WB.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum AmrBand {
    Narrow,
    Wide,
}

impl AmrBand {
    pub const BOTH: [AmrBand; 2] = [AmrBand::Narrow, AmrBand::Wide];

    /// The encoding name in SDP.
    pub fn name(self) -> &'static str {
        match self {
            AmrBand::Narrow => "AMR",
            AmrBand::Wide => "AMR-WB",
        }
    }

    pub fn clock_hz(self) -> u32 {
        match self {
            AmrBand::Narrow => 8_000,
            AmrBand::Wide => 16_000,
        }
    }

    /// The number of its modes, which are bit rates. Mode 0 is the lowest.
    pub const fn modes(self) -> u8 {
        match self {
            AmrBand::Narrow => 8,
            AmrBand::Wide => 9,
        }
    }

    /// Whether the process has loaded its libraries. Until then, the SBC only relays the codec.
    pub fn is_installed(self) -> bool {
        INSTALLED[self as usize].load(Relaxed)
    }

    pub fn declare_installed(self) {
        INSTALLED[self as usize].store(true, Relaxed);
    }
}

/// The payload format of AMR, and the modes that may be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct AmrFormat {
    pub band: AmrBand,
    /// The format of RFC 4867 §4.4, and not the bandwidth-efficient one of §4.3.
    pub is_octet_aligned: bool,
    /// One bit for each mode; never 0.
    modes: u16,
}

impl AmrFormat {
    /// The duration of a frame.
    pub const FRAME_MS: u16 = 20;

    /// The bandwidth-efficient format with all modes, which an SDP without parameters has.
    pub const fn new(band: AmrBand) -> AmrFormat {
        AmrFormat { band, is_octet_aligned: false, modes: (1 << band.modes()) - 1 }
    }

    pub const fn octet_aligned(self) -> AmrFormat {
        AmrFormat { is_octet_aligned: true, ..self }
    }

    /// Reads the value of `a=fmtp`. `None` for a `mode-set` that is wrong, and for payloads with CRCs,
    /// robust sorting or interleaving, which mobile networks do not use (3GPP TS 26.114 §6.2.2.2).
    pub fn parse(band: AmrBand, parameters: &str) -> Option<AmrFormat> {
        let is_on = |name| parameter(parameters, name).is_some_and(|value| value != "0");
        if is_on("crc") || is_on("robust-sorting") || is_on("interleaving") {
            return None;
        }
        let mut format = AmrFormat::new(band);
        format.is_octet_aligned = AmrFormat::names_octet_alignment(parameters);
        if let Some(list) = parameter(parameters, "mode-set") {
            format.modes = 0;
            for mode in list.split(',') {
                let mode = mode.trim().parse::<u8>().ok().filter(|mode| *mode < band.modes())?;
                format.modes |= 1 << mode;
            }
        }
        Some(format)
    }

    /// Whether the value of an `a=fmtp` has `octet-align=1`.
    pub fn names_octet_alignment(parameters: &str) -> bool {
        parameter(parameters, "octet-align").is_some_and(|value| value != "0")
    }

    /// The value of `a=fmtp` for the SBC's own use of the format. An answer must repeat the alignment
    /// and the modes of its offer (RFC 4867 §8.3.1).
    pub fn parameters(self) -> String {
        let mut text = String::new();
        if self.is_octet_aligned {
            text.push_str("octet-align=1;");
        }
        if self.modes != AmrFormat::new(self.band).modes {
            let modes: Vec<String> = self.allowed_modes().map(|mode| mode.to_string()).collect();
            text.push_str(&format!("mode-set={};", modes.join(",")));
        }
        text + "mode-change-capability=2;max-red=0"
    }

    /// The modes that may be sent, from the lowest. There is at least one.
    pub fn allowed_modes(self) -> impl DoubleEndedIterator<Item = u8> {
        (0..self.band.modes()).filter(move |mode| self.modes & (1 << mode) != 0)
    }

    pub fn highest_mode(self) -> u8 {
        self.allowed_modes().next_back().unwrap_or(0)
    }

    /// The bit/s of payloads with one frame of the highest mode (RFC 4867 §4.3, §4.4).
    pub fn payload_bps(self) -> u32 {
        let frame_bits: &[u32] = match self.band {
            AmrBand::Narrow => &[95, 103, 118, 134, 148, 159, 204, 244],
            AmrBand::Wide => &[132, 177, 253, 285, 317, 365, 397, 461, 477],
        };
        let bits = frame_bits.get(usize::from(self.highest_mode())).copied().unwrap_or(0);
        let header_bits = if self.is_octet_aligned { 16 } else { 10 };
        (bits + header_bits).next_multiple_of(8) * 1_000 / u32::from(AmrFormat::FRAME_MS)
    }

    /// This format without the modes whose payloads exceed a bit rate. The lowest mode stays.
    #[must_use]
    pub fn up_to(mut self, payload_bps: u32) -> AmrFormat {
        while self.payload_bps() > payload_bps && !self.modes.is_power_of_two() {
            self.modes &= !(1 << self.highest_mode());
        }
        self
    }

    /// This format without the modes that `other` excludes, unless that leaves none.
    pub fn within(self, other: AmrFormat) -> AmrFormat {
        match self.modes & other.modes {
            0 => self,
            modes => AmrFormat { modes, ..self },
        }
    }
}

/// The value of a parameter; empty if it has none.
fn parameter<'p>(parameters: &'p str, name: &str) -> Option<&'p str> {
    let mut all = parameters.split(';').map(|one| one.split_once('=').unwrap_or((one, "")));
    all.find(|(own, _)| own.trim().eq_ignore_ascii_case(name)).map(|(_, value)| value.trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rfc4867_8_3_1_an_answer_repeats_alignment_and_modes() {
        for (offered, answered) in [
            ("", Some("")),
            ("octet-align=0; crc=0", Some("")),
            ("Mode-Set = 7, 0,2 ; OCTET-ALIGN=1", Some("octet-align=1;mode-set=0,2,7;")),
            ("octet-align", Some("octet-align=1;")),
            ("mode-set=0,1,2,3,4,5,6,7;mode-change-period=2", Some("")),
            ("mode-set=8", None),
            ("mode-set=", None),
            ("octet-align=1;crc=1", None),
            ("interleaving=30", None),
            ("robust-sorting=1", None),
        ] {
            let format = AmrFormat::parse(AmrBand::Narrow, offered);
            let answered = answered.map(|text| format!("{text}mode-change-capability=2;max-red=0"));
            assert_eq!(format.map(AmrFormat::parameters), answered, "{offered}");
        }
    }
}
