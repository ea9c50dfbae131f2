//! The body of a claim: its schema, its defaults and its limits.

use std::collections::BTreeMap;
use std::time::Duration;

use utoipa::ToSchema;
use utoipa::openapi::{Object, ObjectBuilder, Type};

use super::action_bodies::{check_value, number_in};
use super::app_body::{AppRequestBody, parse_app};
use sidelock_config::limits;
use sidelock_http::json_object;
use sidelock_http::json_object::{ParsedObject, StringMap, WholeNumber};
use sidelock_sidecar::service::ClaimRequest;
use sidelock_table::claim::{LockRequest, Mode};
use sidelock_table::id::{ClaimId, LockName, OwnerId, PRIORITY_MAX};
use sidelock_views::problem::Problem;

/// A request for one or more locks. It has either `lock` or `locks`.
#[derive(Debug, Default, ToSchema)]
#[schema(as = ClaimRequest, example = json!({"lock": "orders/42", "wait_ms": 5000}))]
pub struct ClaimRequestBody {
    /// The name of the lock: 1 to 512 bytes of UTF-8 without control characters.
    #[schema(nullable = false, value_type = Option<String>, min_length = 1, max_length = 512)]
    pub lock: Option<String>,
    /// Several locks. The claim gets all of them or none.
    #[schema(nullable = false, value_type = Option<Vec<LockRequestBody>>, min_items = 1, max_items = 64)]
    pub locks: Option<Vec<ParsedObject<LockRequestBody>>>,
    /// How to hold `lock`.
    #[schema(nullable = false, value_type = Option<LockModeSchema>)]
    pub mode: Option<String>,
    /// The number of permits to take, if `lock` is a semaphore; 1 if absent.
    #[schema(nullable = false, value_type = Option<u32>, minimum = 1, maximum = 1000000)]
    pub permits: Option<WholeNumber>,
    /// The number of permits that the semaphore `lock` has. All its claims must use the same number.
    #[schema(nullable = false, value_type = Option<u32>, minimum = 1, maximum = 1000000)]
    pub limit: Option<WholeNumber>,
    /// The lease of the claim: the claim ends unless it is renewed within this time. At most a day, or 31 days for a durable
    /// claim. If absent: the default of the lock's policy, or else `default_ttl_ms`.
    #[schema(nullable = false, value_type = Option<u64>, minimum = 500, maximum = 2678400000_i64)]
    pub ttl_ms: Option<WholeNumber>,
    /// The lease if neither `ttl_ms` nor a policy sets one, for tools with a default of their own. 10000 if absent.
    #[schema(nullable = false, value_type = Option<u64>, minimum = 500, maximum = 2678400000_i64)]
    pub default_ttl_ms: Option<WholeNumber>,
    /// How long to wait for the locks. If 0 or absent, the claim is tried once; with `queue`, it waits for an hour.
    #[schema(nullable = false, value_type = Option<u64>, maximum = 3600000)]
    pub wait_ms: Option<WholeNumber>,
    /// Instead of `wait_ms`: wait without a time limit, or for as long as the lock's policy allows.
    #[schema(nullable = false)]
    pub wait_forever: Option<bool>,
    /// If the claim has to wait: respond with status 202 once it is queued. The claim waits on without a connection.
    #[schema(nullable = false)]
    pub queue: Option<bool>,
    /// The owner of the claim. Claims with the same owner count as one party when deadlocks are detected. By default,
    /// each claim is its own owner. 1 to 128 bytes of UTF-8 without control characters.
    #[schema(nullable = false, min_length = 1, max_length = 128)]
    pub owner: Option<String>,
    /// An owner that a client library has derived from a thread or task. It serves only to detect deadlocks, and is ignored
    /// beside `owner`, `durable` or `min_hold_ms`, for a second exclusive claim on a lock, and where an enforced lock
    /// order could refuse the claim. The prefix `stack.` states that no outer block can end while an inner one waits. An
    /// unlimited wait for an exclusive lock of the same owner then gets `deadlock`.
    #[schema(
        nullable = false,
        min_length = 1,
        max_length = 122,
        pattern = "^[A-Za-z0-9._~-]+$"
    )]
    pub implicit_owner: Option<String>,
    /// The code that makes the claim.
    #[schema(nullable = false, value_type = Option<AppRequestBody>)]
    pub app: Option<ParsedObject<AppRequestBody>>,
    /// Text for people: at most 16 entries, with keys of up to 64 bytes and values of up to 256 bytes.
    #[schema(nullable = false, schema_with = metadata_schema)]
    pub metadata: Option<ParsedObject<StringMap>>,
    /// A value that others can read while the claim holds its locks, such as the address of a leader; at most 4096 bytes.
    #[schema(nullable = false, max_length = 4096)]
    pub value: Option<String>,
    /// Claims with a higher priority are granted first. 0 if absent.
    #[schema(nullable = false, value_type = Option<u8>, maximum = 9)]
    pub priority: Option<WholeNumber>,
    /// The minimum time for which the locks stay closed. An earlier release takes effect after this time. 0 if absent.
    /// At most a day, or 31 days for a durable claim.
    #[schema(nullable = false, value_type = Option<u64>, maximum = 2678400000_i64)]
    pub min_hold_ms: Option<WholeNumber>,
    /// The longest time for which the claim holds, however often it is renewed. Then it is revoked, with the reason
    /// `max-hold`. If a policy has a shorter limit, that counts.
    #[schema(nullable = false, value_type = Option<u64>, minimum = 500, maximum = 2592000000_i64)]
    pub max_hold_ms: Option<WholeNumber>,
    /// Whether the claim outlives its sidecar. The cluster keeps it for `ttl_ms` after the last renewal. Every sidecar that
    /// may claim the locks can read, renew and release it by its id, so keep the id secret.
    #[schema(nullable = false)]
    pub durable: Option<bool>,
}

