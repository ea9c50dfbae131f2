//! One `PUT` of a claim, until its response has come on the connection or on the client's stream.

use std::sync::Arc;
use std::time::{Duration, Instant};

use serde_json::{Map, Value};

use crate::client_stream::ClientStream;
use crate::hold::{duration, is_old};
use crate::outcomes::Outcome;
use crate::pool::Pool;
use crate::race::race;
use crate::real_time::response_timeout;
use crate::request::millis;
use crate::{LockError, FOREVER};

/// The sidecar's limit for `wait_ms`.
const WAIT_MAX: Duration = Duration::from_secs(3_600);
/// After the end of the wait, until the sidecar counts as hanging.
const SLACK: Duration = Duration::from_secs(10);
/// For a response that does not wait for the lock.
const ACCEPT_MAX: Duration = Duration::from_secs(15);

pub(crate) struct Grant {
    pub(crate) claim: Value,
    pub(crate) asked: Instant,
}

impl Grant {
    /// The safe time counts from the grant. After a wait, or if the app's runtime was blocked, nobody knows when that was.
    pub(crate) fn is_old(&self) -> bool {
        is_old(self.asked, &self.claim)
    }
}

/// Why a request has brought no grant.
pub(crate) enum Failure {
    /// The `PUT` was not sent.
    Unsent(LockError),
    /// The `PUT` was refused, or its connection or stream broke.
    Put(LockError),
    /// The `PUT` got no response in time, or a step after it has failed.
    Other(LockError),
    /// The time for the whole call is over.
    TimedOut(LockError),
}

/// What all requests of one call share.
pub(crate) struct ClaimRequest {
    pool: Arc<Pool>,
    /// Without the wait.
    body: Map<String, Value>,
    headers: String,
    wait: Duration,
    began: Instant,
}

impl ClaimRequest {
    pub(crate) fn new(pool: Arc<Pool>, mut body: Map<String, Value>, headers: String) -> Self {
        let mut has = |flag: &str| body.remove(flag) == Some(Value::Bool(true));
        let is_endless = has("queue") | has("wait_forever");
        let wait = match body.get("wait_ms").map(duration).unwrap_or_default() {
            Duration::ZERO if is_endless => FOREVER,
            wait => wait,
        };
        if !wait.is_zero() {
            body.remove("wait_ms");
        }
        Self { pool, body, headers, wait, began: Instant::now() }
    }

    pub(crate) fn is_durable(&self) -> bool {
        self.body.get("durable") == Some(&Value::Bool(true))
    }

    fn lock_names(&self) -> Vec<String> {
        let several = self.body.get("locks").and_then(Value::as_array).into_iter().flatten();
        let names = self.body.get("lock").into_iter().chain(several.map(|lock| &lock["name"]));
        names.filter_map(Value::as_str).map(str::to_owned).collect()
    }

    pub(crate) fn wait_left(&self) -> Duration {
        self.wait.saturating_sub(self.began.elapsed())
    }

    /// Only a durable claim can do without a stream.
    pub(crate) async fn send(
        self: &Arc<Self>,
        claim_id: &Arc<str>,
        stream: Option<&ClientStream>,
    ) -> Result<Grant, Failure> {
        let query = stream.map(|it| format!("?client={}", it.client_id)).unwrap_or_default();
        let target = format!("PUT /v1/claims/{claim_id}{query}");
        let outcome = stream.and_then(|it| it.outcomes.as_ref()).map(|it| it.register());
        let outcome = outcome.transpose().map_err(Failure::Put)?;
        let response = async {
            if outcome.is_none() && !self.wait.is_zero() {
                return self.put(&target, &self.headers).await;
            }
            let accepted =
                self.pool.claims.run(Box::pin(self.clone().put_briefly(claim_id.clone(), target, outcome))).await;
            match accepted.map_err(Failure::Other)?? {
                (Grant { asked, .. }, Some(outcome)) => {
                    Ok(Grant { claim: outcome.response().await.map_err(Failure::Put)?, asked })
                }
                (grant, None) => Ok(grant),
            }
        };
        let left = self.wait_left();
        let is_long = left > WAIT_MAX;
        response_timeout(if is_long { left } else { left + SLACK }, response).await.map_err(|_| match is_long {
            true => Failure::TimedOut(LockError::new("wait-timeout", "the wait is over", true)),
            false => Failure::TimedOut(LockError::unreachable(format!("its answer is more than {SLACK:?} late"))),
        })?
    }

    /// A `PUT` that does not wait for the lock. Returns the outcome only after a 202, which has no body.
    async fn put_briefly(
        self: Arc<Self>,
        claim_id: Arc<str>,
        target: String,
        mut outcome: Option<Outcome>,
    ) -> Result<(Grant, Option<Outcome>), Failure> {
        let response = async {
            let Some(outcome) = &mut outcome else { return self.put(&target, &self.headers).await };
            let (headers, asked) =
                (self.headers.clone() + &outcome.header(self.pool.claims.stated_size()), Instant::now());
            let early = async { Ok(Grant { claim: outcome.early_response().await.map_err(Failure::Put)?, asked }) };
            race(self.put(&target, &headers), early).await
        };
        let grant = response_timeout(ACCEPT_MAX, response).await.map_err(|_| {
            self.pool.close_idle(); // they may be dead, too
            Failure::Other(LockError::unreachable(format!("the sidecar has not answered within {ACCEPT_MAX:?}")))
        })??;
        let mut outcome = outcome.filter(|_| grant.claim.is_null());
        if let Some(outcome) = &mut outcome {
            outcome.set_waiting(claim_id, self.lock_names());
        }
        Ok((grant, outcome))
    }

    async fn put(&self, target: &str, headers: &str) -> Result<Grant, Failure> {
        let connection = self.pool.connection().await.map_err(Failure::Unsent)?;
        let (body, asked) = (self.body_with_wait(), Instant::now());
        let claim = self.pool.send(connection, target, headers, Some(&body)).await.map_err(Failure::Put)?;
        Ok(Grant { claim, asked })
    }

    /// A wait that has run out still asks for 1 ms, because only the sidecar can say that a lock is taken.
    fn body_with_wait(&self) -> Value {
        let (mut body, left) = (self.body.clone(), self.wait_left());
        if left > WAIT_MAX {
            body.insert("wait_forever".into(), true.into());
        } else if !self.wait.is_zero() {
            let rounded_up = left + Duration::from_nanos(999_999);
            body.insert("wait_ms".into(), millis(rounded_up).max(1).into());
        }
        body.into()
    }
}
