//! Parses and checks what clients send: bodies and query strings.

pub(super) mod action_bodies;
pub(super) mod app_body;
pub(super) mod claim_body;
pub(super) mod prefer;
pub(super) mod query;
