//! Why a request fails, and which exit code that means.

use std::time::Duration;

use serde_json::Value;

use crate::exit::{self, Failure};
use sidelock_config::inert_text;
use sidelock_views::problem::ProblemCode;

/// The cluster to which a node refers for a lock.
#[derive(Debug, Clone, PartialEq, Eq, serde::Deserialize)]
pub struct ServingCluster {
    pub cluster: String,
    pub addresses: Vec<String>,
}

/// Why a request did not succeed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClientError {
    /// There was no connection, so the server has not received the request.
    NotConnected(String),
    /// No response. The server may have processed the request all the same.
    Unreachable(String),
    /// The response is not from the expected kind of server: a wrong port, a proxy or another service.
    WrongServer(String),
    /// A problem document (RFC 9457).
    Problem {
        /// Such as `lock-held`.
        code: String,
        detail: String,
        /// When the server suggests to try again.
        retry_after: Option<Duration>,
        /// Only with `wrong-cluster`.
        served_by: Option<Box<ServingCluster>>,
    },
}

impl ClientError {
    /// The code of the problem document, or an empty text.
    pub fn code(&self) -> &str {
        match self {
            Self::NotConnected(_) | Self::Unreachable(_) | Self::WrongServer(_) => "",
            Self::Problem { code, .. } => code,
        }
    }

    pub fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::NotConnected(_) | Self::Unreachable(_) | Self::WrongServer(_) => None,
            Self::Problem { retry_after, .. } => *retry_after,
        }
    }

    /// Whether the server has refused the request, and would do so again.
    pub fn is_refusal(&self) -> bool {
        let mut codes = ProblemCode::SIDECAR
            .iter()
            .chain(ProblemCode::OTHER_SERVERS);
        codes.any(|it| it.as_str() == self.code() && it.status().is_client_error())
    }

    /// Whether the server does not know the method, a field or a parameter.
    pub(crate) fn is_unknown_request(&self) -> bool {
        matches!(self, Self::Problem { code, detail, .. }
            if code == "method-not-allowed" || code == "invalid-request" && detail.starts_with("unknown "))
    }

    /// Whether another node may be able to answer, or this one later.
    pub fn is_node_unavailable(&self) -> bool {
        self.is_outage() || self.code() == "not-ready"
    }

    /// Whether no server can decide at the moment. A later attempt may succeed.
    pub fn is_outage(&self) -> bool {
        match self {
            Self::NotConnected(_) | Self::Unreachable(_) => true,
            Self::WrongServer(_) => false,
            Self::Problem { code, .. } => matches!(
                code.as_str(),
                "no-quorum"
                    | "core-unreachable"
                    | "credentials-refused"
                    | "delegate-unreachable"
                    | "jeopardy"
                    | "session-lost"
                    | "draining"
                    | "overloaded"
                    | "partial-change"
            ),
        }
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        let outage = error.is_node_unavailable();
        match error {
            ClientError::NotConnected(text)
            | ClientError::Unreachable(text)
            | ClientError::WrongServer(text) => Self::unavailable(text),
            ClientError::Problem { code, detail, .. } => {
                let exit_code = match code.as_str() {
                    _ if outage => exit::UNAVAILABLE,
                    "invalid-request" => exit::USAGE,
                    _ => exit::FAILED,
                };
                Self::new(exit_code, inert_text::escape(&format!("{code}: {detail}")))
            }
        }
    }
}

pub(crate) fn parse_problem(value: Value) -> Option<ClientError> {
    #[derive(serde::Deserialize)]
    struct ProblemDocument {
        code: String,
        detail: Option<String>,
        title: Option<String>,
        retry_after_ms: Option<u64>,
        #[serde(flatten)]
        served_by: Option<ServingCluster>,
    }
    let problem: ProblemDocument = serde_json::from_value(value).ok()?;
    let detail = problem.detail.or(problem.title);
    Some(ClientError::Problem {
        code: problem.code,
        detail: detail.unwrap_or_else(|| "no detail".to_owned()),
        retry_after: problem.retry_after_ms.map(Duration::from_millis),
        served_by: problem.served_by.map(Box::new),
    })
}
