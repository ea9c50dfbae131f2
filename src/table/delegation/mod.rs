pub mod lifecycle;
pub mod pending_tries;
mod reserved_places;
pub mod returns;
pub mod token_blocks;
mod turn_reports;
pub mod turns;
