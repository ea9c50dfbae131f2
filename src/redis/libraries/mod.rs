//! What is particular to one library: the shape of its lock, its other keys, and how its clients wait.

pub mod python_redis_lock;
pub mod redisson;
pub mod redlock;
pub mod spring;
pub mod symfony;
