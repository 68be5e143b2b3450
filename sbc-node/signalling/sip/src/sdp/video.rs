//! The formats of a video stream, whose numbers may differ between the legs of a call.

use smallvec::SmallVec;

use super::codec::Codec;
use super::media::Media;

impl Media<'_> {
    /// Each payload type with all that SDP says about its packets. Equal texts mean equal formats.
    pub fn described_formats(&self) -> Vec<(u8, String)> {
        let codecs = self.codecs();
        let describe = |codec: &Codec<'_>| {
            let format = self.format(codec);
            format!("{} {}", format.encoding.to_ascii_lowercase(), format.parameters)
        };
        let with_associated = |codec: &Codec<'_>| {
            let associated = self.associated(codec.payload);
            let original =
                associated.iter().find_map(|payload| codecs.iter().find(|c| c.payload == *payload));
            let text =
                original.map_or_else(|| describe(codec), |it| format!("rtx of {}", describe(it)));
            (codec.payload, text)
        };
        codecs.iter().map(with_associated).collect()
    }

    /// The formats of this stream that `other` has only under another number, each with that number.
    pub fn numbers_in(&self, other: &Media<'_>) -> SmallVec<(u8, u8), 4> {
        let theirs = other.described_formats();
        let differing = self.described_formats().into_iter().filter(|own| !theirs.contains(own));
        let number =
            |(own, text): (u8, String)| Some((own, theirs.iter().find(|it| it.1 == text)?.0));
        differing.filter_map(number).collect()
    }

    /// Like [`Media::renumber`], for video whose packets the relay has to renumber.
    pub fn renumber_video(&mut self, pairs: &[(u8, u8)]) {
        if pairs.is_empty() {
            return;
        }
        // These formats repeat the payload type inside their packets, where the relay does not change it.
        let codecs = self.codecs().into_iter();
        let nested = codecs.filter(|codec| codec.is_called("red") || codec.is_called("ulpfec"));
        for payload in nested.map(|codec| codec.payload).collect::<Vec<u8>>() {
            self.remove_format(payload);
        }
        self.renumber(pairs);
    }
}

#[cfg(test)]
mod tests {
    use crate::sdp::Sdp;

    #[test]
    fn formats_that_exchange_their_numbers_are_still_recognised() {
        let text = "v=0\r\no=- 1 1 IN IP4 192.0.2.1\r\ns=-\r\nc=IN IP4 192.0.2.1\r\nt=0 0\r\n\
            m=video 4000 RTP/AVP 96 97 98 99\r\na=rtpmap:96 VP8/90000\r\na=rtcp-fb:96 nack\r\n\
            a=rtpmap:97 rtx/90000\r\na=fmtp:97 apt=96;rtx-time=200\r\na=rtpmap:98 H264/90000\r\n\
            a=rtpmap:99 red/90000\r\n";
        let before = Sdp::parse(text.as_bytes()).unwrap();
        let mut after = before.clone();
        after.media_mut()[0].renumber_video(&[(96, 98), (98, 96)]);
        let wanted = "98 97 96\r\na=rtpmap:98 VP8/90000\r\na=rtcp-fb:98 nack\r\n\
            a=rtpmap:97 rtx/90000\r\na=fmtp:97 apt=98;rtx-time=200\r\na=rtpmap:96 H264/90000\r\n";
        assert!(after.to_string().ends_with(wanted), "{after}");
        assert_eq!(before.media()[0].numbers_in(&after.media()[0])[..], [(96, 98), (98, 96)]);
    }
}
