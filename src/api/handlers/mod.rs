//! One function for each operation: it parses the request, calls the sidecar, and builds the response.

pub(super) mod claims;
pub(super) mod clients;
pub(super) mod consents;
pub(super) mod docs;
pub(super) mod sidecar;
pub(super) mod test_kit;
pub(super) mod ui;
