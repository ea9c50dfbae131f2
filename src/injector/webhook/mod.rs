pub mod kubernetes_client;
pub mod server;
pub mod tls_files;