json_object!(ClaimRequestBody {
    lock,
    locks,
    mode,
    permits,
    limit,
    ttl_ms,
    default_ttl_ms,
    wait_ms,
    wait_forever,
    queue,
    owner,
    implicit_owner,
    app,
    metadata,
    value,
    priority,
    min_hold_ms,
    max_hold_ms,
    durable
});

fn metadata_schema() -> Object {
    let text = ObjectBuilder::new()
        .schema_type(Type::String)
        .max_length(Some(limits::METADATA_VALUE_BYTES_MAX));
    let key = ObjectBuilder::new()
        .schema_type(Type::String)
        .min_length(Some(1))
        .max_length(Some(limits::METADATA_KEY_BYTES_MAX));
    ObjectBuilder::new()
        .schema_type(Type::Object)
        .description(Some(
            "Text for people: at most 16 entries, with keys of up to 64 bytes and values of up to 256 bytes.",
        ))
        .property_names(Some(key))
        .additional_properties(Some(text))
        .build()
}

/// One of several locks to claim.
#[derive(Debug, Default, ToSchema)]
#[schema(as = LockRequest)]
pub struct LockRequestBody {
    /// The name of the lock: 1 to 512 bytes of UTF-8 without control characters.
    #[schema(value_type = String, min_length = 1, max_length = 512)]
    name: Option<String>,
    /// How to hold the lock.
    #[schema(nullable = false, value_type = Option<LockModeSchema>)]
    mode: Option<String>,
    /// The number of permits to take from a semaphore; 1 if absent.
    #[schema(nullable = false, value_type = Option<u32>, minimum = 1, maximum = 1000000)]
    permits: Option<WholeNumber>,
    /// The number of permits that the semaphore has. All its claims must use the same number.
    #[schema(nullable = false, value_type = Option<u32>, minimum = 1, maximum = 1000000)]
    limit: Option<WholeNumber>,
}

json_object!(LockRequestBody {
    name,
    mode,
    permits,
    limit
});

/// How to hold a lock: `semaphore` if `limit` is given, otherwise `exclusive` by default.
#[derive(Debug, ToSchema)]
#[schema(as = LockMode, rename_all = "lowercase")]
#[expect(
    dead_code,
    reason = "only its schema is used: the mode is parsed as text, for a better error message"
)]
pub(crate) enum LockModeSchema {
    Exclusive,
    Shared,
    Semaphore,
}

