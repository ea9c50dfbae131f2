//! Spring Integration's `RedisLockRegistry` keeps a lock in `REGISTRY:NAME`. In the mode `PUB_SUB_LOCK`, a registry subscribes
//! once for all its locks, and each message is the key of a lock that has become free. Versions up to October 2025 subscribe
//! to one channel, and later ones to a pattern.

/// The registry that subscribes to a pattern.
pub fn registry_of_pattern(pattern: &str) -> Option<&str> {
    pattern.strip_suffix("-channel:*")
}

/// The registry that subscribes to a channel.
pub fn registry_of_channel(channel: &str) -> Option<&str> {
    channel.strip_suffix("-channel")
}

pub fn has_key(registry: &str, key: &str) -> bool {
    key.strip_prefix(registry)
        .is_some_and(|rest| rest.starts_with(':'))
}

/// The channel of a key that matches the pattern of its registry.
pub fn channel_of(registry: &str, key: &str) -> String {
    format!("{registry}-channel:{key}")
}
