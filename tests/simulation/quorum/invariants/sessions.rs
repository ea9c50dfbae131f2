//! The cluster never ends a session while its sidecar may still rely on it.

use sidelock::platform::clock::Instant;
use sidelock::sidecar::lock_manager::state::LockManager;
use sidelock::table::Table;
use sidelock::table::id::SessionId;

/// The session that this sidecar may rely on now.
pub fn relied_on(manager: &LockManager, now: Instant) -> Option<SessionId> {
    let view = manager.mode_view(now);
    let session = view.sessions.first()?;
    let id = session.session_id.map(SessionId)?;
    (!session.safe_for.is_zero()).then_some(id)
}

/// `relied_on` has the number of each pod and its session, and `table` is the newest lock table of all nodes.
pub fn check(relied_on: &[(usize, SessionId)], table: &Table) -> Result<(), String> {
    let ended = relied_on
        .iter()
        .find(|(_, session)| table.session(*session).is_none());
    match ended {
        None => Ok(()),
        Some((pod, session)) => Err(format!(
            "pod {pod} may still rely on session {session}, but the cluster has ended it"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_a_session_in_use_is_an_error() {
        check(&[], &Table::default()).expect("no session is in use");
        check(&[(0, SessionId(1))], &Table::default()).expect_err("the session has ended");
    }
}
