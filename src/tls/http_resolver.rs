//! Lets HTTP clients look up names with our resolver. Their own one takes a blocking thread of tokio for each connection: a
//! name server that hangs would use up those threads, and hold up the end of the process.

use std::io;
use std::net::SocketAddr;
use std::sync::LazyLock;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use hyper_util::client::legacy::connect::{HttpConnector, dns};
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use tower::Service;

use super::resolver::Resolver;

/// One for the process, because some clients are built for a single request.
static RESOLVER: LazyLock<Resolver> = LazyLock::new(Resolver::default);

#[derive(Debug, Clone, Copy)]
pub struct HttpResolver;

impl HttpResolver {
    /// Opens TCP connections like tonic's default connector. tonic adds TLS.
    pub fn connector() -> HttpConnector<Self> {
        let mut connector = HttpConnector::new_with_resolver(Self);
        connector.enforce_http(false);
        connector.set_nodelay(true);
        connector
    }
}

/// The clients replace port 0 with that of their URL.
async fn resolve(host: &str) -> io::Result<std::vec::IntoIter<SocketAddr>> {
    Ok(RESOLVER.resolve(host, 0).await?.into_iter())
}

impl Resolve for HttpResolver {
    fn resolve(&self, name: Name) -> Resolving {
        Box::pin(async move { Ok(Box::new(resolve(name.as_str()).await?) as Addrs) })
    }
}

impl Service<dns::Name> for HttpResolver {
    type Response = std::vec::IntoIter<SocketAddr>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: dns::Name) -> Self::Future {
        Box::pin(async move { resolve(name.as_str()).await })
    }
}
