//! Whether the grant of a claim has reached an app. Until then, the sidecar may take the grant back.

#[derive(Debug, Default)]
pub struct Delivery {
    /// Responses to the claim request, without those whose caller left before they were written.
    responses: u32,
    /// Whether any other response has shown the grant. An app may rely on it from then on.
    is_shown: bool,
}

impl Delivery {
    pub fn start(&mut self, responses: usize) {
        self.responses = u32::try_from(responses).unwrap_or(u32::MAX);
    }

    pub fn mark_shown(&mut self) {
        self.is_shown = true;
    }

    /// A caller has left before its response was written. True if no other response has the grant.
    pub fn record_failure(&mut self) -> bool {
        self.responses = self.responses.saturating_sub(1);
        self.responses == 0 && !self.is_shown
    }
}
