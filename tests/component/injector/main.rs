//! Tests of the admission webhook: what it changes in pods, and how it serves requests. No Kubernetes cluster is needed.
//! `validate.py` checks the pods in `pods/` against the schemas of Kubernetes.

mod annotations;
mod golden;
mod istio_template;
mod meshes;
mod namespaces;
mod pod_changes;
mod random;
mod resources;
mod sidecar;
mod skipped_pods;
mod support;
mod telemetry;
mod webhook;
