//! The web page `/ui`, and the event stream that keeps it up to date.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::response::Response;
use futures::future::{join, join_all};
use serde_json::{Map, Value, json};
use tokio::time::timeout;

use crate::context::AppState;
use crate::responses::mode::freshness_of;
use crate::responses::sidecar::{ModeBody, StatusBody};
use sidelock_config::limits;
use sidelock_http::locks::overview_panels;
use sidelock_http::server::ClientConnection;
use sidelock_sidecar::service::{Consistency, Unavailable};
use sidelock_ui as ui;
use sidelock_views::consents::ConsentList;
use sidelock_views::problem::{Problem, ProblemCode};

const CONSENTS_TIMEOUT: Duration = Duration::from_secs(1);

/// Serves `/ui` and the files below it.
pub(crate) async fn get_file(request: Request) -> Result<Response, Problem> {
    ui::file_response(request.uri().path()).ok_or_else(|| {
        let detail = "there is no such page; the web page is at /ui";
        Problem::new(ProblemCode::NotFound, detail)
    })
}

/// Serves `/ui/live`: an event with the whole overview every second.
pub(crate) async fn stream_overview(
    State(state): State<Arc<AppState>>,
    request: Request,
) -> Result<Response, Problem> {
    let Ok(permit) = Arc::clone(&state.page_permits).try_acquire_owned() else {
        let detail = format!(
            "{} pages are open, which is the maximum; close one",
            limits::LIVE_PAGES_MAX
        );
        let problem = Problem::new(ProblemCode::Overloaded, detail);
        return Err(problem.with_retry_after(Duration::from_secs(10)));
    };
    let shutdown = ClientConnection::of(&request).shutdown_token();
    drop(request);
    let closing = shutdown.cancelled_owned();
    Ok(ui::overview_stream(permit, closing, move || {
        let state = Arc::clone(&state);
        async move { overview(&state).await }
    }))
}

/// Everything that the page shows. What the cluster does not answer now is absent.
async fn overview(state: &AppState) -> Value {
    let sidecar = &state.sidecar;
    let mut overview = Map::new();
    overview.insert("version".into(), env!("CARGO_PKG_VERSION").into());
    let mode = sidecar.mode_view();
    overview.insert("mode".into(), json!(ModeBody::from(&mode)));
    let status = sidecar.status();
    overview.insert(
        "status".into(),
        json!(StatusBody::new(&status, sidecar.memory_budget())),
    );
    let results = overview_panels().map(|panel| async move {
        let read = sidecar.read_any(panel.query.clone(), Consistency::Available);
        let read = match read.await {
            Err(Unavailable::Forbidden(_)) => return Some(("forbidden".to_owned(), true.into())),
            read => read.ok()?,
        };
        let freshness = freshness_of(&read, sidecar.current_mode());
        Some((panel.key.to_owned(), panel.json(freshness, read.value)))
    });
    let (results, consents) = join(join_all(results), pending_consents(state)).await;
    overview.extend(results.into_iter().flatten());
    overview.extend(consents.map(|consents| ("consents".to_owned(), consents)));
    Value::Object(overview)
}

/// The claims that await the consent of this sidecar's identity.
async fn pending_consents(state: &AppState) -> Option<Value> {
    // Without a quorum, the other panels must not wait for this one.
    let read = state.sidecar.consents(Consistency::Available);
    let read = timeout(CONSENTS_TIMEOUT, read).await.ok()?.ok()?;
    let list = ConsentList::new(&read.value).without(&read.missing_clusters);
    Some(json!(list))
}
