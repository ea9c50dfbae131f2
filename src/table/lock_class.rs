//! Classes of locks, and the orders in which owners take locks of different classes.

use std::fmt;
use std::sync::Arc;

use crate::id::{ClaimId, LockName, OwnerId, Revision};
use crate::team::Team;

/// Each of these ends a part of a name.
const SEPARATORS: [char; 2] = ['/', ':'];

/// Defines the class of a lock for the history, the metrics and the lock order: the first part of its name, or the prefix of its
/// `policy` if that is longer. The prefixes that Sidelock adds come before that part: the sidecar's, and a Redis database's.
pub(crate) fn class_prefix<'a>(name: &'a str, name_prefix: &str, policy: &str) -> Option<&'a str> {
    let first = first_part(name, name_prefix);
    let database = first.filter(|it| is_database(it.strip_prefix(name_prefix).unwrap_or(it)));
    let part = database.and_then(|it| first_part(name, it)).or(first);
    // A policy for a whole team gives no name a class.
    let is_longer = policy.len() > part.map_or(0, str::len)
        && !name_prefix.starts_with(policy.trim_end_matches(SEPARATORS));
    name.get(..policy.len()).filter(|_| is_longer).or(part)
}

/// Whether the Redis port puts this part before the keys of a database, such as `db1/`.
fn is_database(part: &str) -> bool {
    let number = part.strip_prefix("db").and_then(|it| it.strip_suffix('/'));
    number.is_some_and(|it| !it.is_empty() && it.bytes().all(|byte| byte.is_ascii_digit()))
}

/// A name up to and including the separator that ends its first part after `name_prefix`. `None` if it has only one part.
pub(crate) fn first_part<'a>(name: &'a str, name_prefix: &str) -> Option<&'a str> {
    let own = name.strip_prefix(name_prefix).unwrap_or(name);
    let own = own.trim_start_matches(SEPARATORS);
    let end = own.find(SEPARATORS)?;
    Some(&name[..=name.len() - own.len() + end])
}

/// The class of a lock as users see it: `shop/orders` for `shop/orders:42` under the name prefix `shop/`.
pub fn class_name<'a>(name: &'a str, name_prefix: &str, policy: &str) -> Option<&'a str> {
    let prefix = class_prefix(name, name_prefix, policy)?;
    Some(prefix.trim_end_matches(SEPARATORS).trim_start_matches('/'))
}

/// A group of locks in the lock order, usually a [`class_name`].
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct LockClass(Arc<str>);

impl LockClass {
    /// A lock without a class stands for itself.
    pub(crate) fn new(lock: &LockName, team: &Team, policy: &str) -> Self {
        match class_name(lock.as_str(), &team.0, policy) {
            Some(class) => Self(class.into()),
            None => Self::of_parts(lock, team, ""),
        }
    }

    /// The rule before [`crate::version::Feature::PolicyClasses`]. `declared` is the start of the name that a policy orders, or
    /// empty. The class extends over all parts that it touches, such as `prod/deploy`.
    pub(crate) fn of_parts(lock: &LockName, team: &Team, declared: &str) -> Self {
        let name = lock.as_str();
        let class_end = first_part(name, &team.0).map_or(name.len(), |it| it.len() - 1);
        let covered = class_end.max(declared.trim_end_matches(SEPARATORS).len());
        let end = name[covered..]
            .find(SEPARATORS)
            .map_or(name.len(), |at| covered + at);
        match name[..end].trim_matches('/') {
            "" => Self(name.into()),
            class => Self(class.into()),
        }
    }

    /// Whether this is the lock's whole name.
    pub(crate) fn is_all_of(&self, lock: &LockName) -> bool {
        lock.as_str().trim_matches('/').len() <= self.0.len()
    }

    /// The first path segment. A name that consists of slashes is its own class. This and the next two functions are the rules
    /// before [`crate::version::Feature::RecentOrders`].
    pub fn of(lock: &LockName) -> Self {
        let mut segments = lock.as_str().split('/');
        let first = segments.find(|segment| !segment.is_empty());
        Self(first.unwrap_or(lock.as_str()).into())
    }

