//! Reports a renewed token or certificate on an open stream, so that the stream's rights do not end with the old one.

use std::time::Duration;

use futures::stream::{self, Stream};
use tokio::time::sleep;

use sidelock_config::token_file::TokenFile;
use sidelock_tls::credentials::Credentials;
use sidelock_wire::v1;

/// As for all other files.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// A frame after the first check, and after each change. Empty without TLS.
pub(super) fn frames(
    credentials: Option<&Credentials>,
    token_file: Option<&TokenFile>,
) -> impl Stream<Item = v1::SidecarFrame> + Send + use<> {
    let sources = credentials.map(|credentials| CredentialSources {
        credentials: credentials.clone(),
        token_file: token_file.cloned(),
        reported: None,
    });
    stream::unfold(sources, |sources| async move {
        let mut sources = sources?;
        let frame = v1::SidecarFrame {
            credentials: Some(sources.next_update().await),
            ..v1::SidecarFrame::default()
        };
        Some((frame, Some(sources)))
    })
}

struct CredentialSources {
    credentials: Credentials,
    token_file: Option<TokenFile>,
    reported: Option<v1::CredentialUpdate>,
}

impl CredentialSources {
    async fn next_update(&mut self) -> v1::CredentialUpdate {
        loop {
            sleep(CHECK_INTERVAL).await;
            let token = match &self.token_file {
                Some(file) => file.read_patiently().await.unwrap_or_default(),
                None => String::new(),
            };
            let expires_at = self.credentials.certificate_expires_at();
            let update = v1::CredentialUpdate {
                token,
                certificate_expires_at: expires_at.unwrap_or_default().as_secs(),
                certificate_chain: self
                    .credentials
                    .own_chain()
                    .map(|it| it.to_der())
                    .unwrap_or_default(),
            };
            if self.reported.as_ref() != Some(&update) {
                return self.reported.insert(update).clone();
            }
        }
    }
}
