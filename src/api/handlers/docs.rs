//! Swagger UI below `/docs`. Its files are compiled into the program, compressed.

use std::io::Read as _;
use std::sync::{Arc, LazyLock};

use axum::extract::Request;
use axum::http::{HeaderValue, header};
use axum::response::{IntoResponse, Response};
use flate2::bufread::GzDecoder;
use utoipa_swagger_ui::{Config, SwaggerFile};

use sidelock_views::problem::{Problem, ProblemCode};

static CONFIG: LazyLock<Arc<Config<'static>>> = LazyLock::new(|| {
    Arc::new(
        Config::new(["/openapi.json"])
            .validator_url("none")
            .try_it_out_enabled(true),
    )
});

pub(crate) async fn get_swagger_ui(request: Request) -> Result<Response, Problem> {
    let path = request.uri().path();
    let path = path
        .strip_prefix("/docs")
        .unwrap_or(path)
        .trim_start_matches('/');
    let Ok(Some(file)) = utoipa_swagger_ui::serve(path, CONFIG.clone()) else {
        let detail = "there is no such page; the documentation starts at /docs";
        return Err(Problem::new(ProblemCode::NotFound, detail));
    };
    let content_type = [(header::CONTENT_TYPE, file.content_type.clone())];
    // The largest file has 1.5 MB, and this thread also renews leases.
    let bytes = tokio::task::spawn_blocking(move || decompress(file)).await;
    let bytes = bytes.expect("decompressing does not panic");
    if !path.is_empty() {
        return Ok((content_type, bytes).into_response());
    }
    // The page is served at `/docs` too, where its relative links would miss the folder.
    let html = String::from_utf8_lossy(&bytes)
        .replace("=\"./", "=\"/docs/")
        .replace("=\"index.css", "=\"/docs/index.css");
    let mut response = (content_type, html).into_response();
    let policy = "default-src 'self'; style-src 'self' 'unsafe-inline'; img-src 'self' data:";
    response.headers_mut().insert(
        header::CONTENT_SECURITY_POLICY,
        HeaderValue::from_static(policy),
    );
    Ok(response)
}

fn decompress(file: SwaggerFile) -> Vec<u8> {
    if !file.gzpipped {
        return file.bytes.into_owned();
    }
    let mut bytes = Vec::new();
    let read = GzDecoder::new(&*file.bytes).read_to_end(&mut bytes);
    read.expect("the build has compressed this file");
    bytes
}
