//! Errors in audio files and tone patterns.

/// The longest prompt. It takes 50 MB.
pub(super) const MINUTES_MAX: usize = 30;

/// Each message names the cause for the person who chose the file or wrote the pattern.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SoundError {
    #[error("the file is {0}, not WAV; save it as WAV with 16-bit PCM")]
    OtherFormat(&'static str),
    #[error(
        "the file is not WAV: it does not begin with RIFF and WAVE; a raw file needs an extension \
         such as .ulaw, .alaw or .sln"
    )]
    NotWav,
    #[error("the WAV file is damaged: {0}")]
    Damaged(&'static str),
    #[error("the WAV file is encoded as {0}; save it with 16-bit PCM")]
    Encoding(String),
    #[error("the WAV file has a rate of {0} Hz; rates from 4000 to 192000 Hz are supported")]
    Rate(u32),
    #[error("the sound has no samples")]
    Empty,
    #[error("the sound is longer than {MINUTES_MAX} minutes")]
    TooLong,
    #[error("`{part}` in the tone pattern {problem}; an example is `440+480/2000,0/4000`")]
    Pattern { part: String, problem: &'static str },
}
