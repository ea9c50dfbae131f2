//! Starts one Postgres server. Its advisory locks are in memory, and a replica would not have them.

use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

use anyhow::Context;
use rustix::process::{Signal, geteuid};

use super::paths::{program, scratch};
use super::process::{Process, first_line, free_port, run_to_end, wait_for};
use super::running_system::{Access, RunningSystem};
use crate::clients::{self, Protocol};

/// Postgres refuses to run as root, so root starts it as this user and group.
const NOBODY: u32 = 65_534;

pub struct Postgres {
    process: Process,
    url: String,
    version: String,
    _folder: tempfile::TempDir,
}

impl Postgres {
    pub async fn start() -> anyhow::Result<Self> {
        let (initdb, folder, port) = (find_initdb()?, scratch("postgres")?, free_port());
        let user = geteuid().is_root().then_some(NOBODY);
        std::os::unix::fs::chown(folder.path(), user, user)?;
        let command = |name| {
            let mut command = Command::new(initdb.with_file_name(name));
            command.current_dir(folder.path()).env("PGDATA", "data");
            if let Some(id) = user {
                command.uid(id).gid(id);
            }
            command
        };
        run_to_end(command("initdb").args([
            "--no-sync",
            "--no-locale",
            "--auth=trust",
            "--username=postgres",
        ]))?;
        let mut server = command("postgres");
        // An empty `-k` turns off the Unix socket, whose default folder only Debian's own server may write to.
        server.args(["-h", "127.0.0.1", "-p", &port.to_string(), "-k", ""]);
        let started = Self {
            process: Process::start(folder.path(), "postgres", &mut server)?,
            url: format!("postgres://postgres@127.0.0.1:{port}"),
            version: first_line(command("postgres").arg("--version")),
            _folder: folder,
        };
        wait_for("postgres", async || {
            clients::connect(Protocol::Postgres, &started.url)
                .await
                .is_ok()
        })
        .await?;
        Ok(started)
    }
}

/// Debian keeps the server's programs out of `PATH`.
fn find_initdb() -> anyhow::Result<PathBuf> {
    let versions = std::fs::read_dir("/usr/lib/postgresql")
        .into_iter()
        .flatten();
    let of_debian = versions.flatten().map(|it| it.path().join("bin/initdb"));
    let found = of_debian.filter(|path| path.is_file()).max();
    let found = found.or_else(|| program(None, "initdb").ok());
    found.context("Postgres is not installed")
}

impl Drop for Postgres {
    /// After SIGKILL, the server's shared memory would stay allocated. SIGTERM alone waits for all clients.
    fn drop(&mut self) {
        self.process.signal(Signal::INT);
        if let Err(error) = self.process.terminate() {
            eprintln!("stopping Postgres: {error}");
        }
    }
}

impl RunningSystem for Postgres {
    fn url(&self, _access: Access) -> String {
        self.url.clone()
    }

    fn processes(&self) -> Vec<(&'static str, u32)> {
        vec![("server", self.process.pid())]
    }

    fn version(&self) -> String {
        self.version.clone()
    }
}
