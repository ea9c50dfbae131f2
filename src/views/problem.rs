//! Error responses of every HTTP server in this program: `application/problem+json` (RFC 9457).

use std::borrow::Cow;
use std::time::Duration;

use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use serde_json::{Map, Value};
use utoipa::ToSchema;

use super::json_values::json_bytes;
use sidelock_table::duration::millis;

/// The `type` of a problem is this base and its code.
pub const TYPE_BASE: &str = "https://sidelock.dev/problems/";
/// The media type of a problem.
pub const MEDIA_TYPE: &str = "application/problem+json";

/// Defines the codes, one in each line, and constants that list them by server.
macro_rules! problem_codes {
    ($($(#[$doc:meta])* $list:ident {
        $($name:ident = $code:literal, $status:ident, $is_retryable:literal, $title:literal;)*
    })*) => {
        /// The kind of an error. Clients decide by the text of the code.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum ProblemCode { $($(#[doc = $title] $name,)*)* }

        impl ProblemCode {
            $($(#[$doc])* pub const $list: &[Self] = &[$(Self::$name),*];)*

            /// The text in `code` and at the end of `type`.
            pub fn as_str(self) -> &'static str {
                match self { $($(Self::$name => $code,)*)* }
            }

            /// The HTTP status.
            pub fn status(self) -> StatusCode {
                match self { $($(Self::$name => StatusCode::$status,)*)* }
            }

            /// Whether the same request may succeed later.
            pub fn is_retryable(self) -> bool {
                match self { $($(Self::$name => $is_retryable,)*)* }
            }

            /// The problem in a few words, without details of the request.
            pub fn title(self) -> &'static str {
                match self { $($(Self::$name => $title,)*)* }
            }
        }
    };
}

problem_codes! {
    /// Codes that a sidecar returns. The OpenAPI document lists them.
    SIDECAR {
        InvalidRequest = "invalid-request", BAD_REQUEST, false, "Invalid request";
        Unauthorized = "unauthorized", UNAUTHORIZED, false, "Token missing or wrong";
        Forbidden = "forbidden", FORBIDDEN, false, "Not allowed";
        NotFound = "not-found", NOT_FOUND, false, "Not found";
        MethodNotAllowed = "method-not-allowed", METHOD_NOT_ALLOWED, false, "Method not allowed";
        NotAcceptable = "not-acceptable", NOT_ACCEPTABLE, false, "No accepted media type available";
        Timeout = "request-timeout", REQUEST_TIMEOUT, true, "Request timed out";
        LockHeld = "lock-held", CONFLICT, true, "Lock is held";
        WaitTimeout = "wait-timeout", CONFLICT, true, "Lock not granted in time";
        LockDelay = "lock-delay", CONFLICT, true, "Lock is closed after its holder died";
        Deadlock = "deadlock", CONFLICT, true, "Deadlock";
        LockOrder = "lock-order", CONFLICT, false, "Lock order violated";
        ConsentDenied = "consent-denied", CONFLICT, false, "Consent denied";
        ConsentTimeout = "consent-timeout", CONFLICT, true, "Consent not given in time";
        ClaimConflict = "claim-conflict", CONFLICT, false, "Claim id already used";
        SemaphoreLimit = "semaphore-limit", CONFLICT, false, "Semaphore has another limit";
        SpansClusters = "spans-clusters", CONFLICT, false, "Locks are in different clusters";
        ClaimLost = "claim-lost", GONE, false, "Claim has ended";
        TooLarge = "too-large", PAYLOAD_TOO_LARGE, false, "Request body too large";
        UnsupportedMediaType = "unsupported-media-type", UNSUPPORTED_MEDIA_TYPE, false, "Unsupported media type";
        QuotaExceeded = "quota-exceeded", TOO_MANY_REQUESTS, true, "Quota exceeded";
        TableFull = "table-full", TOO_MANY_REQUESTS, true, "Lock table is full";
        Overloaded = "overloaded", TOO_MANY_REQUESTS, true, "Too many requests";
        HeadersTooLarge = "headers-too-large", REQUEST_HEADER_FIELDS_TOO_LARGE, false, "Request headers too large";
        Internal = "internal", INTERNAL_SERVER_ERROR, false, "Internal error";
        Closed = "closed", SERVICE_UNAVAILABLE, true, "Lock is closed for maintenance";
        NoQuorum = "no-quorum", SERVICE_UNAVAILABLE, true, "Cluster has no quorum";
        CoreUnreachable = "core-unreachable", SERVICE_UNAVAILABLE, true, "Cluster unreachable";
        CredentialsRefused = "credentials-refused", SERVICE_UNAVAILABLE, true, "Credentials rejected";
        DelegateUnreachable = "delegate-unreachable", SERVICE_UNAVAILABLE, true, "Sidecar with the delegation unreachable";
        Stale = "stale", SERVICE_UNAVAILABLE, true, "Answer too old";
        Jeopardy = "jeopardy", SERVICE_UNAVAILABLE, true, "Session in jeopardy";
        SessionLost = "session-lost", SERVICE_UNAVAILABLE, true, "Session lost";
        Draining = "draining", SERVICE_UNAVAILABLE, true, "Sidecar is stopping";
    }
    /// Further codes, which only nodes and the injector return.
    OTHER_SERVERS {
        MembershipConflict = "membership-conflict", CONFLICT, false, "Membership change rejected";
        NotLeader = "not-leader", TEMPORARY_REDIRECT, true, "Not the leader";
        NotReady = "not-ready", SERVICE_UNAVAILABLE, true, "Not ready";
        NodeUnreachable = "node-unreachable", SERVICE_UNAVAILABLE, true, "Node unreachable";
        WrongCluster = "wrong-cluster", MISDIRECTED_REQUEST, false, "Request is for another cluster";
        PartialChange = "partial-change", SERVICE_UNAVAILABLE, true, "Change has not reached all clusters";
    }
}

