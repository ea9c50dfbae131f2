//! JSON of the code that has made a claim.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use sidelock_table::claim::AppInfo;

/// The code that has made a claim, as it describes itself.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize, ToSchema)]
#[schema(as = App)]
pub struct AppBody<'a> {
    /// The name of the service.
    #[serde(default, skip_serializing_if = "str::is_empty")]
    #[schema(required = false, example = "billing")]
    pub service: &'a str,
    /// The name of the program.
    #[serde(default, skip_serializing_if = "str::is_empty")]
    #[schema(required = false, example = "worker.py")]
    pub program: &'a str,
    /// The process id.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false, example = 4242)]
    pub pid: Option<u64>,
    /// The thread or task.
    #[serde(default, skip_serializing_if = "str::is_empty")]
    #[schema(required = false, example = "Thread-1")]
    pub thread: &'a str,
    /// The place in the source code.
    #[serde(default, skip_serializing_if = "str::is_empty")]
    #[schema(required = false, example = "jobs.py:17")]
    pub call_site: &'a str,
    /// True for a candidate in an election (`Prefer: candidate`); absent otherwise. A candidate that waits is a standby.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schema(required = false)]
    pub candidate: bool,
}

impl<'a> AppBody<'a> {
    /// `worker.py[4242]`.
    pub fn process(&self) -> String {
        match self.pid {
            Some(pid) => format!("{}[{pid}]", self.program),
            None => self.program.to_owned(),
        }
    }

    pub fn of(app: Option<&'a AppInfo>) -> Option<Self> {
        let AppInfo {
            service,
            program,
            pid,
            thread,
            call_site,
            is_candidate,
        } = app?;
        Some(Self {
            service,
            program,
            pid: (*pid > 0).then_some(u64::from(*pid)),
            thread,
            call_site,
            candidate: *is_candidate,
        })
    }
}
