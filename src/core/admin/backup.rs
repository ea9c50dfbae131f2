//! Backups: copies of the lock table that a node writes while it works, or from which it forms a cluster.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, HeaderValue, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post, put};
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use utoipa::OpenApi;

use super::authorization::authorize_change;
use super::context::{AdminContext, AdminState};
use super::problem::unavailable;
use crate::auth::rules::Right;
use crate::backup::export::{BackupStream, start_backup};
use crate::backup::first_state::ReceiveError;
use crate::backup::last_success::RecoveryTask;
use sidelock_config::limits;
use sidelock_http::json::NO_CONTENT;
use sidelock_http::route::{ResponseFormat, Route};
use sidelock_tls::connection::ConnectionInfo;
use sidelock_views::backup::{BackupHeaders, RESTORE_PATH};
use sidelock_views::problem::{Problem, ProblemCode};

/// How long a request waits for another backup to end. The command line waits 30 s for the first byte.
const TURN_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) fn routes() -> Vec<Route<AdminContext>> {
    vec![
        ("/v1/backup", ResponseFormat::Any, get(get_backup)),
        (
            "/v1/backup/drilled",
            ResponseFormat::Json,
            post(record_drill),
        ),
        (RESTORE_PATH, ResponseFormat::Json, put(put_backup)),
    ]
}

#[derive(OpenApi)]
#[openapi(paths(get_backup, record_drill, put_backup))]
pub(super) struct Operations;

/// Record a successful drill
///
/// `sidelock drill` reports that it has restored a backup of this node. The metric
/// `sidelock_drill_last_success_seconds` shows the time. Needs the right `admin`.
#[utoipa::path(
    post, path = "/v1/backup/drilled", operation_id = "recordDrill", tag = "backup",
    responses((status = 204, description = "The time is recorded")),
)]
async fn record_drill(
    State(admin): AdminState,
    caller: Option<Extension<ConnectionInfo>>,
) -> Result<Response, Problem> {
    authorize_change(&admin, caller.as_deref(), (Right::Admin, ""))?;
    let storage = admin.local_node.storage();
    let dir = storage.dir().to_owned();
    let recorded = match storage.check_not_hung() {
        Ok(()) => {
            storage
                .write_file(move || RecoveryTask::Drill.record_success(&dir))
                .await
        }
        hung => hung,
    };
    recorded.map_err(|error| unavailable(ProblemCode::NotReady, error))?;
    Ok(NO_CONTENT.into_response())
}

/// Send the backup from which a new cluster forms
///
/// For a node with `--await-restore` and an empty data directory. The cluster forms when all its nodes have the same backup.
/// Needs the right `admin`.
#[utoipa::path(
    put, path = "/v1/backup/restore", operation_id = "restoreBackup", tag = "backup",
    request_body(description = "The backup file", content_type = "application/octet-stream"),
    responses(
        (status = 204, description = "The backup is complete, and the node keeps it"),
        (status = 409, description = "membership-conflict"),
    ),
)]
async fn put_backup(
    State(admin): AdminState,
    caller: Option<Extension<ConnectionInfo>>,
    body: Body,
) -> Result<Response, Problem> {
    authorize_change(&admin, caller.as_deref(), (Right::Admin, ""))?;
    let node = &admin.local_node;
    let chunks = body.into_data_stream().timeout(limits::BODY_READ_TIMEOUT);
    let chunks = chunks.map(|chunk| chunk?.map_err(io::Error::other));
    let received = match node.awaits_backup() {
        true => node.config().first_state.receive(chunks).await,
        false => Err(ReceiveError::NotAwaited),
    };
    let Err(error) = received else {
        return Ok(NO_CONTENT.into_response());
    };
    let problem = match error {
        ReceiveError::NotAwaited => {
            Problem::new(ProblemCode::MembershipConflict, error.to_string())
        }
        ReceiveError::Busy | ReceiveError::Io(_) => unavailable(ProblemCode::NotReady, error),
        ReceiveError::Unusable(_) => Problem::invalid(error.to_string()),
    };
    // The rest of the body may be unread.
    Err(problem.with_header(header::CONNECTION, HeaderValue::from_static("close")))
}

/// Download a backup
///
/// A node writes one backup at a time, and lets the next request wait for up to 20 s. A backup contains the ids and values of all claims, so reading it needs the
/// right `admin`, and `read` on all locks.
#[utoipa::path(
    get, path = "/v1/backup", operation_id = "getBackup", tag = "backup",
    params(("drill" = inline(Option<bool>), Query, description = "True if the file will not be kept. It then does not count as the last backup")),
    responses((status = 200, description = "The backup file", content_type = "application/octet-stream", headers(
        ("Sidelock-Index" = u64, description = "The last log index in the backup"),
        ("Sidelock-Revision" = u64, description = "The revision of the lock table"),
        ("Sidelock-Locks" = u64, description = "The number of locks"),
        ("Sidelock-Sessions" = u64, description = "The number of sessions"),
        ("Sidelock-Confirmed" = bool, description = "Whether a quorum has confirmed that the node was up to date"),
    ))),
)]
async fn get_backup(
    State(admin): AdminState,
    uri: Uri,
    caller: Option<Extension<ConnectionInfo>>,
) -> Result<Response, Problem> {
    authorize_change(&admin, caller.as_deref(), (Right::Admin, ""))?;
    let table = admin.table()?;
    let permit = Arc::clone(&admin.backup_permit).acquire_owned();
    let permit = tokio::time::timeout(TURN_TIMEOUT, permit).await;
    let permit = permit.map_err(|_elapsed| {
        let text = "this node is writing another backup: try again when it is complete";
        unavailable(ProblemCode::NotReady, text)
    })?;
    // Released nodes ignore all parameters, so unknown ones are no error.
    let is_drill = uri
        .query()
        .unwrap_or_default()
        .split('&')
        .any(|it| it == "drill=true");
    let purpose = match is_drill {
        true => RecoveryTask::Drill,
        false => RecoveryTask::Backup,
    };
    let backup = start_backup(admin.local_node.storage(), &table, purpose).await;
    let backup = backup.map_err(|error| unavailable(ProblemCode::NotReady, error))?;
    let headers = headers(&backup);
    let chunks = ReceiverStream::new(backup.chunks).map(move |chunk| {
        let _held = &permit;
        chunk
    });
    Ok((headers, Body::from_stream(chunks)).into_response())
}

/// What the backup contains, for those who write it to a pipe.
fn headers(backup: &BackupStream) -> HeaderMap {
    let end = &backup.end;
    let described = BackupHeaders {
        index: end.index,
        revision: end.revision,
        locks: end.locks,
        sessions: end.sessions,
        is_confirmed: backup.is_confirmed,
    };
    let mut headers = described.to_map();
    headers.insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("application/octet-stream"),
    );
    headers
}
