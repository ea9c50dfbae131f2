//! Takes a lock. However the call ends, the caller has the lock or nobody has.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use serde_json::{Map, Value};

use crate::hold::{duration, is_old, Hold};
use crate::outage::{is_outage, Outage, FINAL_CODES};
use crate::race::race;
use crate::real_time::{sleep, timeout};
use crate::request::millis;
use crate::session::{random_id, Session};
use crate::sidecar::RETRY;
use crate::{block, test_servers, wait_queue, Lock, LockError, Request, FOREVER};

/// The sidecar's limit for `wait_ms`.
const WAIT_MAX: Duration = Duration::from_secs(3_600);
/// After the end of the wait, until the sidecar counts as hanging.
const SLACK: Duration = Duration::from_secs(10);
/// How often an old grant is refreshed. Near the end of a longest hold, every grant is.
const REFRESHES_MAX: usize = 3;

/// One call for a lock, which may need several requests.
pub(crate) struct Acquisition {
    session: Arc<Session>,
    hold: Arc<Hold>,
    /// Without the wait.
    body: Map<String, Value>,
    headers: String,
    wait: Duration,
    /// See [`wait_queue::enter`].
    queue_key: Option<String>,
    began: Instant,
    /// Whether the sidecar may have a claim that the app does not know of.
    is_in_doubt: bool,
    outage: Outage,
    is_granted: bool,
    is_async_release: bool,
}

struct Grant {
    claim: Value,
    asked: Instant,
    client_id: Option<String>,
}

impl Grant {
    /// The safe time counts from the grant. After a wait, or if the app's runtime was blocked, nobody knows when that was.
    fn is_old(&self) -> bool {
        is_old(self.asked, &self.claim)
    }
}

/// Why a request has brought no grant.
enum Failure {
    /// The `PUT` was refused, or its connection broke. Has the client id of the request.
    Put(LockError, Option<String>),
    /// A step before or after the `PUT` has failed.
    Other(LockError),
    /// The time for the whole call is over.
    TimedOut(LockError),
}

impl Acquisition {
    pub(crate) fn new(session: Arc<Session>, request: Request, headers: String) -> Self {
        let queue_key =
            (!request.must_reach_sidecar()).then(|| session.pool.sidecar.url.clone() + &request.locks().concat());
        let Request { mut body, is_async_release, .. } = request;
        let mut has = |flag: &str| body.remove(flag) == Some(Value::Bool(true));
        let is_endless = has("queue") | has("wait_forever");
        let wait = match body.get("wait_ms").map(duration).unwrap_or_default() {
            Duration::ZERO if is_endless => FOREVER,
            wait => wait,
        };
        if !wait.is_zero() {
            body.remove("wait_ms");
        }
        let hold = Arc::new(Hold::new(&random_id()));
        session.register(&hold, is_durable(&body));
        Self {
            session,
            hold,
            body,
            headers,
            wait,
            queue_key,
            began: Instant::now(),
            is_in_doubt: false,
            outage: Outage::default(),
            is_granted: false,
            is_async_release,
        }
    }

    pub(crate) fn claim(&self) -> (Weak<Session>, Arc<Hold>) {
        (Arc::downgrade(&self.session), self.hold.clone())
    }

    pub(crate) async fn run(self) -> Result<Lock, LockError> {
        match test_servers::end_of_test(&self.session.pool.sidecar.url) {
            Some(end) => race(end, Box::pin(self.acquire())).await,
            None => self.acquire().await,
        }
    }

