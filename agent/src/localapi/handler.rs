//! Binds a route of [`overlay_api::routes`] to its handler. A handler of other types than the route's does not compile.
//!
//! A handler is an `async fn` that returns a `Result` with an [`ApiError`]. Its first argument is the [`Context`], or another
//! extractor of axum. Then come the reference in the path and the parsed body, if the route has them.

use std::convert::Infallible;

use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::{ConnectInfo, FromRequestParts, Path};
use axum::http::request::Parts;
use axum::http::{Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, MethodRouter, on};
use futures_util::StreamExt as _;
use futures_util::stream::BoxStream;
use overlay_api::ApiError;
use overlay_api::http::{
    Content, Empty, Json, JsonLines, Pcapng, RequestBody, Route, RouteInfo, Upgrade, parse_body,
};
use overlay_api::text::{MAX_CAUSE, shorten};
use serde::Serialize;

use super::Context;

/// The number of JSON lines that are written at once.
const BATCH: usize = 256;

/// The body as the client has written it. Each request has it as an extension.
#[derive(Clone)]
pub(crate) struct RawBody(pub(super) Bytes);

/// A router, and the routes that it serves.
#[derive(Default)]
pub(super) struct Routes {
    pub(super) router: Router<Context>,
    pub(super) served: Vec<RouteInfo>,
}

impl Routes {
    pub(super) fn route<First, const HAS_REFERENCE: bool, Takes, Gives>(
        mut self,
        route: Route<HAS_REFERENCE, Takes, Gives>,
        handler: impl Handler<First, HAS_REFERENCE, Takes, Gives>,
    ) -> Self {
        self.served.push(route.info);
        self.wrap(|router| router.route(route.info.path, handler.serve(filter(route.info))))
    }

    /// Changes the router. A layer that `wrap` adds runs around the routes that are there so far.
    pub(super) fn wrap(self, wrap: impl FnOnce(Router<Context>) -> Router<Context>) -> Self {
        Self { router: wrap(self.router), ..self }
    }

    pub(super) fn merge(mut self, other: Self) -> Self {
        self.served.extend(other.served);
        self.wrap(|router| router.merge(other.router))
    }
}

fn filter(route: RouteInfo) -> MethodFilter {
    let method = route.method.as_str().parse::<Method>().ok();
    method.and_then(|method| method.try_into().ok()).expect("axum knows the methods of HTTP")
}

/// A function that fits a route. `First` is its first argument.
#[diagnostic::on_unimplemented(
    message = "this handler does not fit its route",
    note = "it takes the context, a `String` if the path has a reference, and what the route takes: `{Takes}`",
    note = "it returns a `Result` with an `ApiError`, and with what the route gives: `{Gives}`"
)]
pub(super) trait Handler<First, const HAS_REFERENCE: bool, Takes, Gives> {
    fn serve(self, method: MethodFilter) -> MethodRouter<Context>;
}

impl<F, Outcome, First, Gives> Handler<First, false, Empty, Gives> for F
where
    F: FnOnce(First) -> Outcome + Clone + Send + Sync + 'static,
    Outcome: Future<Output = Result<Gives::Value, ApiError>> + Send + 'static,
    First: FromRequestParts<Context> + Send + 'static,
    Gives: Respond,
{
    fn serve(self, method: MethodFilter) -> MethodRouter<Context> {
        on(method, move |first: First| respond::<Gives, _>(Ok(self(first))))
    }
}

impl<F, Outcome, First, Gives> Handler<First, true, Empty, Gives> for F
where
    F: FnOnce(First, String) -> Outcome + Clone + Send + Sync + 'static,
    Outcome: Future<Output = Result<Gives::Value, ApiError>> + Send + 'static,
    First: FromRequestParts<Context> + Send + 'static,
    Gives: Respond,
{
    fn serve(self, method: MethodFilter) -> MethodRouter<Context> {
        on(method, move |first: First, Path(reference): Path<String>| {
            respond::<Gives, _>(Ok(self(first, reference)))
        })
    }
}

