//! Lists the sidecars of each certificate authority, so that an operator knows when an authority can be removed.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;

use sidelock_config::limits::AUTHORITY_USERS_LISTED_MAX;
use sidelock_tls::trust::AuthorityId;
use sidelock_wire::v1;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum CertificateUser {
    Node(u16),
    Sidecar { identity: Arc<str>, address: IpAddr },
}

type StreamCounts = BTreeMap<CertificateUser, usize>;

/// Clones share the list. It has at most one entry for each open stream.
#[derive(Debug, Clone, Default)]
pub struct AuthorityUsers(Arc<Mutex<BTreeMap<Arc<AuthorityId>, StreamCounts>>>);

/// Dropping it removes the user from the list.
pub(super) struct ListedUser {
    list: AuthorityUsers,
    authority: Arc<AuthorityId>,
    user: CertificateUser,
}

impl AuthorityUsers {
    pub(super) fn add(&self, authority: Arc<AuthorityId>, user: CertificateUser) -> ListedUser {
        *self
            .0
            .lock()
            .entry(Arc::clone(&authority))
            .or_default()
            .entry(user.clone())
            .or_default() += 1;
        ListedUser {
            list: self.clone(),
            authority,
            user,
        }
    }

    /// Empty unless several authorities are trusted or in use.
    pub(super) fn report(&self, trusted_count: usize) -> Vec<v1::AuthorityUse> {
        let authorities = self.0.lock();
        if trusted_count.max(authorities.len()) < 2 {
            return Vec::new();
        }
        let describe = |user: &CertificateUser| match user {
            CertificateUser::Node(node_id) => format!("node {node_id}"),
            CertificateUser::Sidecar { identity, address } => format!("{identity} at {address}"),
        };
        authorities
            .iter()
            .map(|(authority, users)| v1::AuthorityUse {
                name: authority.name.clone(),
                fingerprint: authority.fingerprint.clone(),
                user_count: u32::try_from(users.len()).unwrap_or(u32::MAX),
                users: users
                    .keys()
                    .take(AUTHORITY_USERS_LISTED_MAX)
                    .map(describe)
                    .collect(),
            })
            .collect()
    }
}

impl Drop for ListedUser {
    fn drop(&mut self) {
        let mut authorities = self.list.0.lock();
        let users = authorities
            .get_mut(&self.authority)
            .expect("added with this user");
        if let Some(count @ 2..) = users.remove(&self.user) {
            users.insert(self.user.clone(), count - 1);
        }
        if users.is_empty() {
            authorities.remove(&self.authority);
        }
    }
}
