//! Spring Integration's `RedisLockRegistry` keeps a lock in `REGISTRY:NAME`. In the mode `PUB_SUB_LOCK`, a registry subscribes
//! once for all its locks, and each message is the key of a lock that has become free.

/// The registry that subscribes to a pattern.
pub fn registry_of_pattern(pattern: &str) -> Option<&str> {
    pattern.strip_suffix("-channel:*")
}

/// The channel of a key, if the key belongs to the registry.
pub fn channel_of(registry: &str, key: &str) -> Option<String> {
    let is_own = key.strip_prefix(registry)?.starts_with(':');
    is_own.then(|| format!("{registry}-channel:{key}"))
}