/// Parses and checks a claim.
pub(crate) fn parse_claim(bytes: &[u8], is_candidate: bool) -> Result<ClaimRequest, Problem> {
    let request = parse_body(bytes)?;
    let locks = parse_locks(&request)?;
    let queue = request.queue.unwrap_or(false);
    let is_durable = request.durable.unwrap_or(false);
    let (ttl_ms_max, min_hold_ms_max) = match is_durable {
        true => (limits::DURABLE_TTL_MS_MAX, limits::DURABLE_TTL_MS_MAX),
        false => (limits::TTL_MS_MAX, limits::MIN_HOLD_MS_MAX),
    };
    let ttl_bounds = (limits::TTL_MS_MIN, ttl_ms_max);
    let default_ttl_ms = number_in("default_ttl_ms", request.default_ttl_ms, ttl_bounds)?;
    let ttl_ms = number_in("ttl_ms", request.ttl_ms, ttl_bounds)?;
    let min_hold_bounds = (0, min_hold_ms_max);
    let min_hold_ms = number_in("min_hold_ms", request.min_hold_ms, min_hold_bounds)?;
    let max_hold_bounds = (limits::TTL_MS_MIN, limits::MAX_HOLD_MS_MAX);
    let hold_max =
        number_in("max_hold_ms", request.max_hold_ms, max_hold_bounds)?.map(Duration::from_millis);
    let priority = number_in("priority", request.priority, (0, PRIORITY_MAX.into()))?;
    Ok(ClaimRequest {
        locks,
        ttl: Duration::from_millis(ttl_ms.or(default_ttl_ms).unwrap_or(limits::TTL_MS_DEFAULT)),
        is_default_ttl: ttl_ms.is_none(),
        hold_max,
        stated_hold_max: hold_max,
        waiters_max: None,
        wait: parse_wait(&request, queue)?,
        queue,
        owner: parse_owner(&request)?,
        metadata: check_metadata(request.metadata.unwrap_or_default().value.0)?,
        value: check_value(request.value)?,
        priority: u8::try_from(priority.unwrap_or(0)).expect("checked to be at most 9"),
        min_hold: Duration::from_millis(min_hold_ms.unwrap_or(0)),
        is_durable,
        is_resumable: false,
        has_new_id: false,
        client: None,
        app: parse_app(request.app.unwrap_or_default().value, is_candidate)?,
    })
}

fn parse_wait(request: &ClaimRequestBody, queue: bool) -> Result<Duration, Problem> {
    let wait_ms = number_in("wait_ms", request.wait_ms, (0, limits::WAIT_MS_MAX))?;
    match (wait_ms.unwrap_or(0), request.wait_forever.unwrap_or(false)) {
        (0, true) => Ok(ClaimRequest::FOREVER),
        (_, true) => Err(Problem::invalid(
            "send either `wait_ms` or `wait_forever`, not both",
        )),
        (0, false) if queue => Ok(Duration::from_millis(limits::WAIT_MS_MAX)),
        (wait_ms, false) => Ok(Duration::from_millis(wait_ms)),
    }
}

fn parse_owner(request: &ClaimRequestBody) -> Result<Option<OwnerId>, Problem> {
    let stated = request.owner.as_deref().map(OwnerId::from_text).transpose();
    let stated = stated.map_err(|error| Problem::invalid(format!("`owner` {error}")))?;
    let implicit = request.implicit_owner.as_deref();
    let implicit = implicit
        .map(|id| OwnerId::implicit(&ClaimId::parse(id)?))
        .transpose();
    let implicit =
        implicit.map_err(|error| Problem::invalid(format!("`implicit_owner` {error}")))?;
    Ok(stated.or(implicit))
}

fn parse_body(bytes: &[u8]) -> Result<ClaimRequestBody, Problem> {
    let mut body: ParsedObject<ClaimRequestBody> = ParsedObject::parse(bytes)?;
    let mut locks = body.value.locks.take();
    for (index, lock) in locks.iter_mut().flatten().enumerate() {
        body.add_errors(&format!("locks[{index}]"), lock);
    }
    let mut metadata = body.value.metadata.take();
    if let Some(metadata) = &mut metadata {
        body.add_errors("metadata", metadata);
    }
    let mut app = body.value.app.take();
    if let Some(app) = &mut app {
        body.add_errors("app", app);
    }
    (body.value.locks, body.value.metadata, body.value.app) = (locks, metadata, app);
    body.into_valid()
}

fn parse_locks(request: &ClaimRequestBody) -> Result<Vec<LockRequest>, Problem> {
    let (mode, permits, limit) = (request.mode.as_deref(), request.permits, request.limit);
    match (&request.lock, &request.locks) {
        (Some(name), None) => Ok(vec![LockRequest {
            name: parse_name("lock", name)?,
            mode: parse_mode("", mode, permits, limit)?,
        }]),
        (None, Some(_)) if mode.is_some() || permits.is_some() || limit.is_some() => Err(
            Problem::invalid("with `locks`, each lock has its own `mode`, `permits` and `limit`"),
        ),
        (None, Some(locks)) => parse_lock_list(locks),
        (Some(_), Some(_)) => Err(Problem::invalid("send either `lock` or `locks`, not both")),
        (None, None) => Err(Problem::invalid(
            "send `lock`, or `locks` for several locks",
        )),
    }
}