impl<F, Outcome, First, Sent, T, Gives> Handler<First, false, Json<Sent, T>, Gives> for F
where
    F: FnOnce(First, T) -> Outcome + Clone + Send + Sync + 'static,
    Outcome: Future<Output = Result<Gives::Value, ApiError>> + Send + 'static,
    First: FromRequestParts<Context> + Send + 'static,
    T: RequestBody,
    Gives: Respond,
{
    fn serve(self, method: MethodFilter) -> MethodRouter<Context> {
        on(method, move |first: First, body: Bytes| {
            respond::<Gives, _>(parse_body(&body).map(|body| self(first, body)))
        })
    }
}

impl<F, Outcome, First, Sent, T, Gives> Handler<First, true, Json<Sent, T>, Gives> for F
where
    F: FnOnce(First, String, T) -> Outcome + Clone + Send + Sync + 'static,
    Outcome: Future<Output = Result<Gives::Value, ApiError>> + Send + 'static,
    First: FromRequestParts<Context> + Send + 'static,
    T: RequestBody,
    Gives: Respond,
{
    fn serve(self, method: MethodFilter) -> MethodRouter<Context> {
        on(method, move |first: First, Path(reference): Path<String>, body: Bytes| {
            respond::<Gives, _>(parse_body(&body).map(|body| self(first, reference, body)))
        })
    }
}

/// Runs a handler, unless its request was invalid.
async fn respond<Gives: Respond, Outcome>(
    handler: Result<Outcome, ApiError>,
) -> Result<Response, ErrorResponse>
where
    Outcome: Future<Output = Result<Gives::Value, ApiError>>,
{
    Ok(Gives::respond(handler?.await?))
}

impl FromRequestParts<Self> for Context {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, context: &Self) -> Result<Self, Infallible> {
        let caller = parts.extensions.get().cloned().map(|ConnectInfo(caller)| caller);
        Ok(Self { caller, ..context.clone() })
    }
}

/// How the agent sends what a route gives.
pub(super) trait Respond: 'static {
    /// What the handler returns.
    type Value;

    fn respond(value: Self::Value) -> Response;
}

impl<Read: 'static, T: Serialize + 'static> Respond for Json<Read, T> {
    type Value = T;

    fn respond(value: T) -> Response {
        json(StatusCode::OK, &value)
    }
}

impl<T: Serialize + Send + 'static> Respond for JsonLines<T>
where
    Self: Content,
{
    type Value = BoxStream<'static, T>;

    fn respond(values: Self::Value) -> Response {
        let line = |value: &T| serde_json::to_string(value).map(|json| json + "\n").ok();
        let lines =
            values.ready_chunks(BATCH).map(move |batch| batch.iter().filter_map(line).collect::<String>());
        stream::<Self>(lines.map(String::into_bytes).boxed())
    }
}

impl Respond for Pcapng {
    type Value = BoxStream<'static, Vec<u8>>;

    fn respond(chunks: Self::Value) -> Response {
        stream::<Self>(chunks)
    }
}

impl Respond for Upgrade {
    /// The name of the new protocol.
    type Value = &'static str;

    fn respond(protocol: &'static str) -> Response {
        let headers = [(header::CONNECTION, "upgrade"), (header::UPGRADE, protocol)];
        (StatusCode::SWITCHING_PROTOCOLS, headers).into_response()
    }
}

fn stream<C: Content>(chunks: BoxStream<'static, Vec<u8>>) -> Response {
    let headers = C::MEDIA_TYPE.map(|media_type| [(header::CONTENT_TYPE, media_type)]);
    (headers, Body::from_stream(chunks.map(Ok::<_, Infallible>))).into_response()
}

fn json(status: StatusCode, value: &impl Serialize) -> Response {
    match serde_json::to_vec(value) {
        Ok(body) => (status, [(header::CONTENT_TYPE, "application/json")], body).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}

/// An [`ApiError`] that is sent as the response. Layers find it in the response's extensions.
pub(super) struct ErrorResponse(pub(super) ApiError);

impl From<ApiError> for ErrorResponse {
    fn from(error: ApiError) -> Self {
        Self(error)
    }
}

impl IntoResponse for ErrorResponse {
    fn into_response(self) -> Response {
        let status =
            StatusCode::from_u16(self.0.code.http_status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        // The cause may quote the request.
        let error = ApiError { error: shorten(&self.0.error, MAX_CAUSE), ..self.0 };
        let mut response = json(status, &error);
        response.extensions_mut().insert(error);
        response
    }
}
