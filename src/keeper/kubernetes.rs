//! The objects of one namespace in the Kubernetes API.

use std::time::Duration;

use bytes::Bytes;
use reqwest::Method;
use serde_json::{Value, json};
use tokio::time::sleep;

use sidelock_admin_client::encode_path_segment;
use sidelock_admin_client::exit::Failure;
use sidelock_injector::webhook::kubernetes_client::ApiServer;

/// The name under which Kubernetes records the fields that the keeper has set. Those of earlier Helm charts used the same.
pub const FIELD_MANAGER: &str = "sidelock-keeper";
/// Changes that come together cause one check. Also limits the rate if a watch ends at once.
const WATCH_PAUSE: Duration = Duration::from_millis(200);

#[derive(Debug, Clone, Copy)]
pub enum Kind {
    ConfigMap,
    Pod,
    Secret,
    StatefulSet,
    VolumeClaim,
    WebhookConfiguration,
}

pub struct Kubernetes {
    server: ApiServer,
    namespace: String,
}

/// A list as it was read. [`Kubernetes::wait_for_change`] continues from there.
pub struct ListVersion {
    path: String,
    version: String,
}

impl Kubernetes {
    pub fn in_cluster(namespace: &str) -> Self {
        Self {
            server: ApiServer::in_cluster(),
            namespace: encode_path_segment(namespace),
        }
    }

    /// Reads a path that is no object.
    pub async fn get_raw(&self, path: &str) -> Result<Bytes, Failure> {
        let found = self.server.get(path).await;
        let found = found.map_err(Failure::unavailable)?;
        found.ok_or_else(|| Failure::unavailable(format!("the API server has no {path}")))
    }

    pub async fn get(&self, kind: Kind, name: &str) -> Result<Option<Value>, Failure> {
        let found = self.server.get(&self.object_path(kind, name)).await;
        let found = found.map_err(Failure::unavailable)?;
        found.as_deref().map(parse).transpose()
    }

    pub async fn list_labelled(
        &self,
        kind: Kind,
        labels: &str,
    ) -> Result<(Vec<Value>, ListVersion), Failure> {
        self.list(kind, "labelSelector", labels).await
    }

    /// Reads an object that may not exist, so that it can be watched. Rights that are limited to its name permit that.
    pub async fn list_named(
        &self,
        kind: Kind,
        name: &str,
    ) -> Result<(Option<Value>, ListVersion), Failure> {
        let selector = format!("metadata.name={name}");
        let (mut items, version) = self.list(kind, "fieldSelector", &selector).await?;
        Ok((items.pop(), version))
    }

    /// Returns when the list may have changed. After a failure it never returns: the caller's timeout replaces the watch.
    pub async fn wait_for_change(&self, list: &ListVersion) {
        if let Err(error) = self.server.wait_for_change(&list.path, &list.version).await {
            tracing::warn!(%error, "cannot watch Kubernetes");
            std::future::pending::<()>().await;
        }
        sleep(WATCH_PAUSE).await;
    }

    /// Fails if the object exists.
    pub async fn create(&self, kind: Kind, object: &Value) -> Result<(), Failure> {
        let path = format!(
            "{}?fieldManager={FIELD_MANAGER}",
            self.collection_path(kind)
        );
        let body = ("application/json", object);
        let changed = self.server.change(Method::POST, &path, body).await;
        changed.map_err(Failure::unavailable)
    }

    /// Sets the fields that `patch` has, and removes those that are null in it. Items of lists are merged by their keys.
    pub async fn patch(&self, kind: Kind, name: &str, patch: &Value) -> Result<(), Failure> {
        let path = format!(
            "{}?fieldManager={FIELD_MANAGER}",
            self.object_path(kind, name)
        );
        let body = ("application/strategic-merge-patch+json", patch);
        let changed = self.server.change(Method::PATCH, &path, body).await;
        changed.map_err(Failure::unavailable)
    }

    /// Creates an object, or replaces the fields that the keeper has set before (server-side apply).
    pub async fn apply(&self, kind: Kind, name: &str, object: &Value) -> Result<(), Failure> {
        let path = self.object_path(kind, name);
        let path = format!("{path}?fieldManager={FIELD_MANAGER}&force=true");
        let body = ("application/apply-patch+yaml", object);
        let changed = self.server.change(Method::PATCH, &path, body).await;
        changed.map_err(Failure::unavailable)
    }

    /// Deletes the object with this `uid`, and never a later one with the same name.
    pub async fn delete(&self, kind: Kind, name: &str, uid: &str) -> Result<(), Failure> {
        let options =
            json!({"apiVersion": "v1", "kind": "DeleteOptions", "preconditions": {"uid": uid}});
        let (path, body) = (self.object_path(kind, name), ("application/json", &options));
        let changed = self.server.change(Method::DELETE, &path, body).await;
        changed.map_err(Failure::unavailable)
    }

    async fn list(
        &self,
        kind: Kind,
        parameter: &str,
        selector: &str,
    ) -> Result<(Vec<Value>, ListVersion), Failure> {
        let selector = encode_path_segment(selector);
        let path = format!("{}?{parameter}={selector}", self.collection_path(kind));
        let list = parse(&self.get_raw(&path).await?)?;
        let version = encode_path_segment(text(&list["metadata"]["resourceVersion"]));
        let items = list["items"].as_array().cloned().unwrap_or_default();
        Ok((items, ListVersion { path, version }))
    }

    fn object_path(&self, kind: Kind, name: &str) -> String {
        format!(
            "{}/{}",
            self.collection_path(kind),
            encode_path_segment(name)
        )
    }

    fn collection_path(&self, kind: Kind) -> String {
        let (group, plural) = match kind {
            Kind::ConfigMap => ("api/v1", "configmaps"),
            Kind::Pod => ("api/v1", "pods"),
            Kind::Secret => ("api/v1", "secrets"),
            Kind::StatefulSet => ("apis/apps/v1", "statefulsets"),
            Kind::VolumeClaim => ("api/v1", "persistentvolumeclaims"),
            Kind::WebhookConfiguration => {
                return "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations"
                    .to_owned();
            }
        };
        format!("/{group}/namespaces/{}/{plural}", self.namespace)
    }
}

/// The labels of objects that the keeper creates. With `app.kubernetes.io/instance`, Argo CD would take them for its own, and
/// prune them.
pub fn own_labels() -> Value {
    json!({"app.kubernetes.io/name": "sidelock", "app.kubernetes.io/managed-by": FIELD_MANAGER})
}

/// The text of a field; empty if it is absent.
pub fn text(field: &Value) -> &str {
    field.as_str().unwrap_or_default()
}

pub fn parse(json: &[u8]) -> Result<Value, Failure> {
    let parsed = serde_json::from_slice(json);
    parsed.map_err(|error| Failure::unavailable(format!("response of the API server: {error}")))
}