/// One error response. A handler returns it, and the server's middleware renders it, because only the middleware
/// knows the path and the trace id of every request.
#[derive(Debug, Clone)]
pub struct Problem(Box<ProblemParts>);

/// Boxed, so that a `Result` with a problem stays small.
#[derive(Debug, Clone)]
struct ProblemParts {
    code: ProblemCode,
    title: &'static str,
    detail: Cow<'static, str>,
    retry_after: Option<Duration>,
    extensions: Map<String, Value>,
    header: Option<(HeaderName, HeaderValue)>,
}

impl Problem {
    /// `detail` explains the failure of this request, and the next step.
    pub fn new(code: ProblemCode, detail: impl Into<Cow<'static, str>>) -> Self {
        Self(Box::new(ProblemParts {
            code,
            title: code.title(),
            detail: detail.into(),
            retry_after: None,
            extensions: Map::new(),
            header: None,
        }))
    }

    /// A request with a mistake of the client.
    pub fn invalid(detail: impl Into<Cow<'static, str>>) -> Self {
        Self::new(ProblemCode::InvalidRequest, detail)
    }

    /// Adds an extension member to the body.
    #[must_use]
    pub fn with_extension(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.0.extensions.insert(name.to_owned(), value.into());
        self
    }

    /// Replaces the title, for a code that has several causes.
    #[must_use]
    pub fn with_title(mut self, title: &'static str) -> Self {
        self.0.title = title;
        self
    }

    /// Replaces the detail.
    #[must_use]
    pub fn with_detail(mut self, detail: String) -> Self {
        self.0.detail = detail.into();
        self
    }

    /// Sets `retry_after_ms` and the header `Retry-After`.
    #[must_use]
    pub fn with_retry_after(mut self, retry_after: impl Into<Option<Duration>>) -> Self {
        self.0.retry_after = retry_after.into();
        self
    }

    /// Adds the one header that some statuses require.
    #[must_use]
    pub fn with_header(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.0.header = Some((name, value));
        self
    }

    /// The code.
    pub fn code(&self) -> ProblemCode {
        self.0.code
    }

    /// The text for people.
    pub fn detail(&self) -> &str {
        &self.0.detail
    }

    /// The JSON body. `instance` is the path of the request. A server without trace ids passes an empty one.
    pub fn body<'a>(&'a self, instance: &'a str, trace_id: &'a str) -> ProblemBody<'a> {
        let ProblemParts { code, detail, .. } = &*self.0;
        ProblemBody {
            r#type: format!("{TYPE_BASE}{}", code.as_str()),
            title: self.0.title,
            status: code.status().as_u16(),
            detail,
            instance,
            code: code.as_str(),
            retryable: code.is_retryable(),
            retry_after_ms: self.0.retry_after.map(millis),
            trace_id,
            extensions: &self.0.extensions,
        }
    }

    /// The complete response. See [`Self::body`] for the parameters.
    pub fn render(&self, instance: &str, trace_id: &str) -> Response {
        let body = json_bytes(&self.body(instance, trace_id));
        let mut response = (self.0.code.status(), body).into_response();
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(MEDIA_TYPE));
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        if let Some(retry_after) = self.0.retry_after {
            // Whole seconds, rounded up, so that nobody comes back too early.
            let seconds = u64::try_from(retry_after.as_millis().div_ceil(1000));
            let seconds = HeaderValue::from(seconds.unwrap_or(u64::MAX));
            headers.insert(header::RETRY_AFTER, seconds);
        }
        if let Some((name, value)) = &self.0.header {
            headers.insert(name.clone(), value.clone());
        }
        response
    }
}

/// Returns an empty response that carries the problem to the middleware.
impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let mut response = self.0.code.status().into_response();
        response.extensions_mut().insert(self);
        response
    }
}

/// An error (RFC 9457). The code determines which further members there are: `lock`, `holder` and `queue_length` with
/// `lock-held` and `wait-timeout`; `cycle` with `deadlock`, and `truncated` if some edges of the cycle are missing,
/// because there are too many or you may not see their locks; `state` and `reason` with `claim-lost`; `unknown_fields`
/// with `invalid-request`. A durable `holder` has `durable` and `expires_in_ms`. A `holder` with `waiting` holds nothing yet,
/// but is ahead in the queue.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Problem)]
pub struct ProblemBody<'a> {
    /// An absolute URI that ends with the code.
    #[schema(example = "https://sidelock.dev/problems/lock-held", format = "uri")]
    r#type: String,
    /// The problem in a few words. It is the same for every problem with this code.
    title: &'a str,
    /// The HTTP status.
    #[schema(minimum = 400, maximum = 599, example = 409)]
    status: u16,
    /// Explains the failure of this request, and the next step.
    detail: &'a str,
    /// The path of the request.
    #[serde(skip_serializing_if = "str::is_empty")]
    #[schema(required = true, example = "/v1/claims/c-7f3a")]
    instance: &'a str,
    /// The code by which clients decide. Open enum: `x-extensible-enum` lists the codes of this version.
    #[schema(example = "lock-held")]
    code: &'a str,
    /// Whether the same request may succeed later.
    retryable: bool,
    /// When to try again. The header `Retry-After` has the same time in seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    retry_after_ms: Option<u64>,
    /// The W3C trace id of the request.
    #[serde(skip_serializing_if = "str::is_empty")]
    #[schema(required = true, pattern = "^[0-9a-f]{32}$")]
    trace_id: &'a str,
    #[serde(flatten)]
    #[schema(ignore)]
    extensions: &'a Map<String, Value>,
}
