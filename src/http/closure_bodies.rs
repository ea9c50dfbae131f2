//! JSON of closures. No conversion here has a `..`, so a new field does not compile until it reaches the table, the list and
//! the copy to another cluster.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::json_object;
use sidelock_config::limits;
use sidelock_table::command::Closure;
use sidelock_table::id::{LOCK_NAME_BYTES_MAX, Revision};
use sidelock_views::problem::Problem;

/// One day.
const GRACE_MS_MAX: u32 = 24 * 3_600_000;

/// Closes all locks under a prefix.
#[derive(Default, ToSchema)]
#[schema(as = CloseRequest, example = json!({"prefix": "prod/", "reason": "index rebuild", "grace_ms": 30000}))]
pub struct CloseBody {
    /// The start of the lock names.
    #[schema(value_type = String, min_length = 1, max_length = 512)]
    pub prefix: Option<String>,
    /// The reason, for those who are refused.
    #[schema(value_type = String, min_length = 1, max_length = 512)]
    pub reason: Option<String>,
    /// How long holders may stay; 0 if absent.
    #[schema(nullable = false, maximum = 86400000)]
    pub grace_ms: Option<u32>,
    /// Take the locks away after that time.
    #[schema(nullable = false)]
    pub revoke: Option<bool>,
    /// With `revoke`: free the locks at once then, although their holders may still be working.
    #[schema(nullable = false)]
    pub force: Option<bool>,
}

json_object!(CloseBody {
    prefix,
    reason,
    grace_ms,
    revoke,
    force
});

/// A closed prefix.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(as = Closure)]
pub struct ClosureBody<'a> {
    /// The start of the lock names.
    pub prefix: &'a str,
    /// The reason, for those who are refused.
    pub reason: &'a str,
    /// The operator who closed the prefix.
    pub operator: &'a str,
    /// How long holders may stay.
    pub grace_ms: u32,
    /// Whether the locks are taken away after that time.
    pub revoke: bool,
    /// Whether they are freed at once then; absent if not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
}

/// All closed prefixes.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct ClosureList<'a> {
    /// The closures, by prefix.
    #[serde(borrow)]
    pub items: Vec<ClosureBody<'a>>,
    /// The clusters of a fleet that this response does not cover; absent if it covers all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_clusters: Vec<String>,
}

impl CloseBody {
    /// Checks the request. Returns the prefix and its closure.
    pub fn into_closure(self, operator: Arc<str>) -> Result<(Arc<str>, Closure), Problem> {
        let Self {
            prefix,
            reason,
            grace_ms,
            revoke,
            force,
        } = self;
        let closure = Closure {
            reason: reason.unwrap_or_default().into(),
            operator,
            grace_ms: grace_ms.unwrap_or(0),
            revokes: revoke.unwrap_or(false),
            forces: force.unwrap_or(false),
            reopens: false,
            since: Revision(0),
            is_revoking: false,
        };
        let prefix = prefix.unwrap_or_default();
        check(&prefix, &closure)?;
        Ok((prefix.into(), closure))
    }
}

impl<'a> From<&'a (Arc<str>, Closure)> for ClosureBody<'a> {
    fn from((prefix, closure): &'a (Arc<str>, Closure)) -> Self {
        let Closure {
            reason,
            operator,
            grace_ms,
            revokes,
            forces,
            reopens: _,
            since: _,
            is_revoking: _,
        } = closure;
        Self {
            prefix,
            reason,
            operator,
            grace_ms: *grace_ms,
            revoke: *revokes,
            force: *forces,
        }
    }
}

impl ClosureBody<'_> {
    /// The request that makes the same closure in another cluster.
    pub fn to_request(&self) -> CloseBody {
        CloseBody {
            prefix: Some(self.prefix.to_owned()),
            reason: Some(self.reason.to_owned()),
            grace_ms: Some(self.grace_ms),
            revoke: Some(self.revoke),
            force: Some(self.force),
        }
    }
}

fn check(prefix: &str, closure: &Closure) -> Result<(), Problem> {
    if prefix.is_empty() || prefix.len() > LOCK_NAME_BYTES_MAX {
        let text = format!("`prefix` must have 1 to {LOCK_NAME_BYTES_MAX} bytes");
        return Err(Problem::invalid(text));
    }
    if closure.reason.is_empty() || closure.reason.len() > limits::REASON_BYTES_MAX {
        let text = format!("`reason` must have 1 to {} bytes", limits::REASON_BYTES_MAX);
        return Err(Problem::invalid(text));
    }
    if closure.forces && !closure.revokes {
        return Err(Problem::invalid("`force` needs `revoke`"));
    }
    if closure.grace_ms > GRACE_MS_MAX {
        let text = format!(
            "`grace_ms` must be at most {GRACE_MS_MAX}, not {}",
            closure.grace_ms
        );
        return Err(Problem::invalid(text));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::json_object::parse_object;

    #[test]
    fn the_copy_of_a_listed_closure_is_its_request() {
        let plain = json!({"prefix": "a/", "reason": "repair", "grace_ms": 7, "revoke": true, "force": false});
        let mut forced = plain.clone();
        forced["force"] = true.into();
        for sent in [plain, forced] {
            let request: CloseBody = parse_object(sent.to_string().as_bytes()).unwrap();
            let stored = request.into_closure("ann".into()).unwrap();
            let listed = json!(ClosureBody::from(&stored));
            let copy = ClosureBody::deserialize(&listed).unwrap().to_request();
            assert_eq!(json!(copy), sent);
        }
    }
}
