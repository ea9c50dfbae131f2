//! A connection to the sidecar, over TCP, TLS or a Unix socket.

use std::fmt::Debug;

use tokio::io::{AsyncRead, AsyncWrite, BufReader};

pub(crate) type Connection = BufReader<Box<dyn Socket>>;
pub(crate) trait Socket: AsyncRead + AsyncWrite + Debug + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Debug + Send + Unpin> Socket for T {}
