//! Real processes with right, wrong and missing certificates.

mod audit;
mod commands;
mod consents;
mod hanging_files;
mod health_checks;
mod identity;
mod issuer;
mod lost_rights;
mod namespaces;
mod network;
mod operators;
mod reach;
mod rotation;
mod rules;
mod saturation;
mod settings;
mod stale_names;
mod teams;
mod tokens;
mod tunnels;