fn parse_lock_list(items: &[ParsedObject<LockRequestBody>]) -> Result<Vec<LockRequest>, Problem> {
    if !(1..=limits::LOCKS_MAX).contains(&items.len()) {
        return Err(Problem::invalid(format!(
            "`locks` must have 1 to {} items",
            limits::LOCKS_MAX
        )));
    }
    let mut locks: Vec<LockRequest> = Vec::with_capacity(items.len());
    for (index, item) in items.iter().enumerate() {
        let path = format!("locks[{index}].");
        let field = format!("{path}name");
        let item = &item.value;
        let Some(name) = &item.name else {
            return Err(Problem::invalid(format!("`{field}` is missing")));
        };
        let name = parse_name(&field, name)?;
        if locks.iter().any(|earlier| earlier.name == name) {
            return Err(Problem::invalid(format!(
                "`{field}` is the same as that of an earlier lock"
            )));
        }
        let mode = parse_mode(&path, item.mode.as_deref(), item.permits, item.limit)?;
        locks.push(LockRequest { name, mode });
    }
    Ok(locks)
}

fn parse_name(field: &str, name: &str) -> Result<LockName, Problem> {
    LockName::parse(name).map_err(|error| Problem::invalid(format!("`{field}` {error}")))
}

/// `path` is the prefix of the three fields in error texts.
fn parse_mode(
    path: &str,
    mode: Option<&str>,
    permits: Option<WholeNumber>,
    limit: Option<WholeNumber>,
) -> Result<Mode, Problem> {
    let is_semaphore = permits.is_some() || limit.is_some();
    match (mode, is_semaphore) {
        (None | Some("exclusive"), false) => Ok(Mode::Exclusive),
        (Some("shared"), false) => Ok(Mode::Shared),
        (None, true) | (Some("semaphore"), _) => parse_semaphore(path, permits, limit),
        (Some(mode @ ("exclusive" | "shared")), true) => Err(Problem::invalid(format!(
            "`{path}permits` and `{path}limit` need the mode semaphore, not {mode}"
        ))),
        (Some(mode), _) => Err(Problem::invalid(format!(
            "`{path}mode` must be exclusive, shared or semaphore, not {mode:?}"
        ))),
    }
}

fn parse_semaphore(
    path: &str,
    permits: Option<WholeNumber>,
    limit: Option<WholeNumber>,
) -> Result<Mode, Problem> {
    let bounds = (1, limits::PERMITS_MAX);
    let permits = number_in(&format!("{path}permits"), permits, bounds)?.unwrap_or(1);
    let Some(limit) = number_in(&format!("{path}limit"), limit, bounds)? else {
        return Err(Problem::invalid(format!("a semaphore needs `{path}limit`")));
    };
    if permits > limit {
        return Err(Problem::invalid(format!(
            "`{path}permits` must be at most `{path}limit`, which is {limit}"
        )));
    }
    let narrow = |number| u32::try_from(number).expect("checked to be at most 1,000,000");
    Ok(Mode::Semaphore {
        permits: narrow(permits),
        limit: narrow(limit),
    })
}

fn check_metadata(metadata: BTreeMap<String, String>) -> Result<BTreeMap<String, String>, Problem> {
    if metadata.len() > limits::METADATA_ENTRIES_MAX {
        return Err(Problem::invalid(format!(
            "`metadata` must have at most {} entries",
            limits::METADATA_ENTRIES_MAX
        )));
    }
    for (key, text) in &metadata {
        if !(1..=limits::METADATA_KEY_BYTES_MAX).contains(&key.len()) {
            return Err(Problem::invalid(format!(
                "a key of `metadata` must have 1 to {} bytes",
                limits::METADATA_KEY_BYTES_MAX
            )));
        }
        if text.len() > limits::METADATA_VALUE_BYTES_MAX {
            return Err(Problem::invalid(format!(
                "`metadata.{key}` must have at most {} bytes",
                limits::METADATA_VALUE_BYTES_MAX
            )));
        }
    }
    Ok(metadata)
}
