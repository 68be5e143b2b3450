//! The ADPCM of the two bands: six bits for a sample of the lower band, and two for one of the upper band
//! (G.722 §3 and §4). The tables are from G.722 §6.

use super::inner::Predictor;
use super::to_i16;

/// The upper ends of the lower band's first 29 intervals, for a scale of 4,096.
pub(super) const LOWER_BOUNDS: [u16; 29] = [
    35, 72, 110, 150, 190, 233, 276, 323, 370, 422, 473, 530, 587, 650, 714, 786, 858, 940, 1_023,
    1_121, 1_219, 1_339, 1_458, 1_612, 1_765, 1_980, 2_195, 2_557, 2_919,
];
/// The value of each of the lower band's 30 intervals, for a scale of 32,768.
const LOWER_VALUES: [i16; 30] = [
    136, 432, 728, 1_040, 1_360, 1_688, 2_032, 2_400, 2_776, 3_168, 3_576, 4_008, 4_464, 4_944,
    5_456, 6_000, 6_576, 7_192, 7_856, 8_576, 9_360, 10_232, 11_192, 12_280, 13_512, 14_984,
    16_704, 19_008, 21_904, 24_808,
];
/// The adaptation uses only the four most significant bits of a code. These give eight intervals.
const LOWER_STEPS: [Step; 8] = [
    step(0, -60),
    step(1_200, -30),
    step(2_584, 58),
    step(4_240, 172),
    step(6_288, 334),
    step(8_968, 538),
    step(12_896, 1_198),
    step(20_456, 3_042),
];
/// The end of the upper band's first interval, for a scale of 4,096.
const UPPER_BOUND: i32 = 564;
/// By code.
const UPPER_STEPS: [Step; 4] =
    [step(-7_408, 798), step(-1_616, -214), step(7_408, 798), step(1_616, -214)];
/// 2,048 × 2^(index / 32).
const POWERS: [i32; 32] = [
    2_048, 2_093, 2_139, 2_186, 2_233, 2_282, 2_332, 2_383, 2_435, 2_489, 2_543, 2_599, 2_656,
    2_714, 2_774, 2_834, 2_896, 2_960, 3_025, 3_091, 3_158, 3_228, 3_298, 3_371, 3_444, 3_520,
    3_597, 3_676, 3_756, 3_838, 3_922, 4_008,
];

/// The effect of a code on the adaptation.
#[derive(Clone, Copy)]
struct Step {
    /// The quantised difference, for a scale of 32,768.
    value: i16,
    /// The change of the scale's logarithm.
    change: i16,
}

const fn step(value: i16, change: i16) -> Step {
    Step { value, change }
}

/// The value of each code of the lower band, and its step. No encoder sends the codes 0 to 3.
const LOWER_CODES: [(i16, Step); 64] = {
    let mut codes = [(-LOWER_VALUES[0], LOWER_STEPS[0]); 64];
    let mut interval = 0;
    while interval < LOWER_VALUES.len() {
        let value = LOWER_VALUES[interval];
        let coarse = LOWER_STEPS[(interval + 2) / 4];
        codes[lower_code(interval, false) as usize] = (value, coarse);
        codes[lower_code(interval, true) as usize] = (-value, step(-coarse.value, coarse.change));
        interval += 1;
    }
    codes
};

/// The code and the step of each interval, for a positive and for a negative difference.
const LOWER_INTERVALS: [[(u8, Step); 2]; 32] = {
    let mut intervals = [[(0, LOWER_STEPS[0]); 2]; 32];
    let mut index = 0;
    while index < 2 * LOWER_VALUES.len() {
        let code = lower_code(index / 2, index % 2 == 1);
        intervals[index / 2][index % 2] = (code, LOWER_CODES[code as usize].1);
        index += 1;
    }
    intervals
};

#[expect(clippy::cast_possible_truncation, reason = "there are 30 intervals")]
const fn lower_code(interval: usize, is_negative: bool) -> u8 {
    let negative = if interval < 2 { 63 } else { 33 };
    (if is_negative { negative } else { 61 }) - interval as u8
}

/// The state that the encoder and the decoder of a band keep alike. The scale doubles at most `OCTAVES` times, up
/// to 16,384.
#[derive(Clone, Copy)]
pub(super) struct Band<const OCTAVES: i32> {
    predictor: Predictor,
    /// 2,048 for each octave.
    logarithm: i32,
    scale: i32,
}

pub(super) type LowerBand = Band<9>;
pub(super) type UpperBand = Band<11>;

impl<const OCTAVES: i32> Default for Band<OCTAVES> {
    fn default() -> Self {
        Band { predictor: Predictor::default(), logarithm: 0, scale: 16_384 >> OCTAVES }
    }
}

impl<const OCTAVES: i32> Band<OCTAVES> {
    /// The scale for each 32nd of an octave.
    const SCALES: &[i16; 11 * POWERS.len() + 1] = &{
        let mut scales = [0; _];
        let mut index = 0;
        while index <= OCTAVES as usize * POWERS.len() {
            let power = POWERS[index % POWERS.len()] << (index / POWERS.len());
            scales[index] = to_i16((power >> (OCTAVES - 1)) * 4);
            index += 1;
        }
        scales
    };

    #[inline(always)]
    fn adapt(&mut self, Step { value, change }: Step) {
        self.predictor.adapt(to_i16(self.scaled(value)));
        self.logarithm =
            (((self.logarithm * 127) >> 7) + i32::from(change)).clamp(0, OCTAVES << 11);
        self.scale = Self::SCALES[(self.logarithm >> 6).cast_unsigned() as usize].into();
    }

    fn scaled(&self, value: i16) -> i32 {
        (self.scale * i32::from(value)) >> 15
    }

    fn reconstructed(&self, value: i16) -> i32 {
        (self.predictor.estimate() + self.scaled(value)).clamp(-16_384, 16_383)
    }
}

impl LowerBand {
    #[inline(always)]
    pub(super) fn encode(&mut self, sample: i16) -> u8 {
        let (interval, is_negative) = self.predictor.quantise(sample, to_i16(self.scale));
        let (code, step) = LOWER_INTERVALS[interval][usize::from(is_negative)];
        self.adapt(step);
        code
    }

    /// Ignores the two most significant bits of `code`.
    #[inline(always)]
    pub(super) fn decode(&mut self, code: u8) -> i32 {
        let (value, step) = LOWER_CODES[usize::from(code & 63)];
        let sample = self.reconstructed(value);
        self.adapt(step);
        sample
    }
}

impl UpperBand {
    #[inline(always)]
    pub(super) fn encode(&mut self, sample: i16) -> u8 {
        let difference = i32::from(sample) - self.predictor.estimate();
        let size = difference ^ (difference >> 31);
        let is_small = size < (UPPER_BOUND * self.scale) >> 12;
        let code = 2 * u8::from(difference >= 0) + u8::from(is_small);
        self.adapt(UPPER_STEPS[usize::from(code)]);
        code
    }

    #[inline(always)]
    pub(super) fn decode(&mut self, code: u8) -> i32 {
        let step = UPPER_STEPS[usize::from(code & 3)];
        let sample = self.reconstructed(step.value);
        self.adapt(step);
        sample
    }
}
