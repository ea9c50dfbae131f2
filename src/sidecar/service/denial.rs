//! Describes a request that the access rules deny, in the terms that a rule needs: the verified identity, and whole lock names.

use std::fmt;
use std::sync::Arc;

/// A denial names at most this many locks.
const NAMES_MAX: usize = 8;

/// The default names neither an identity nor a lock.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Denial {
    /// `None` without TLS, and with nodes of earlier releases, which do not send it.
    identity: Option<Arc<str>>,
    /// For example `claim "shop/1"`.
    action: Option<Box<str>>,
}

impl Denial {
    /// `names` include the sidecar's name prefix. A request that names only a claim id has none.
    pub(crate) fn new<'a>(
        identity: Option<&Arc<str>>,
        verb: &str,
        names: impl IntoIterator<Item = &'a str>,
    ) -> Self {
        let mut names = names.into_iter().map(|name| format!("{name:?}"));
        let mut listed: Vec<String> = names.by_ref().take(NAMES_MAX).collect();
        listed.extend(names.next().map(|_| "more".to_owned()));
        Self {
            identity: identity.cloned(),
            action: (!listed.is_empty()).then(|| format!("{verb} {}", listed.join(" and ")).into()),
        }
    }
}

impl fmt::Display for Denial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let action = self.action.as_deref().unwrap_or("do this");
        match &self.identity {
            Some(identity) => write!(f, "no access rule lets {identity:?} {action}"),
            None => write!(f, "no access rule lets this sidecar {action}"),
        }
    }
}
