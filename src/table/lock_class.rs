//! Classes of locks, and the orders in which owners take locks of different classes.

use std::fmt;
use std::sync::Arc;

use crate::id::{ClaimId, LockName, OwnerId, Revision};
use crate::team::Team;

/// The first path segment of a lock's name, such as `orders` in `orders/42`. If a policy orders the locks of a prefix, all
/// segments that the prefix touches, such as `prod/deploy`. A sidecar's name prefix comes before the first segment:
/// `shop/orders`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct LockClass(Arc<str>);

impl LockClass {
    /// The class of a lock. A name that consists of slashes is its own class.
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
        write!(f, "{:?}", &self.0)
    }
}

/// The start of a name up to and including the `/` or `:` that ends its first part. The team's prefix comes before that part.
/// `None` if the name has only one part.
pub(crate) fn class_prefix<'a>(lock: &'a LockName, team: &Team) -> Option<&'a str> {
    let name = lock.as_str();
    let own = name.strip_prefix(&*team.0).unwrap_or(name);
    let own = own.trim_start_matches(['/', ':']);
    let end = own.bytes().position(|byte| matches!(byte, b'/' | b':'))?;
    Some(&name[..=name.len() - own.len() + end])
}

/// An owner held a lock of one class while it took a lock of another class.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LockOrderEdge {
    /// How often this order was observed.
    pub count: u64,
    /// The first observation.
    pub sample: LockOrderSample,
    /// The team of the first observation.
    pub team: Team,
    /// The classes of the cycle that this edge closed, beginning with the two classes of this edge. Each class was
    /// held while the next was taken, and the last while the first was taken. Empty if the edge closed no cycle.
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
    fn a_class_prefix_ends_at_a_slash_or_a_colon() {
        for (name, team, class) in [
            ("orders/4:2", "", Some("orders/")),
            (":1:user/7", "", Some(":1:")),
            ("shop/bücher:7", "shop/", Some("shop/bücher:")),
            ("shared/db/1", "shop/", Some("shared/")),
            ("shop/order-17", "shop/", None),
            ("//", "", None),
        ] {
            let lock = LockName::parse(name).unwrap();
            assert_eq!(class_prefix(&lock, &Team(team.into())), class, "{name}");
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
