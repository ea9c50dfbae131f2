//! Compares the generated parts of `docs/reference` with the code. `make reference` rewrites them.

mod commands;
mod limits;
mod page;
mod telemetry;
