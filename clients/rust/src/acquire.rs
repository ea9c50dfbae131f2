//! Takes a lock. However the call ends, the caller has the lock or nobody has.

use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use serde_json::{json, Value};

use crate::claim_request::{ClaimRequest, Failure, Grant};
use crate::client_stream::ClientStream;
use crate::hold::{duration, Hold};
use crate::keeper_thread::CallGuard;
use crate::outage::{is_outage, Outage, FINAL_CODES};
use crate::race::race;
use crate::real_time::sleep;
use crate::session::{random_id, Session};
use crate::sidecar::RETRY;
use crate::{test_servers, Lock, LockError, Request};

/// How often an old grant is refreshed. Near the end of a longest hold, every grant is.
const REFRESHES_MAX: usize = 3;

/// One call for a lock, which may need several requests.
pub(crate) struct Acquisition {
    session: Arc<Session>,
    hold: Arc<Hold>,
    request: Arc<ClaimRequest>,
    /// Of the last request. Stays open for its outcome, even if the session has retired it.
    stream: Option<Arc<ClientStream>>,
    /// Whether the sidecar may have a claim that the app does not know of.
    is_in_doubt: bool,
    outage: Outage,
    is_granted: bool,
    is_async_release: bool,
    _call: CallGuard,
}

impl Acquisition {
    pub(crate) fn new(session: Arc<Session>, request: Request, headers: String) -> Self {
        let hold = Arc::new(Hold::new(&random_id()));
        session.register(&hold, request.is_durable());
        Self {
            hold,
            request: Arc::new(ClaimRequest::new(session.pool.clone(), request.body, headers)),
            stream: None,
            is_in_doubt: false,
            outage: Outage::default(),
            is_granted: false,
            is_async_release: request.is_async_release,
            _call: session.keeper_thread.begin_call(),
            session,
        }
    }

    pub(crate) fn claim(&self) -> (Weak<Session>, Arc<Hold>) {
        (Arc::downgrade(&self.session), self.hold.clone())
    }

    /// Boxed, because nested blocks would otherwise get very large. The future's type is hidden, because its depth would count
    /// against the `recursion_limit` of an app that needs it to be `Send`.
    pub(crate) fn run(self) -> Pin<Box<dyn Future<Output = Result<Lock, LockError>> + Send>> {
        match test_servers::end_of_test(&self.session.pool.sidecar.url) {
            Some(end) => Box::pin(race(end, Box::pin(self.acquire()))),
            None => Box::pin(self.acquire()),
        }
    }

    async fn acquire(mut self) -> Result<Lock, LockError> {
        let mut grant = self.request_until_decided().await?;
        for _ in 0..REFRESHES_MAX {
            if !grant.is_old() {
                break;
            }
            grant = match self.refresh().await {
                Some(fresh) => fresh,
                None => self.request_again().await?,
            };
        }
        if grant.claim["state"] != "granted" {
            return Err(LockError::unreachable("the answer has no grant: is this a sidecar?"));
        }
        self.hold.extend(grant.asked, &grant.claim["safe_for_ms"]);
        match grant.claim["durable"] == true {
            true => self.session.unregister(&self.hold.claim_id()),
            false => self.session.keep(&self.hold, self.stream.as_ref().map(|it| &*it.client_id)),
        }
        self.is_granted = true;
        let lock = Lock::new(self.session.clone(), self.hold.clone(), &grant.claim, grant.claim["durable"] == true);
        Ok(lock.with_async_release(self.is_async_release))
    }

    /// Learns the deadline by a renewal, which a full sidecar of any release admits. A durable renewal costs a commit, so for
    /// such a claim a read comes first.
    async fn refresh(&self) -> Option<Grant> {
        let is_safe = |claim: &Value| {
            claim["state"] == "granted" && !duration(&claim["safe_for_ms"]).is_zero() && self.hold.loss().is_none()
        };
        if self.request.is_durable() {
            let read = self.session.pool.ask_deadline(format!("GET /v1/claims/{}", self.hold.claim_id()), None).await;
            if let Some((claim, asked)) = read.ok().filter(|(claim, _)| is_safe(claim)) {
                return Some(Grant { claim, asked });
            }
        }
        self.renew().await.ok().filter(|grant| is_safe(&grant.claim))
    }

    /// Renewals begin when the app has read the grant. If its runtime was blocked for a lease before that, it claims anew.
    async fn request_again(&mut self) -> Result<Grant, LockError> {
        match self.request_until_decided().await {
            Err(error) if error.is_expired() => {
                self.replace_claim();
                self.request_until_decided().await
            }
            grant => grant,
        }
    }

