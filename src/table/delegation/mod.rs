pub mod lifecycle;
pub mod pending_tries;
mod reserved_places;
pub mod returns;
pub mod token_blocks;
pub mod turns;