    /// The class of a lock that has this prefix.
    pub(crate) fn under(lock: &LockName, prefix: &str) -> Self {
        let name = lock.as_str();
        let start = name.len() - name.trim_start_matches('/').len();
        let covered = prefix.trim_end_matches('/').len();
        if covered <= start {
            return Self::of(lock);
        }
        let end = name[covered..]
            .find('/')
            .map_or(name.len(), |at| covered + at);
        Self(name[start..end].into())
    }

    /// The class of a lock whose name a sidecar has prefixed.
    pub(crate) fn after(lock: &LockName, name_prefix: &str) -> Self {
        let name = lock.as_str();
        let Some(rest) = name.strip_prefix(name_prefix) else {
            return Self::of(lock);
        };
        let rest = rest.trim_start_matches('/');
        let end = name.len() - rest.len() + rest.find('/').unwrap_or(rest.len());
        Self::under(lock, &name[..end])
    }

    /// `None` if no lock can have this class.
    pub fn parse(text: &str) -> Option<Self> {
        let bare = text.trim_matches('/');
        let is_trimmed = bare == text || bare.is_empty();
        // `.` is not a valid lock name but a valid class: that of `./a`.
        let names = [text.to_owned(), format!("{text}/")];
        let is_used = names.iter().any(|name| LockName::parse(name).is_ok());
        (!text.is_empty() && is_trimmed && is_used).then(|| Self(text.into()))
    }

    /// Sorts before every class that a lock can have.
    pub(crate) fn before_all() -> Self {
        Self(Arc::from(""))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for LockClass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for LockClass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.0)
    }
}

/// An owner held a lock of one class while it took a lock of another class.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LockOrderEdge {
    /// How often this order was observed.
    pub count: u64,
    /// The first observation.
    pub sample: LockOrderSample,
    /// The revision of the latest repetition since [`crate::version::Feature::RecentOrders`]. 0 if there was none.
    pub last_seen: Revision,
    /// The team of the first observation.
    pub team: Team,
    /// The classes of the cycle that this edge closed, beginning with the two classes of this edge. Each class was
    /// held while the next was taken, and the last while the first was taken. Empty if the edge closed no cycle.
    /// Other edges of the cycle may have been evicted since this one was last seen.
    pub closed_cycle: Arc<[LockClass]>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LockOrderSample {
    pub held: LockName,
    pub taken: LockName,
    /// The claim that took the second lock.
    pub claim_id: ClaimId,
    pub owner: OwnerId,
    /// The identity of the sidecar: a host or pod name.
    pub identity: Arc<str>,
    /// The revision of the grant.
    pub revision: Revision,
}

