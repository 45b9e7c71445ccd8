//! Typed calls between nodes, on top of the bytes that [`rpc`](crate::rpc) carries.
//!
//! A request's type names its type code and its response. A table of [`calls!`] pairs them once, for both sides: the
//! caller passes a request to [`Peer::ask`], and the receiver matches on the table's enum.

use std::marker::PhantomData;
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use thiserror::Error;

use crate::consensus::codec::{self, CodecError};
use crate::rpc::{CallError, Peer, Pending, SendGate};

/// The body of a request or a response. Serde types are encoded with postcard, in which `()` and unit structs are
/// empty.
pub(crate) trait Body: Sized {
    fn encode(&self) -> Bytes;

    fn decode(bytes: &Bytes) -> Result<Self, CodecError>;
}

impl<T: Serialize + DeserializeOwned> Body for T {
    fn encode(&self) -> Bytes {
        codec::encode(self)
    }

    fn decode(bytes: &Bytes) -> Result<Self, CodecError> {
        codec::decode(bytes)
    }
}

/// A request to another node.
pub(crate) trait Call: Body {
    /// The request's [type code](super::wire::kind).
    const KIND: u8;

    type Response: Body;

    /// Encodes a response to this type of request.
    fn respond(response: &Self::Response) -> Bytes {
        response.encode()
    }
}

/// Implements [`Call`] for each `code => Request -> Response`, and declares an enum on which the receiver matches. Each
/// variant holds the decoded request, and a function that encodes a response of the right type.
macro_rules! calls {
    ($(#[$doc:meta])* $visibility:vis enum $name:ident { $($kind:path => $request:ident -> $response:ty,)+ }) => {
        $(impl Call for $request {
            const KIND: u8 = $kind;
            type Response = $response;
        })+

        $(#[$doc])*
        $visibility enum $name {
            $($request($request, fn(&<$request as Call>::Response) -> Bytes),)+
        }

        impl $name {
            /// Decodes a request. Returns `None` if the type code is not in this table, or the body is invalid.
            $visibility fn decode(kind: u8, body: &Bytes) -> Option<Self> {
                match kind {
                    $($kind => Some(Self::$request(Body::decode(body).ok()?, $request::respond)),)+
                    _ => None,
                }
            }
        }
    };
}
pub(crate) use calls;

/// Why a call has no response that this node can read.
#[derive(Debug, Error)]
pub(crate) enum AskError {
    /// The call got no response. The error is [`CallError::Unanswered`] also if the other node doesn't know the
    /// request, or can't decode it.
    #[error(transparent)]
    Call(#[from] CallError),
    /// The response can't be decoded. The other node may have executed the call.
    #[error(transparent)]
    Undecodable(#[from] CodecError),
}

impl Peer {
    /// Sends a typed request with [`Peer::call`], and decodes the response. The future doesn't borrow the request.
    pub(crate) fn ask<C: Call>(
        &self,
        request: &C,
        timeout: Duration,
    ) -> impl Future<Output = Result<C::Response, AskError>> + use<'_, C> {
        let body = request.encode();
        async move { Ok(Body::decode(&self.call(C::KIND, body, timeout).await?)?) }
    }

    /// Like [`Self::ask`], but the request can be withdrawn at its `gate` until it is sent.
    pub(crate) async fn ask_through<C: Call>(
        &self,
        gate: SendGate,
        request: &C,
        timeout: Duration,
    ) -> Result<C::Response, AskError> {
        let pending = self.send_through(Some(gate), C::KIND, request.encode(), timeout).await?;
        Ok(Body::decode(&pending.response().await?)?)
    }

    /// Queues a typed request with [`Peer::send`], without waiting for the response.
    pub(crate) async fn queue<C: Call>(&self, request: &C, timeout: Duration) -> Result<QueuedCall<C>, AskError> {
        Ok(QueuedCall(self.send(C::KIND, request.encode(), timeout).await?, PhantomData))
    }
}

/// A request of type `C` that is queued for another node, and whose response can be awaited.
#[must_use = "a call may never be sent if its response isn't awaited"]
pub(crate) struct QueuedCall<C>(Pending, PhantomData<C>);

impl<C: Call> QueuedCall<C> {
    /// Waits for the response and decodes it. Also returns the round-trip time.
    pub(crate) async fn response_with_rtt(self) -> Result<(C::Response, Duration), AskError> {
        let (response, round_trip) = self.0.response_with_rtt().await?;
        Ok((Body::decode(&response)?, round_trip))
    }
}

/// Checks a call against what released nodes send: its type code, and both bodies in hexadecimal.
#[cfg(test)]
#[track_caller]
pub(crate) fn check_encoding<C: Call>(request: &C, response: &C::Response, kind: u8, bodies: [&str; 2]) {
    let (request, response) = (request.encode(), C::respond(response));
    assert_eq!(C::KIND, kind);
    assert_eq!([format!("{request:x}"), format!("{response:x}")], bodies);
    assert_eq!(C::decode(&request).expect("a request").encode(), request);
    assert_eq!(C::Response::decode(&response).expect("a response").encode(), response);
}
