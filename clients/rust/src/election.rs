//! Leader election: the leader is the holder of a lock.

use std::future::Future;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::sleep;

use crate::hold::Hold;
use crate::session::Session;
use crate::sidecar::{in_time, locked, segment, Events, Sidecar};
use crate::{Client, Holder, Lock, LockError, Request, FOREVER};

const RECONNECT_PAUSE: Duration = Duration::from_millis(200);

/// One candidate or observer of an election; see [`Client::election`].
#[derive(Debug)]
pub struct Election {
    client: Client,
    lock: String,
    term: Mutex<Option<(Arc<Session>, Arc<Hold>)>>,
}

impl Election {
    pub(crate) fn new(client: Client, lock: String) -> Self {
        Self { client, lock, term: Mutex::default() }
    }

    /// Waits until you lead. Others can read `value`, such as your address. You lead until the lock is lost, released or dropped.
    #[track_caller]
    pub fn campaign(&self, value: &str) -> impl Future<Output = Result<Lock, LockError>> + Send + '_ {
        let lock = self.client.lock(Request::new(&self.lock).value(value).wait(FOREVER));
        async move {
            let lock = lock.await?;
            *locked(&self.term) = Some((lock.session.clone(), lock.hold.clone()));
            Ok(lock)
        }
    }

    /// Releases the lock of your last campaign. Not an error if you do not lead.
    pub async fn resign(&self) -> Result<(), LockError> {
        let Some((session, hold)) = locked(&self.term).clone() else { return Ok(()) };
        match session.release(&hold, false).await {
            Err(error) if error.reason.is_none() => Err(error),
            _ => Ok(()),
        }
    }

    /// The present leader.
    pub async fn leader(&self) -> Result<Option<Holder>, LockError> {
        Ok(self.client.read(&self.lock).await?.holders.into_iter().next())
    }

    /// Follows who leads, on a connection of its own.
    pub fn observe(&self) -> Observer {
        let path = format!("/v1/locks/{}/events", segment(&self.lock));
        Observer { sidecar: self.client.sidecar.clone(), path, events: None, reported: None }
    }
}

/// See [`Election::observe`].
#[derive(Debug)]
pub struct Observer {
    sidecar: Sidecar,
    path: String,
    events: Option<Events>,
    reported: Option<Option<Holder>>,
}

impl Observer {
    /// First the present leader, then each change; `None` while nobody leads. Waits through outages, and can miss a short term.
    /// Dropping the future loses nothing.
    pub async fn next(&mut self) -> Result<Option<Holder>, LockError> {
        loop {
            let Some(events) = &mut self.events else {
                match in_time(self.sidecar.events(&self.path)).await {
                    Err(error) if error.retryable => sleep(RECONNECT_PAUSE).await,
                    events => self.events = Some(events?),
                }
                continue;
            };
            let Some(lock) = events.next().await else {
                self.events = None;
                sleep(RECONNECT_PAUSE).await;
                continue;
            };
            let leader = lock["holders"].as_array().map(|holders| holders.first().map(Holder::of));
            if leader.is_some() && leader != self.reported {
                self.reported.clone_from(&leader);
                return Ok(leader.flatten());
            }
        }
    }
}
