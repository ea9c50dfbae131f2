//! Keeps the rights of an open stream current: follows the access rules, the issuer's keys, the trusted authorities, and
//! the sidecar's credential.

use std::pin::Pin;
use std::time::Duration;

use futures::stream::{self, BoxStream, StreamExt};
use tokio::time::{Sleep, sleep};

use super::access::{AccessControl, Admission, Rights, TokenKeys};
use super::certificate_watch::CertificateWatch;
use super::credential::{Moment, Standing, StreamCredential};
use sidelock_platform::clock::{BootClock, Clock, unix_nanos};
use sidelock_wire::v1::CredentialUpdate;

/// Tokio's timers stand still while the machine is suspended.
const REVIEW_INTERVAL_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AccessChange {
    Rules,
    /// The credential has lapsed, or counts again. See [`AccessWatch::lapse`].
    Credential,
    /// The stream must end, so that the sidecar shows its present credential. See [`AccessWatch::prepare_reconnect`].
    Reconnect,
}

enum ChangedSource {
    Rules,
    Keys,
    Authorities,
}

pub struct AccessWatch {
    control: AccessControl,
    rights: Rights,
    credential: StreamCredential,
    certificate: Option<CertificateWatch>,
    standing: Standing,
    changes: BoxStream<'static, ChangedSource>,
    next_review: Pin<Box<Sleep>>,
}

impl AccessWatch {
    /// `None` without TLS: such rights never change.
    pub(crate) fn start(control: &AccessControl, admission: Admission) -> Option<Self> {
        let proof = admission.proof?;
        let rules = control
            .rules
            .iter()
            .map(|rules| changes_of(rules.subscribe()));
        let rules = rules.map(|it| it.map(|()| ChangedSource::Rules).boxed());
        let keys = control.jwt_verifier.iter().map(|keys| match keys {
            TokenKeys::File(file) => changes_of(file.subscribe()),
            TokenKeys::Issuer(keys) => changes_of(keys.subscribe()),
        });
        let keys = keys.map(|it| it.map(|()| ChangedSource::Keys).boxed());
        let credentials = control
            .credentials
            .iter()
            .filter(|_| admission.certificate.is_some());
        let authorities = credentials.map(|it| {
            stream::unfold(it.subscribe(), |mut files| async move {
                files.changed().await;
                Some((ChangedSource::Authorities, files))
            })
            .boxed()
        });
        let changes =
            stream::select_all(rules.chain(keys).chain(authorities)).chain(stream::pending());
        let keys = control.jwt_verifier.as_ref().and_then(TokenKeys::current);
        let mut watch = Self {
            control: control.clone(),
            rights: admission.rights,
            credential: StreamCredential::new(
                proof,
                admission.sends_updates,
                now(),
                keys.as_deref(),
            ),
            certificate: admission.certificate,
            standing: Standing::Valid,
            changes: changes.boxed(),
            next_review: Box::pin(sleep(Duration::ZERO)),
        };
        watch.review();
        Some(watch)
    }

    /// Why the stream has no rights but those of a holder.
    pub(crate) fn lapse(&self) -> Option<&'static str> {
        match self.standing {
            Standing::Lapsed(reason) => Some(reason),
            Standing::Valid | Standing::NeedsReconnect => None,
        }
    }

    /// Takes effect in [`Self::next_change`].
    pub(crate) fn offer(&mut self, update: CredentialUpdate) {
        if let Some(certificate) = &mut self.certificate {
            certificate.offer(&update.certificate_chain);
        }
        self.credential.offer(update);
        self.next_review = Box::pin(sleep(Duration::ZERO));
    }

    /// The stream's [`Rights`] reflect the change when this returns. Safe to cancel.
    pub(crate) async fn next_change(&mut self) -> AccessChange {
        while self.standing != Standing::NeedsReconnect {
            let source = tokio::select! {
                biased;
                source = self.changes.next() => source,
                () = &mut self.next_review => None,
            };
            if let Some(ChangedSource::Rules) = source {
                return AccessChange::Rules;
            }
            let before = self.standing;
            self.review();
            if ![before, Standing::NeedsReconnect].contains(&self.standing) {
                return AccessChange::Credential;
            }
        }
        AccessChange::Reconnect
    }

    /// Lets the sidecar come back with the same token. An expired token keeps its streams to followers too, for the next
    /// leader. One with a withdrawn key keeps only the stream of its session.
    pub(crate) fn prepare_reconnect(&self, has_session: bool) {
        let keys = self
            .control
            .jwt_verifier
            .as_ref()
            .and_then(TokenKeys::current);
        if let Some(token) = self.credential.token()
            && (has_session || keys.is_some_and(|keys| keys.has_key_of(token)))
        {
            self.control.reconnect_passes.issue(BootClock.now(), token);
        }
    }

    fn review(&mut self) {
        let (now, source) = (now(), self.control.jwt_verifier.as_ref());
        let keys = source.and_then(TokenKeys::current);
        if let Some(certificate) = &mut self.certificate {
            self.credential
                .set_trust(certificate.review(&self.control.authority_users));
        }
        self.standing = self.credential.review(now, keys.as_deref());
        self.rights.set_lapsed(self.standing != Standing::Valid);
        if let Some(token) = self.credential.offered_token() {
            // The sidecar still works with its earlier token, so this is the warning before it fails.
            self.control.count_refused_token();
            if let Some(keys) = self.control.issuer_keys() {
                keys.fetch_if_unknown(token);
            }
        }
        let pause = self.credential.review_after(now.boot, self.standing);
        self.next_review = Box::pin(sleep(pause.min(REVIEW_INTERVAL_MAX)));
    }
}

fn now() -> Moment {
    Moment {
        boot: BootClock.now(),
        wall: Duration::from_nanos(unix_nanos()),
    }
}

fn changes_of<T: Send + Sync + 'static>(
    value: tokio::sync::watch::Receiver<T>,
) -> BoxStream<'static, ()> {
    let changes = stream::unfold(value, |mut value| async move {
        value.changed().await.ok()?;
        Some(((), value))
    });
    changes.boxed()
}
