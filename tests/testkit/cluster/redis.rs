//! Single commands to the Redis port of a sidecar.

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use super::wait::in_time;

/// Sends a Redis command, and returns the first line of the reply.
pub async fn redis_call(address: &str, words: &[&str]) -> String {
    let mut connection = BufReader::new(TcpStream::connect(address).await.expect("connects"));
    let parts = words
        .iter()
        .map(|word| format!("${}\r\n{word}\r\n", word.len()));
    let command = format!("*{}\r\n{}", words.len(), parts.collect::<Vec<_>>().concat());
    connection
        .write_all(command.as_bytes())
        .await
        .expect("is sent");
    let mut reply = String::new();
    in_time(connection.read_line(&mut reply))
        .await
        .expect("a reply");
    reply.trim_end().to_owned()
}
