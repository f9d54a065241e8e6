//! The declaration of a route.

use std::fmt;
use std::marker::PhantomData;

use super::content::{Content, SchemaFn};

/// The part of a path that stands for the name or id of an object.
pub(super) const REFERENCE: &str = "{reference}";

/// Declares routes as constants, in a module `routes` of the file that has their types.
///
/// A row's doc comment is the route's description in `docs/reference/openapi.json`. `takes` and `gives` name a [`Content`].
/// After them come the marks, which are methods of [`RouteInfo`].
macro_rules! routes {
    ($(
        $(#[doc = $doc:literal])+
        $name:ident: $method:ident $path:literal, $(takes $request:ty,)? gives $response:ty
        $(, $mark:ident $(($argument:expr))?)*;
    )+) => {
        pub(crate) mod routes {
            use super::*;
            use $crate::http::*;

            $(
                $(#[doc = $doc])+
                pub const $name: Route<{ has_reference($path) }, $crate::http::routes!(@request $($request)?), $response> =
                    Route::new(RouteInfo::new(Method::$method, $path) $(.$mark($($argument)?))*);
            )+

            pub(crate) const DESCRIPTIONS: &[Description] = &[$($name.describe(
                concat!($($doc, "\n"),+),
                [stringify!($name), stringify!($($request)?), stringify!($response)],
            )),+];
        }
    };
    (@request) => { Empty };
    (@request $request:ty) => { $request };
}
pub(crate) use routes;

/// A route with the [`Content`] of its request and of its response. `HAS_REFERENCE` says whether its path names an object.
///
/// Its method `request` makes a [`Call`](super::Call). It takes the reference and the body, if the route has them.
pub struct Route<const HAS_REFERENCE: bool, Request, Response> {
    /// What does not depend on the types.
    pub info: RouteInfo,
    content: PhantomData<fn(Request) -> Response>,
}

impl<const HAS_REFERENCE: bool, Request: Content, Response: Content> Route<HAS_REFERENCE, Request, Response> {
    pub(crate) const fn new(info: RouteInfo) -> Self {
        Self { info, content: PhantomData }
    }

    pub(crate) const fn describe(&self, doc: &'static str, declaration: [&'static str; 3]) -> Description {
        Description {
            info: self.info,
            doc,
            declaration,
            request: Request::SCHEMA,
            response: Response::SCHEMA,
            media_type: Response::MEDIA_TYPE,
        }
    }
}

impl<const HAS_REFERENCE: bool, Request, Response> Copy for Route<HAS_REFERENCE, Request, Response> {}

impl<const HAS_REFERENCE: bool, Request, Response> Clone for Route<HAS_REFERENCE, Request, Response> {
    fn clone(&self) -> Self {
        *self
    }
}

/// The HTTP methods that routes have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Method {
    /// Reads. The request has no body.
    GET,
    /// Creates or changes an object, or reads with a body.
    POST,
    /// Removes an object.
    DELETE,
}

impl Method {
    /// The method's name in a request.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::GET => "GET",
            Self::POST => "POST",
            Self::DELETE => "DELETE",
        }
    }
}

impl fmt::Display for Method {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Where a route is, and how the audit log treats it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct RouteInfo {
    /// The method.
    pub method: Method,
    /// The path, in which `{reference}` stands for the name or id of an object.
    pub path: &'static str,
    /// Whether the route changes nothing.
    pub only_reads: bool,
    /// Whether the response has secrets.
    pub gives_secrets: bool,
    /// The fields of the request that no log may have, as JSON pointers (RFC 6901).
    pub secrets: &'static [&'static str],
    /// Whether the request carries a whole file, and so may be large.
    pub takes_file: bool,
}

impl RouteInfo {
    pub(crate) const fn new(method: Method, path: &'static str) -> Self {
        let only_reads = matches!(method, Method::GET);
        Self { method, path, only_reads, gives_secrets: false, secrets: &[], takes_file: false }
    }

    /// Marks a route that changes nothing, although its method is not `GET`.
    pub(crate) const fn only_reads(self) -> Self {
        Self { only_reads: true, ..self }
    }

    pub(crate) const fn gives_secrets(self) -> Self {
        Self { gives_secrets: true, ..self }
    }

    pub(crate) const fn secrets(self, secrets: &'static [&'static str]) -> Self {
        Self { secrets, ..self }
    }

    pub(crate) const fn takes_file(self) -> Self {
        Self { takes_file: true, ..self }
    }
}

/// All that is declared of a route. Only tests use it, so the linker leaves the schemas out of the programs.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Description {
    /// The method, the path and the marks.
    pub info: RouteInfo,
    /// The doc comment.
    pub doc: &'static str,
    /// The constant's name, and the types after `takes` and `gives`, as they are written.
    pub declaration: [&'static str; 3],
    /// The request's body, if it has one.
    pub request: Option<SchemaFn>,
    /// The response's body, or each of its lines, if that is JSON.
    pub response: Option<SchemaFn>,
    /// The response's media type. There is none if the connection changes its protocol.
    pub media_type: Option<&'static str>,
}

/// Whether a path has [`REFERENCE`]. A path with another parameter, or with two, does not compile.
pub(crate) const fn has_reference(path: &str) -> bool {
    let (mut rest, mut found) = (path.as_bytes(), false);
    while let [first, others @ ..] = rest {
        if *first == b'{' {
            let is_reference = rest.split_at(REFERENCE.len()).0.eq_ignore_ascii_case(REFERENCE.as_bytes());
            assert!(is_reference && !found, "a path has at most one parameter, which is called `reference`");
            found = true;
        }
        rest = others;
    }
    found
}
