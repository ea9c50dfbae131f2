//! Reads request bodies: JSON, with limits of size and time, for every HTTP server in this program.

use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, header};
use bytes::Bytes;
use http_body_util::{BodyExt, LengthLimitError, Limited};

use sidelock_config::limits;
use sidelock_config::text_file::BYTE_ORDER_MARK;
use sidelock_views::problem::{Problem, ProblemCode};

/// Reads the body of a request that must have one.
pub async fn read_body(request: Request) -> Result<Bytes, Problem> {
    let (parts, body) = request.into_parts();
    check_content_type(&parts.headers)?;
    collect_body(body, limits::BODY_BYTES_MAX, limits::BODY_READ_TIMEOUT).await
}

/// Reads the body of a request that may have none.
pub async fn read_optional_body(request: Request) -> Result<Bytes, Problem> {
    let (parts, body) = request.into_parts();
    let bytes = collect_body(body, limits::BODY_BYTES_MAX, limits::BODY_READ_TIMEOUT).await?;
    if !bytes.is_empty() {
        check_content_type(&parts.headers)?;
    }
    Ok(bytes)
}

/// Accepts only uncompressed JSON.
pub fn check_content_type(headers: &HeaderMap) -> Result<(), Problem> {
    let unsupported = |detail: &'static str| {
        let accept = HeaderValue::from_static("application/json");
        let problem = Problem::new(ProblemCode::UnsupportedMediaType, detail);
        Err(problem.with_header(header::ACCEPT, accept))
    };
    let content_type = headers
        .get(header::CONTENT_TYPE)
        .and_then(|value| value.to_str().ok());
    let media_type = content_type.and_then(|value| value.split(';').next());
    if !media_type.is_some_and(|name| name.trim().eq_ignore_ascii_case("application/json")) {
        return unsupported("send the header `Content-Type: application/json`");
    }
    match headers.get(header::CONTENT_ENCODING) {
        Some(encoding) if encoding != "identity" => {
            unsupported("send the body uncompressed, without the header `Content-Encoding`")
        }
        _ => Ok(()),
    }
}

/// Reads a whole body of any type, without the byte order mark that it may have from a file.
pub async fn collect_body(
    body: Body,
    bytes_max: usize,
    timeout: Duration,
) -> Result<Bytes, Problem> {
    let too_large = || {
        let detail = format!("the body may have at most {bytes_max} bytes; send less");
        Err(Problem::new(ProblemCode::TooLarge, detail))
    };
    // Known from `Content-Length`, before the body arrives.
    if body.size_hint().lower() > bytes_max as u64 {
        return too_large();
    }
    let mut body = Limited::new(body, bytes_max);
    // The chunks are copied. Each would keep a whole buffer of the connection alive, however short it is.
    let collected = async {
        let mut bytes = Vec::new();
        while let Some(frame) = body.frame().await {
            bytes.extend_from_slice(&frame?.into_data().unwrap_or_default());
        }
        Ok::<_, axum::BoxError>(Bytes::from(bytes))
    };
    match tokio::time::timeout(timeout, collected).await {
        Ok(Ok(body)) if body.starts_with(BYTE_ORDER_MARK) => {
            Ok(body.slice(BYTE_ORDER_MARK.len()..))
        }
        Ok(Ok(body)) => Ok(body),
        Ok(Err(error)) if error.is::<LengthLimitError>() => too_large(),
        Ok(Err(_)) => Err(Problem::invalid(
            "the body is incomplete, or its chunks are malformed",
        )),
        Err(_elapsed) => Err(Problem::new(
            ProblemCode::Timeout,
            format!("the body did not arrive within {timeout:?}; send the request again"),
        )),
    }
}