    async fn acquire(mut self) -> Result<Lock, LockError> {
        let nested_wait = block::begin_nested_wait();
        let _ticket = match self.wait.is_zero() {
            true => None,
            false => Some(wait_queue::enter(self.queue_key.take(), nested_wait.is_some(), self.wait_left()).await?),
        };
        let mut grant = self.request_until_decided().await?;
        for _ in 0..REFRESHES_MAX {
            if !grant.is_old() {
                break;
            }
            grant = match self.refresh(grant.client_id).await {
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
            false => self.session.keep(&self.hold, grant.client_id.as_deref(), duration(&grant.claim["expires_in_ms"])),
        }
        self.is_granted = true;
        let lock = Lock::new(self.session.clone(), self.hold.clone(), &grant.claim, grant.claim["durable"] == true);
        Ok(lock.with_async_release(self.is_async_release))
    }

    /// Learns the deadline by a renewal, which a full sidecar of any release admits. A durable renewal costs a commit, so for
    /// such a claim a read comes first.
    async fn refresh(&self, client_id: Option<String>) -> Option<Grant> {
        let is_safe = |claim: &Value| {
            claim["state"] == "granted" && !duration(&claim["safe_for_ms"]).is_zero() && self.hold.loss().is_none()
        };
        if is_durable(&self.body) {
            let (target, asked) = (format!("GET /v1/claims/{}", self.hold.claim_id()), Instant::now());
            if let Some(claim) = self.session.pool.request(&target, None).await.ok().filter(is_safe) {
                return Some(Grant { claim, asked, client_id });
            }
        }
        self.renew(client_id).await.ok().filter(|grant| is_safe(&grant.claim))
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
        self.session.register(&self.hold, is_durable(&self.body));
    }

    fn give_back(&self) {
        match self.is_in_doubt {
            true => self.session.discard(&self.hold, true),
            false => self.session.unregister(&self.hold.claim_id()),
        }
    }

    fn wait_left(&self) -> Duration {
        self.wait.saturating_sub(self.began.elapsed())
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
                Err(Failure::Other(error)) => self.pause(error, false)?,
                Err(Failure::Put(error, client_id)) => self.prepare_repeat(error, client_id, was_in_doubt)?,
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
        let client_id = self.session.client_id().await.map_err(Failure::Other)?;
        self.hold.set_client_id(client_id.clone());
        let connection = self.session.pool.connection().await.map_err(Failure::Other)?;
        let query = client_id.as_ref().map(|id| format!("?client={id}")).unwrap_or_default();
        let target = format!("PUT /v1/claims/{}{query}", self.hold.claim_id());
        let left = self.wait_left();
        let (body, is_long) = (self.body(left, client_id.is_some()), left > WAIT_MAX);
        self.is_in_doubt = true;
        let asked = Instant::now();
        let answer = self.session.pool.send(connection, &target, &self.headers, Some(&body));
        match timeout(if is_long { left } else { left + SLACK }, answer).await {
            // A sidecar that has restarted since the grant promises nothing for a durable claim.
            Ok(Ok(claim)) if claim["durable"] == true && duration(&claim["safe_for_ms"]).is_zero() => {
                self.renew(client_id).await
            }
            Ok(Ok(claim)) => Ok(Grant { claim, asked, client_id }),
            Ok(Err(error)) => Err(Failure::Put(error, client_id)),
            Err(_) if is_long => Err(Failure::TimedOut(LockError::new("wait-timeout", "the wait is over", true))),
            Err(_) => Err(Failure::TimedOut(LockError::unreachable(format!("its answer is more than {SLACK:?} late")))),
        }
    }

    async fn renew(&self, client_id: Option<String>) -> Result<Grant, Failure> {
        let (target, asked) = (format!("POST /v1/claims/{}/renew", self.hold.claim_id()), Instant::now());
        let claim = self.session.pool.request(&target, Some(&Map::new().into())).await.map_err(Failure::Other)?;
        Ok(Grant { claim, asked, client_id })
    }

    /// Returns the pause after a failed `PUT`, or the error if the call fails.
    fn prepare_repeat(
        &mut self,
        error: LockError,
        client_id: Option<String>,
        was_in_doubt: bool,
    ) -> Result<Duration, LockError> {
        let is_broken = error.is_unreachable();
        self.is_in_doubt = was_in_doubt || is_broken;
        match (&*error.code, client_id) {
            // A sidecar of an earlier release ends each wait after an hour.
            ("wait-timeout", None) if self.wait > WAIT_MAX && !self.wait_left().is_zero() => return Ok(RETRY),
            // A sidecar without a state directory has restarted, and the durable claim is that of its last session.
            ("claim-conflict", _) if was_in_doubt => {
                self.replace_claim();
                return Ok(RETRY);
            }
            (_, Some(client_id)) if error.is_not_found() => {
                self.session.retire_stream(&client_id);
                return self.pause(error, true);
            }
            _ if is_broken => self.session.pool.close_idle(), // they may be dead, too
            _ => {}
        }
        let has_ended = error.reason.is_some() || FINAL_CODES.contains(&&*error.code) && !is_durable(&self.body);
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
            true => self.outage.pause(&error, self.wait_left(), is_stale).ok_or(error),
            false => Err(error),
        }
    }

    /// A sidecar without client streams refuses the fields that came with them.
    fn body(&self, wait_left: Duration, has_stream: bool) -> Value {
        let mut body = self.body.clone();
        if !has_stream {
            body.retain(|field, _| field != "app" && field != "implicit_owner");
        }
        if wait_left > WAIT_MAX && has_stream {
            body.insert("wait_forever".into(), true.into());
        } else if !self.wait.is_zero() {
            let rounded_up = wait_left.min(WAIT_MAX) + Duration::from_nanos(999_999);
            body.insert("wait_ms".into(), millis(rounded_up).max(1).into());
        }
        body.into()
    }
}

fn is_durable(body: &Map<String, Value>) -> bool {
    body.get("durable") == Some(&Value::Bool(true))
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
