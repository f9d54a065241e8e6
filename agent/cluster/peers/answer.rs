//! A node's handlers, and the way of a request to its handler: who may ask, the limits of size and time, and the encoding.
//!
//! Only [`Answers::add`] is generic. It turns a handler into one of bytes, so all requests share the rest of the code.

use std::collections::HashMap;
use std::sync::Arc;

use axum::extract::{DefaultBodyLimit, FromRequest as _, Query, Request};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use hyper::header::CONTENT_TYPE;
use hyper::{Method, StatusCode};
use overlay_core::cluster::codec::{self, DecodeError};
use serde::Serialize;
use tokio::sync::watch;
use tokio::time::timeout;

use super::access::{Access, Asker, Client, Gate};
use super::error::{AnswerError, HttpError, PeerError};
use super::route::{Errors, OK_PREFIX, Route, Row};
use super::table::ROWS;
use super::wire::{IntentStream, WatchQuery};
use crate::limits::rates::RejectReason;

/// The handlers with which a node answers the requests of the [table](super::table).
#[derive(Clone, Default)]
pub struct Answers(HashMap<&'static str, (Row, Handler)>);

#[derive(Clone)]
enum Handler {
    Post(Arc<PostHandler>),
    Stream(Arc<StreamHandler>),
}

/// Tells the tasks of a server that it stops. The channel is closed, and never written to, so a server that is dropped stops as well.
pub(crate) type Shutdown = watch::Receiver<()>;

type PostHandler = dyn Fn(&[u8], Asker) -> Result<PendingAnswer, HttpError> + Send + Sync;
type PendingAnswer = BoxFuture<'static, Result<Vec<u8>, AnswerError>>;
type StreamHandler = dyn Fn(WatchQuery, Asker, Shutdown) -> Result<Response, HttpError> + Send + Sync;

impl Answers {
    /// Lets `answer` answer a request. It gets a clone of `context`, and only the requests of those who may ask.
    pub fn add<C, Q, A, F>(&mut self, route: Route<Q, A>, context: &C, answer: fn(C, Q, Asker) -> F)
    where
        C: Clone + Send + Sync + 'static,
        Q: 'static,
        A: Serialize + 'static,
        F: Future<Output = Result<A, AnswerError>> + Send + 'static,
    {
        let context = context.clone();
        let handler = move |body: &[u8], asker: Asker| -> Result<PendingAnswer, HttpError> {
            let request = (route.decode)(body).map_err(|error| malformed(&error))?;
            asker.check_privilege((route.privilege)(&request))?;
            let pending = answer(context.clone(), request, asker);
            Ok(Box::pin(async move { Ok(encode(&pending.await?)?) }))
        };
        self.insert(route.row, Handler::Post(Arc::new(handler)));
    }

    /// Lets `answer` begin a stream, which has no time limit. It must end when the server stops.
    pub(crate) fn add_stream(
        &mut self,
        route: Route<WatchQuery, IntentStream>,
        answer: impl Fn(WatchQuery, Asker, Shutdown) -> Result<Response, HttpError> + Send + Sync + 'static,
    ) {
        self.insert(route.row, Handler::Stream(Arc::new(answer)));
    }

    fn insert(&mut self, row: Row, handler: Handler) {
        let earlier = self.0.insert(row.path, (row, handler));
        debug_assert!(earlier.is_none(), "{} has two handlers", row.path);
    }

    /// The paths in the table that have no handler.
    pub(super) fn missing(&self) -> Vec<&'static str> {
        ROWS.iter().map(|row| row.path).filter(|path| !self.0.contains_key(path)).collect()
    }
}

/// Brings each request of a running server to its handler.
pub(super) struct Dispatcher {
    pub(super) answers: Answers,
    pub(super) gate: Gate,
    pub(super) shutdown: Shutdown,
}

impl Dispatcher {
    /// Answers a request from the network.
    pub(super) async fn respond(&self, client: Client, request: Request) -> Response {
        let Some((row, handler)) = self.answers.0.get(request.uri().path()) else {
            // Only members learn which requests this node knows.
            return match self.gate.admit(client, Access::Member) {
                Ok(_) => StatusCode::NOT_FOUND.into_response(),
                Err(error) => error_response(Errors::Status(StatusCode::FORBIDDEN), error),
            };
        };
        let addr = client.addr;
        let response = match timeout(row.timeout, self.handle(row, handler, client, request)).await {
            Ok(Ok(response)) => response,
            Ok(Err(error)) => error_response(row.errors, error),
            Err(_) => (StatusCode::REQUEST_TIMEOUT, "the request took too long").into_response(),
        };
        if let Some(reason) = RejectReason::from_status(response.status()) {
            self.gate.limits.log_rejection(reason, addr, &format!("{}: {}", row.path, response.status()));
        }
        response
    }

    /// Answers a request of this node itself, which needs no connection and has no limits.
    pub(super) async fn answer_own(&self, row: &Row, me: Client, body: &[u8]) -> Result<Bytes, PeerError> {
        let Some((_, Handler::Post(handler))) = self.answers.0.get(row.path) else {
            return Err(PeerError::TooOld);
        };
        let pending = handler(body, self.gate.asker(me)).map_err(|(_, cause)| PeerError::Refused(cause))?;
        match pending.await {
            Ok(answer) => Ok(answer.into()),
            Err(AnswerError::Status((_, cause))) => Err(PeerError::Refused(cause)),
            Err(AnswerError::Failed(error)) => Err(PeerError::Refused(format!("{error:#}"))),
        }
    }

    async fn handle(
        &self,
        row: &Row,
        handler: &Handler,
        client: Client,
        mut request: Request,
    ) -> Result<Response, AnswerError> {
        let asker = self.gate.admit(client, row.access)?;
        match handler {
            Handler::Post(handler) if request.method() == Method::POST => {
                DefaultBodyLimit::max(row.max_body).apply(&mut request);
                let body = Bytes::from_request(request, &()).await;
                let body = body.map_err(|rejection| (rejection.status(), rejection.body_text()))?;
                let pending = handler(&body, asker)?;
                let answer = pending.await?;
                Ok(body_response(match row.errors {
                    Errors::InBody => [OK_PREFIX, &answer].concat(),
                    Errors::Status(_) => answer,
                }))
            }
            Handler::Stream(handler) if request.method() == Method::GET => {
                let query = Query::try_from_uri(request.uri());
                let Query(query) = query.map_err(|rejection| (rejection.status(), rejection.body_text()))?;
                Ok(handler(query, asker, self.shutdown.clone())?)
            }
            _ => Ok(StatusCode::METHOD_NOT_ALLOWED.into_response()),
        }
    }
}

fn error_response(errors: Errors, error: AnswerError) -> Response {
    match (error, errors) {
        (AnswerError::Status(error), _) => error.into_response(),
        (AnswerError::Failed(error), Errors::Status(status)) => {
            (status, format!("{error:#}")).into_response()
        }
        (AnswerError::Failed(error), Errors::InBody) => {
            encode(&Err::<(), _>(format!("{error:#}"))).map(body_response).into_response()
        }
    }
}

fn body_response(body: Vec<u8>) -> Response {
    ([(CONTENT_TYPE, "application/octet-stream")], body).into_response()
}

fn malformed(error: &DecodeError) -> HttpError {
    (StatusCode::BAD_REQUEST, format!("malformed body: {error}"))
}

fn encode<T: Serialize>(value: &T) -> Result<Vec<u8>, HttpError> {
    codec::encode(value).map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))
}
