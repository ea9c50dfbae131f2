//! Opens a secret URL. All users can read a browser's arguments, so it gets a private file that redirects to the URL.

use std::convert::Infallible;
use std::io::{self, Write};
use std::process::Stdio;

use tokio::process::Command;

use crate::platform::os::{OperatingSystem as _, Os};

/// Returns only if it fails. The file stays until the future is dropped, because the program that opens it may end before it is read.
pub async fn open(url: &str) -> io::Result<Infallible> {
    // Its mode is 0600.
    let mut file = tempfile::Builder::new()
        .prefix("sidelock-ui-")
        .suffix(".html")
        .tempfile()?;
    writeln!(
        file,
        r#"<!doctype html><meta http-equiv="refresh" content="0;url={url}"><a href="{url}">Sidelock</a>"#
    )?;
    let program = std::env::var("BROWSER").ok().filter(|it| !it.is_empty());
    let program = program.as_deref().unwrap_or(Os::OPEN_PROGRAM);
    let status = Command::new(program)
        .arg(file.path())
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        // Ctrl-C must not close the user's other tabs.
        .process_group(0)
        .status();
    let cause = match status.await {
        Ok(status) if status.success() => std::future::pending().await,
        Ok(status) => status.to_string(),
        Err(error) => error.to_string(),
    };
    Err(io::Error::other(format!("{program}: {cause}")))
}
