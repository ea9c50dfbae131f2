//! A `sidelock dev` for one test.

use std::io::{BufRead, BufReader};
use std::process::{Child, ChildStdout, Command, Stdio};

use sidelock_client::Client;

pub struct Server {
    pub url: String,
    process: Child,
    /// Stays open, because the server goes on printing.
    _output: BufReader<ChildStdout>,
}

impl Server {
    pub fn start() -> Self {
        let mut command = Command::new(std::env::var_os("SIDELOCK_BIN").unwrap_or("sidelock".into()));
        for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("SIDELOCK_")) {
            command.env_remove(name);
        }
        command.args(["dev", "--http", "127.0.0.1:0"]).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut process = command.spawn().expect("cannot start sidelock: run `make build`, or set SIDELOCK_BIN");
        let (mut output, mut line) = (BufReader::new(process.stdout.take().expect("a pipe")), String::new());
        output.read_line(&mut line).expect("text");
        let url = line.trim().strip_prefix("Sidelock is ready on ").expect("a ready server").to_owned();
        Self { url, process, _output: output }
    }

    pub fn client(&self) -> Client {
        Client::new().url(&self.url)
    }
}

impl Drop for Server {
    /// With SIGINT the server deletes its data, and waits for no holder.
    fn drop(&mut self) {
        let interrupt = Command::new("sh").arg("-c").arg(format!("kill -INT {}", self.process.id())).status();
        if !interrupt.is_ok_and(|status| status.success()) {
            self.process.kill().ok();
        }
        self.process.wait().ok();
    }
}
