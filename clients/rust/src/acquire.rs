//! Takes a lock. However the call ends, the caller has the lock or nobody has.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use serde_json::{Map, Value};

use crate::hold::{duration, is_old, Hold};
use crate::real_time::{sleep, timeout};
use crate::request::millis;
use crate::session::{random_id, Session};
use crate::sidecar::RETRY;
use crate::{Lock, LockError, Request, FOREVER};

/// The sidecar's limit for `wait_ms`.
const WAIT_MAX: Duration = Duration::from_secs(3_600);
/// How long a restart of the sidecar may take, and how late an answer may be.
const PATIENCE: Duration = Duration::from_secs(10);
/// A request that breaks after this time had reached a working sidecar, so the patience starts anew.
const SETTLED: Duration = Duration::from_secs(1);
/// How often a request is repeated because its grant is old. Near the end of a longest hold, every grant is.
const REFRESHES_MAX: usize = 3;

/// One call for a lock, which may need several requests.
pub(crate) struct Acquisition {
    session: Arc<Session>,
    hold: Arc<Hold>,
    /// Without the wait.
    body: Map<String, Value>,
    headers: String,
    wait: Duration,
    began: Instant,
    /// Whether the sidecar may have a claim that the app does not know of.
    is_in_doubt: bool,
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

impl Acquisition {
    pub(crate) fn new(session: Arc<Session>, request: Request, headers: String) -> Self {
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
            began: Instant::now(),
            is_in_doubt: false,
            is_granted: false,
            is_async_release,
        }
    }

    pub(crate) fn claim(&self) -> (Weak<Session>, Arc<Hold>) {
        (Arc::downgrade(&self.session), self.hold.clone())
    }

    pub(crate) async fn run(mut self) -> Result<Lock, LockError> {
        let mut grant = self.request_until_decided().await?;
        for _ in 0..REFRESHES_MAX {
            if !grant.is_old() {
                break;
            }
            grant = self.refresh_grant().await?;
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

    /// Renewals begin when the app has read the grant. If its runtime was blocked for a lease before that, it claims anew.
    async fn refresh_grant(&mut self) -> Result<Grant, LockError> {
        match self.request_until_decided().await {
            Err(error) if error.is_expired() => {
                self.replace_claim();
                self.request_until_decided().await
            }
            grant => grant,
        }
    }

    fn replace_claim(&mut self) {
        self.session.discard(&self.hold.claim_id(), true);
        self.hold.replace_claim(&random_id());
        self.is_in_doubt = false;
        self.session.register(&self.hold, is_durable(&self.body));
    }

    /// Repeats the request while the sidecar restarts.
    async fn request_until_decided(&mut self) -> Result<Grant, LockError> {
        let mut broke_at = None;
        loop {
            let error = match self.request(&mut broke_at).await {
                Ok(Some(grant)) => return Ok(grant),
                Ok(None) => continue,
                Err(error) => error,
            };
            let is_restarting = error.is_not_found() || self.is_in_doubt && error.is_outage();
            if !is_restarting || broke_at.get_or_insert_with(Instant::now).elapsed() >= PATIENCE {
                return Err(error);
            }
            sleep(RETRY).await;
        }
    }

    /// `None` if the wait continues with another request.
    async fn request(&mut self, broke_at: &mut Option<Instant>) -> Result<Option<Grant>, LockError> {
        self.hold.set_client_id(None);
        let client_id = self.session.client_id().await?;
        self.hold.set_client_id(client_id.clone());
        let connection = self.session.pool.connection().await?;
        let query = client_id.as_ref().map(|id| format!("?client={id}")).unwrap_or_default();
        let target = format!("PUT /v1/claims/{}{query}", self.hold.claim_id());
        let left = self.wait.saturating_sub(self.began.elapsed());
        let (body, is_long) = (self.body(left, client_id.is_some()), left > WAIT_MAX);
        let (was_in_doubt, asked) = (std::mem::replace(&mut self.is_in_doubt, true), Instant::now());
        let answer = self.session.pool.send(connection, &target, &self.headers, Some(&body));
        let error = match timeout(if is_long { left } else { left + PATIENCE }, answer).await {
            Ok(Ok(claim)) => return Ok(Some(Grant { claim, asked, client_id })),
            Ok(Err(error)) => error,
            Err(_) if is_long => return Err(LockError::new("wait-timeout", "the wait is over", true)),
            Err(_) => {
                *broke_at = Some(asked);
                return Err(LockError::unreachable(format!("its answer is more than {PATIENCE:?} late")));
            }
        };
        self.is_in_doubt = was_in_doubt || error.is_unreachable();
        match (&*error.code, client_id) {
            ("sidecar-unreachable", _) if asked.elapsed() > SETTLED => *broke_at = None,
            ("wait-timeout", None) if is_long => return Ok(None),
            // A sidecar without a state directory has restarted, and the durable claim is that of its last session.
            ("claim-conflict", _) if was_in_doubt => {
                self.replace_claim();
                return Ok(None);
            }
            (_, Some(client_id)) if error.is_not_found() => self.session.retire_stream(&client_id),
            _ => {}
        }
        Err(error)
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
        match self.is_in_doubt {
            true => self.session.discard(&self.hold.claim_id(), true),
            false => self.session.unregister(&self.hold.claim_id()),
        }
    }
}
