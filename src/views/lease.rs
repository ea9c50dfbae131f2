//! Words for the lease of a durable claim, as others see it.

use std::time::Duration;

use sidelock_config::duration::HumanDuration;

/// As in `durable, expires in 22 min`. `None` for other claims. Nodes before 0.6.0 report no time.
pub fn describe_lease(is_durable: bool, left_ms: Option<u64>) -> Option<String> {
    match left_ms.map(Duration::from_millis) {
        Some(left) => Some(format!("durable, expires in {}", HumanDuration(left))),
        None => is_durable.then(|| "durable".to_owned()),
    }
}
