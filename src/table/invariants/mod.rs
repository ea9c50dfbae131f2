pub mod checker;
pub mod lock_order;
pub mod lookup;
mod placement;
#[cfg(test)]
pub mod tests;
mod usage;
pub mod waits;
