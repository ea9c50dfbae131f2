//! Leader election: the leader is the holder of a lock.

use std::future::Future;
use std::panic::Location;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use crate::events::Events;
use crate::hold::Hold;
use crate::http::segment;
use crate::mutex::locked;
use crate::race::race;
use crate::real_time::sleep;
use crate::session::Session;
use crate::sidecar::in_time;
use crate::warning::RareWarning;
use crate::{Client, Holder, Lock, LockError, Request, FOREVER};

const RECONNECT_PAUSE: Duration = Duration::from_millis(200);

static BROKEN_OBSERVER: RareWarning = RareWarning::new();

/// One candidate or observer of an election; see [`Client::election`].
#[derive(Debug)]
pub struct Election {
    client: Client,
    lock: String,
    terms: Mutex<Vec<Term>>,
}

/// One campaign, and the lead that it wins.
#[derive(Debug, Clone)]
struct Term {
    /// Weak, so that an election that has ended keeps no thread. Without a session, the claim has ended.
    session: Weak<Session>,
    hold: Arc<Hold>,
    is_async_release: bool,
}

impl Term {
    /// Does not rely on the campaign's future, which the caller may not be polling meanwhile.
    async fn end(&self) -> Result<(), LockError> {
        let Some(session) = self.session.upgrade() else { return Ok(()) };
        if !self.hold.is_granted() {
            session.withdraw(&self.hold.claim_id()).await;
            return Ok(());
        }
        match session.release(&self.hold, self.is_async_release).await {
            Err(error) if error.reason.is_none() => Err(error),
            _ => Ok(()),
        }
    }
}

impl Election {
    pub(crate) fn new(client: Client, lock: String) -> Self {
        Self { client, lock, terms: Mutex::default() }
    }

    /// Waits until you lead. Others can read `value`, such as your address. You lead until the lock is lost, released or dropped,
    /// or until you resign. A second campaign leaves the first one alone, and waits behind it.
    #[track_caller]
    pub fn campaign(&self, value: &str) -> impl Future<Output = Result<Lock, LockError>> + Send + '_ {
        self.run_campaign(self.request(value), Location::caller())
    }

    /// As [`Self::campaign`], with options: `|request| request.priority(5)`. Without `wait`, there is no time limit. A request
    /// for another lock, or one that is shared, durable or re-entrant, fails with `invalid-request`.
    #[track_caller]
    pub fn campaign_with(
        &self,
        value: &str,
        options: impl FnOnce(Request) -> Request,
    ) -> impl Future<Output = Result<Lock, LockError>> + Send + '_ {
        self.run_campaign(options(self.request(value)), Location::caller())
    }

    fn request(&self, value: &str) -> Request {
        Request::new(&self.lock).value(value).wait(FOREVER)
    }

    async fn run_campaign(&self, request: Request, call_site: &Location<'_>) -> Result<Lock, LockError> {
        if request.is_durable() || request.is_reentrant || request.locks() != Request::new(&self.lock).locks() {
            let detail = "a campaign claims the election's lock exclusively, and is neither durable nor re-entrant";
            return Err(LockError::new("invalid-request", detail, false));
        }
        let is_async_release = request.is_async_release;
        let acquisition = self.client.acquisition(Request { is_candidate: true, ..request }, call_site)?;
        let (session, hold) = acquisition.claim();
        {
            let mut terms = locked(&self.terms);
            terms.retain(|term| !term.hold.is_left());
            terms.push(Term { session, hold: hold.clone(), is_async_release });
        }
        let withdrawn = || LockError::new("campaign-withdrawn", "the candidate has resigned", false);
        let withdrawal = async {
            hold.stopped().await;
            Err(withdrawn())
        };
        match race(withdrawal, acquisition.run()).await {
            _ if hold.is_stopped() => Err(withdrawn()),
            result => result,
        }
    }

    /// Gives up the lead: [`Lock::lost`] completes with the reason `resigned`, and then the lock is released. A campaign that
    /// waits fails with `campaign-withdrawn`. Not an error if you do not lead, and you can campaign again.
    pub async fn resign(&self) -> Result<(), LockError> {
        let mut terms = locked(&self.terms).clone();
        terms.retain(|term| !term.hold.is_released());
        terms.iter().for_each(|term| term.hold.stop("resigned"));
        // The newest first, or a release would grant the lock to a campaign that is about to be withdrawn.
        let mut result = Ok(());
        for term in terms.iter().rev() {
            result = result.and(term.end().await);
        }
        result
    }

    /// The present leader.
    pub async fn leader(&self) -> Result<Option<Holder>, LockError> {
        Ok(self.client.read(&self.lock).await?.holders.into_iter().next())
    }

    /// Follows who leads, on a connection of its own.
    pub fn observe(&self) -> Observer {
        let path = format!("/v1/locks/{}/events", segment(&self.lock));
        Observer { client: self.client.clone(), path, events: None, reported: None }
    }
}

/// See [`Election::observe`].
#[derive(Debug)]
pub struct Observer {
    client: Client,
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
                match in_time(self.client.sidecar()?.events(&self.path, "")).await {
                    Err(error) if error.is_worth_repeating() => sleep(RECONNECT_PAUSE).await,
                    events => self.events = Some(events?),
                }
                continue;
            };
            let Some(lock) = events.next().await else {
                self.events = None;
                let url = &self.client.sidecar()?.url;
                BROKEN_OBSERVER.warn(format_args!("an observer's connection to {url} broke; reconnecting"));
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
