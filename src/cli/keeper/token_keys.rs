//! Copies the issuer and the keys of service account tokens into a config map, from which the nodes read them.

use std::time::Duration;

use serde_json::json;
use tokio::time::sleep;

use super::kubernetes::{Kind, Kubernetes, own_labels, parse, text};
use super::retry::ProblemLog;
use crate::cli::exit::Failure;
use crate::config::duration;

#[derive(Debug, clap::Args)]
pub struct TokenArgs {
    /// Config map that gets the issuer and the keys of this Kubernetes cluster's service account tokens
    #[arg(long, value_name = "NAME", env = "SIDELOCK_KEEPER_TOKENS_CONFIG_MAP")]
    tokens_config_map: Option<String>,
    /// Time between two fetches of the keys. With 0s, only `prepare` fetches them
    #[arg(long, value_name = "TIME", env = "SIDELOCK_KEEPER_TOKENS_REFRESH", default_value = "1h",
          value_parser = duration::parse_min_hold)]
    tokens_refresh: Duration,
}

impl TokenArgs {
    pub const PROBLEM: &str = "cannot fetch the token keys. If only their issuer serves them, set tokens.source=discovery and tokens.issuer";

    pub async fn fetch(&self, kubernetes: &Kubernetes) -> Result<(), Failure> {
        let Some(name) = &self.tokens_config_map else {
            return Ok(());
        };
        let discovery = parse(
            &kubernetes
                .get_raw("/.well-known/openid-configuration")
                .await?,
        )?;
        let (issuer, keys) = (
            text(&discovery["issuer"]),
            kubernetes.get_raw("/openid/v1/jwks").await?,
        );
        // Nodes would admit nobody with such a file.
        if issuer.is_empty() || parse(&keys)?["keys"][0].is_null() {
            return Err(Failure::unavailable(
                "the API server names no issuer or no key",
            ));
        }
        let config_map = json!({
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": {"name": name, "labels": own_labels()},
            "data": {"issuer": issuer, "jwks.json": String::from_utf8_lossy(&keys).trim_end()},
        });
        kubernetes.apply(Kind::ConfigMap, name, &config_map).await?;
        tracing::info!(issuer, "fetched the token keys");
        Ok(())
    }

    /// Returns only if there is nothing to refresh.
    pub async fn keep_current(&self, kubernetes: &Kubernetes, period: Duration) {
        let mut problems = ProblemLog::default();
        while self.tokens_config_map.is_some() && !self.tokens_refresh.is_zero() {
            let fetched = problems.record(Self::PROBLEM, self.fetch(kubernetes).await);
            sleep(fetched.map_or(period, |()| self.tokens_refresh)).await;
        }
    }
}
