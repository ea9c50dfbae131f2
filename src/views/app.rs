//! JSON of the code that has made a claim.

use serde::Serialize;
use utoipa::ToSchema;

use sidelock_table::claim::AppInfo;

/// The code that has made a claim, as it describes itself.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = App)]
pub struct AppBody<'a> {
    /// The name of the service.
    #[serde(skip_serializing_if = "str::is_empty")]
    #[schema(required = false, example = "billing")]
    service: &'a str,
    /// The name of the program.
    #[serde(skip_serializing_if = "str::is_empty")]
    #[schema(required = false, example = "worker.py")]
    program: &'a str,
    /// The process id.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false, example = 4242)]
    pid: Option<u64>,
    /// The thread or task.
    #[serde(skip_serializing_if = "str::is_empty")]
    #[schema(required = false, example = "Thread-1")]
    thread: &'a str,
    /// The place in the source code.
    #[serde(skip_serializing_if = "str::is_empty")]
    #[schema(required = false, example = "jobs.py:17")]
    call_site: &'a str,
}

impl<'a> AppBody<'a> {
    pub fn of(app: Option<&'a AppInfo>) -> Option<Self> {
        let AppInfo {
            service,
            program,
            pid,
            thread,
            call_site,
        } = app?;
        Some(Self {
            service,
            program,
            pid: (*pid > 0).then_some(u64::from(*pid)),
            thread,
            call_site,
        })
    }
}