    fn replace_claim(&mut self) {
        self.give_back();
        self.hold.replace_claim(&random_id());
        self.is_in_doubt = false;
        self.session.register(&self.hold, self.request.is_durable());
    }

    fn give_back(&self) {
        match self.is_in_doubt {
            true => self.session.cancel(self.hold.claim_id()),
            false => self.session.unregister(&self.hold.claim_id()),
        }
    }

    /// Repeats the request during an outage, while the wait lasts.
    async fn request_until_decided(&mut self) -> Result<Grant, LockError> {
        loop {
            let was_in_doubt = self.is_in_doubt;
            let pause = match self.request().await {
                Ok(grant) => match self.hold.loss().filter(is_outage) {
                    Some(loss) => self.pause(loss, true)?,
                    None => return Ok(grant),
                },
                Err(Failure::Unsent(error)) => {
                    self.is_in_doubt = was_in_doubt;
                    self.pause(error, false)?
                }
                Err(Failure::Put(error)) => self.prepare_repeat(error, was_in_doubt)?,
                Err(Failure::Other(error)) => self.pause(error, false)?,
                Err(Failure::TimedOut(error)) => return Err(error),
            };
            sleep(pause).await;
            if self.hold.loss().is_some() && !self.hold.is_stopped() {
                self.replace_claim();
            }
        }
    }

    async fn request(&mut self) -> Result<Grant, Failure> {
        self.hold.set_client_id(None);
        self.stream = None;
        let stream = self.stream.insert(self.session.stream().await.map_err(Failure::Unsent)?);
        self.hold.set_client_id(Some(stream.client_id.clone()));
        self.is_in_doubt = true;
        let claim_id = self.hold.claim_id();
        let grant = match self.request.send(&claim_id, Some(stream)).await {
            // A load balancer may have chosen another sidecar, and any sidecar can serve a durable claim.
            Err(Failure::Put(error)) if error.is_not_found() && self.request.is_durable() => {
                self.stream = None;
                self.request.send(&claim_id, None).await?
            }
            grant => grant?,
        };
        // A sidecar that has restarted since the grant promises nothing for a durable claim.
        match grant.claim["durable"] == true && duration(&grant.claim["safe_for_ms"]).is_zero() {
            true => self.renew().await.map_err(Failure::Other),
            false => Ok(grant),
        }
    }

    async fn renew(&self) -> Result<Grant, LockError> {
        let target = format!("POST /v1/claims/{}/renew", self.hold.claim_id());
        let (claim, asked) = self.session.pool.ask_deadline(target, Some(json!({}))).await?;
        Ok(Grant { claim, asked })
    }

    /// Returns the pause after a failed `PUT`, or the error if the call fails.
    fn prepare_repeat(&mut self, error: LockError, was_in_doubt: bool) -> Result<Duration, LockError> {
        let is_broken = error.is_unreachable();
        self.is_in_doubt = was_in_doubt || is_broken;
        match (&*error.code, &self.stream) {
            // A sidecar without a state directory has restarted, and the durable claim is that of its last session.
            ("claim-conflict", _) if was_in_doubt => {
                self.replace_claim();
                return Ok(RETRY);
            }
            (_, Some(stream)) if error.is_not_found() => {
                self.session.retire_stream(&stream.client_id);
                return self.pause(error, true);
            }
            _ if is_broken => self.session.pool.close_idle(), // they may be dead, too
            _ => {}
        }
        let has_ended = error.reason.is_some() || FINAL_CODES.contains(&&*error.code) && !self.request.is_durable();
        let pause = self.pause(error, is_broken)?;
        match has_ended {
            true => self.replace_claim(),
            // The claim keeps its id, and so its place in the queue, or a grant whose response was lost.
            false => self.is_in_doubt = true,
        }
        Ok(pause)
    }

    fn pause(&mut self, error: LockError, is_stale: bool) -> Result<Duration, LockError> {
        // A test server does not come back.
        let is_gone = error.is_unreachable() && !is_stale && test_servers::has_ended(&self.session.pool.sidecar.url);
        match is_outage(&error) && !is_gone {
            true => self.outage.pause(&error, self.request.wait_left(), is_stale).ok_or(error),
            false => Err(error),
        }
    }
}

impl Drop for Acquisition {
    fn drop(&mut self) {
        if self.is_granted {
            return;
        }
        self.hold.leave();
        self.hold.set_released();
        self.give_back();
    }
}