/// Classes that are taken in contradicting orders.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LockOrderInversion {
    /// See [`LockOrderEdge::closed_cycle`].
    pub classes: Arc<[LockClass]>,
    /// The observation that closed the cycle.
    pub sample: LockOrderSample,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_class_is_the_first_segment_with_a_text() {
        for (name, class) in [
            ("orders/42", "orders"),
            ("orders", "orders"),
            ("/orders/1/2", "orders"),
            ("./a", "."),
            ("//", "//"),
        ] {
            let lock = LockName::parse(name).expect("a valid name");
            assert_eq!(LockClass::of(&lock).as_str(), class, "{name}");
            assert_eq!(LockClass::after(&lock, ""), LockClass::of(&lock));
            assert_eq!(LockClass::parse(class), Some(LockClass::of(&lock)));
        }
        for text in ["", "/a", "a/", "a\u{0}b"] {
            assert_eq!(LockClass::parse(text), None, "{text:?}");
        }
    }

    #[test]
    fn a_policy_makes_a_class_and_our_own_prefixes_do_not() {
        for (name, team, policy, class) in [
            ("db1/cron:report", "", "", Some("db1/cron")),
            (
                "shop/db12/cron:report",
                "shop/",
                "shop/db12/",
                Some("shop/db12/cron"),
            ),
            ("db1/42", "", "", Some("db1")),
            ("dbx/cron:report", "", "", Some("dbx")),
            ("lock:orders:7", "", "", Some("lock")),
            ("lock:orders:7", "", "lock:orders:", Some("lock:orders")),
            ("orders/7", "", "ord", Some("orders")),
            ("shop/order-7", "shop/", "shop/order-", Some("shop/order-")),
            ("nightlyReport", "", "nightlyReport", Some("nightlyReport")),
            ("shop/report", "shop/", "shop/", None),
            ("/report", "", "/", None),
        ] {
            assert_eq!(class_name(name, team, policy), class, "{name}");
            let ordered =
                LockClass::new(&LockName::parse(name).unwrap(), &Team(team.into()), policy);
            assert_eq!(ordered.as_str(), class.unwrap_or(name.trim_matches('/')));
            assert_eq!(LockClass::parse(ordered.as_str()), Some(ordered));
        }
    }

    #[test]
    fn a_class_prefix_ends_at_a_slash_or_a_colon() {
        for (name, team, class) in [
            ("orders/4:2", "", Some("orders/")),
            (":1:user/7", "", Some(":1:")),
            ("shop/bücher:7", "shop/", Some("shop/bücher:")),
            ("shared/db/1", "shop/", Some("shared/")),
            ("shop/order-17", "shop/", None),
            ("//", "", None),
        ] {
            assert_eq!(class_prefix(name, team, ""), class, "{name}");
        }
    }

    #[test]
    fn the_lock_order_uses_the_class_unless_a_policy_divides_it() {
        for (name, team, declared, class) in [
            ("user:17", "", "", "user"),
            ("/orders/1:2", "", "", "orders"),
            (":1:user", "", "", ":1"),
            ("shop:bücher:7", "shop:", "", "shop:bücher"),
            ("shop/order-17", "shop/", "", "shop/order-17"),
            ("shop/user:17", "shop/", "shop/", "shop/user"),
            ("lock:user:17", "", "lock:user:", "lock:user"),
            ("all/db/1", "long-name/", "all/d", "all/db"),
            ("shop//", "shop/", "", "shop"),
            ("//", "", "/", "//"),
        ] {
            let lock = LockName::parse(name).unwrap();
            let found = LockClass::of_parts(&lock, &Team(team.into()), declared);
            assert_eq!(found.as_str(), class, "{name}");
            if declared.is_empty() {
                let expected = (!found.is_all_of(&lock)).then_some(class);
                assert_eq!(class_name(name, team, ""), expected, "{name}");
            }
            assert_eq!(LockClass::parse(class), Some(found));
        }
    }

    #[test]
    fn a_name_prefix_comes_before_the_first_segment() {
        for (name, prefix, class) in [
            ("shop/stock/1", "shop/", "shop/stock"),
            ("shop/stock", "shop/", "shop/stock"),
            ("eu/shop-stock/1", "eu/shop-", "eu/shop-stock"),
            ("shop//stock/1", "shop/", "shop//stock"),
            ("shop//", "shop/", "shop"),
            ("bank/stock/1", "shop/", "bank"),
        ] {
            let found = LockClass::after(&LockName::parse(name).unwrap(), prefix);
            assert_eq!(found.as_str(), class, "{name} after {prefix:?}");
            assert_eq!(LockClass::parse(class), Some(found));
        }
    }

    #[test]
    fn a_prefix_makes_a_class_of_all_segments_that_it_touches() {
        for (name, prefix, class) in [
            ("prod/deploy/7", "prod/deploy/", "prod/deploy"),
            ("prod/deploy/7", "prod/de", "prod/deploy"),
            ("prod/deploy", "prod/deploy", "prod/deploy"),
            ("/a/b", "/a", "a"),
            ("/a/b", "/", "a"),
            ("a/b", "", "a"),
        ] {
            let lock = LockName::parse(name).expect("a valid name");
            let found = LockClass::under(&lock, prefix);
            assert_eq!(found.as_str(), class, "{name} under {prefix:?}");
            assert_eq!(LockClass::parse(class), Some(found));
        }
    }
}
