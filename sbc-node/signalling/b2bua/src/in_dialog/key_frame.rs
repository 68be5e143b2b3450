//! Our own INFO that asks a video phone for a key frame (RFC 5168), because it takes no RTCP feedback.

use bytes::Bytes;

use crate::call::{ExchangeKind, Request};
use crate::env::Cx;
use crate::media::Side;
use crate::parts::Bridge;
use crate::sip::{Method, picture_update};

impl Bridge<'_> {
    /// Sends the request if it can leave now. Otherwise the receiver of the video will ask again.
    pub(crate) fn ask_for_key_frame(&mut self, cx: &mut Cx<'_>, to: Side) {
        let is_up = self.phase.up().is_some() && !self.phase.has_left(to);
        let is_willing = self.leg(to).is_some_and(|leg| !leg.peer.refuses_key_frame_info);
        if !is_up || !is_willing || self.view().has_open_info(to) {
            return;
        }
        let body = Bytes::from_static(picture_update::REQUEST.as_bytes());
        let info = Request::own(to, Method::Info, ExchangeKind::KeyFrame);
        self.start_exchange(cx, info, |_| Some((picture_update::CONTENT_TYPE.to_owned(), body)));
    }

    /// A peer that does not know the method or the body gets no further request.
    pub(super) fn key_frame_final(&mut self, to: Side, status: u16) {
        if let (400 | 403 | 405 | 415 | 469 | 488 | 501, Some(leg)) = (status, self.leg_mut(to)) {
            leg.peer.refuses_key_frame_info = true;
        }
    }
}
