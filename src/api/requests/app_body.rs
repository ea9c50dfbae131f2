//! The part of a claim in which an app describes itself.

use std::sync::Arc;

use utoipa::ToSchema;

use super::action_bodies::number_in;
use sidelock_http::json_object;
use sidelock_http::json_object::WholeNumber;
use sidelock_table::claim::AppInfo;
use sidelock_views::problem::Problem;

/// The code that makes a claim. Locks, deadlocks and the history show it to people. Texts are cut after 128 bytes.
#[derive(Debug, Default, ToSchema)]
#[schema(as = AppRequest)]
pub struct AppRequestBody {
    /// The name of the service.
    #[schema(nullable = false)]
    pub service: Option<String>,
    /// The name of the program.
    #[schema(nullable = false)]
    pub program: Option<String>,
    /// The process id.
    #[schema(nullable = false, value_type = Option<u64>, maximum = 4294967295_i64)]
    pub pid: Option<WholeNumber>,
    /// The thread or task.
    #[schema(nullable = false)]
    pub thread: Option<String>,
    /// The place in the source code.
    #[schema(nullable = false)]
    pub call_site: Option<String>,
}

json_object!(AppRequestBody {
    service,
    program,
    pid,
    thread,
    call_site
});

/// `None` if the request says nothing.
pub(crate) fn parse_app(
    body: AppRequestBody,
    is_candidate: bool,
) -> Result<Option<Arc<AppInfo>>, Problem> {
    let text = |text: Option<String>| AppInfo::text(&text.unwrap_or_default());
    let pid = number_in("app.pid", body.pid, (0, u32::MAX.into()))?;
    let app = AppInfo {
        service: text(body.service),
        program: text(body.program),
        pid: u32::try_from(pid.unwrap_or(0)).expect("checked to fit"),
        thread: text(body.thread),
        call_site: text(body.call_site),
        is_candidate,
    };
    Ok((app != AppInfo::default()).then(|| Arc::new(app)))
}
