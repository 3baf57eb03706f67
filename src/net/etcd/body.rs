//! The body of a response.

use std::convert::Infallible;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::stream::LocalBoxStream;
use futures_util::{Stream, StreamExt, stream};
use hyper::body::{Frame, SizeHint};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{Response, StatusCode};

use super::flow::Flow;
use super::grpc;

pub(super) enum Body {
    /// The bytes that have not been sent yet.
    Whole(Bytes),
    /// The only message of a call in gRPC that has succeeded. The trailers follow it.
    Message(Bytes),
    /// The frames, and the call that makes them.
    Frames(LocalBoxStream<'static, Frame<Bytes>>, Option<Rc<Flow>>),
}

impl Body {
    pub(super) fn of(frames: impl Stream<Item = Frame<Bytes>> + 'static, flow: Option<Rc<Flow>>) -> Body {
        Body::Frames(frames.fuse().boxed_local(), flow)
    }

    /// Returns the call that makes the frames, unless it has ended.
    pub(super) fn flow(&self) -> Option<&Rc<Flow>> {
        match self {
            Body::Frames(_, Some(flow)) if flow.is_running() => Some(flow),
            _ => None,
        }
    }

    /// Returns the response with this body.
    pub(super) fn respond(self, status: u16, media_type: &'static str) -> Response<Body> {
        let mut response = Response::new(self);
        *response.status_mut() = StatusCode::from_u16(status).expect("a valid status");
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
        response
    }
}

impl hyper::body::Body for Body {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let body = self.get_mut();
        match body {
            Body::Message(message) => {
                let message = Frame::data(std::mem::take(message));
                *body = Body::of(stream::iter([Frame::trailers(grpc::trailers(None))]), None);
                Poll::Ready(Some(Ok(message)))
            }
            Body::Whole(bytes) if bytes.is_empty() => Poll::Ready(None),
            Body::Whole(bytes) => Poll::Ready(Some(Ok(Frame::data(std::mem::take(bytes))))),
            Body::Frames(frames, _) => frames.poll_next_unpin(cx).map(|frame| frame.map(Ok)),
        }
    }

    fn is_end_stream(&self) -> bool {
        matches!(self, Body::Whole(bytes) if bytes.is_empty())
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Body::Whole(bytes) if !bytes.is_empty() => SizeHint::with_exact(bytes.len() as u64),
            _ => SizeHint::default(),
        }
    }
}
