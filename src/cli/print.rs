//! Output of commands: tables and JSON on stdout, notes on stderr.

use std::io::ErrorKind;
use std::os::fd::AsFd;
use std::time::Duration;

use comfy_table::{ContentArrangement, Table, presets};
use serde::Serialize;
use tokio::io::Interest;
use tokio::net::unix::pipe;

use super::exit::{self, CommandResult, Failure};
use crate::config::duration::HumanDuration;
use crate::config::{inert_text, prefix};
use crate::telemetry::logging::output::{STDERR, STDOUT};

/// Prints a table, or `empty` if it has no rows.
pub fn table(headings: &[&str], rows: Vec<Vec<String>>, empty: &str) -> CommandResult {
    if rows.is_empty() {
        return line(empty);
    }
    line(&table_lines(headings, rows).join("\n"))
}

/// The headings, and then one line for each row.
pub fn table_lines(headings: &[&str], rows: Vec<Vec<String>>) -> Vec<String> {
    let mut table = Table::new();
    table
        .load_style(presets::NOTHING)
        .set_content_arrangement(ContentArrangement::Disabled);
    table.set_header(headings.iter().copied());
    for row in rows {
        table.add_row(row.iter().map(|cell| sanitize(cell)));
    }
    let text = table.to_string();
    text.lines().map(|it| it.trim_end().to_owned()).collect()
}

/// Prints indented JSON.
pub fn json(value: &impl Serialize) -> CommandResult {
    line(&format!("{:#}", serde_json::json!(value)))
}

/// Prints a line. A closed stdout (`| head`) is not an error.
pub fn line(text: &str) -> CommandResult {
    match STDOUT.write_line(&inert_text::escape_lines(text)) {
        Ok(()) => Ok(exit::OK),
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(exit::OK),
        Err(error) => Err(Failure::new(exit::FAILED, error)),
    }
}

/// Waits until nobody reads stdout any more, without writing to it. Never returns for a file.
pub async fn reader_gone() {
    let stdout = std::io::stdout().as_fd().try_clone_to_owned();
    // The checked variant refuses sockets, and would make stdout non-blocking.
    if let Ok(stdout) = stdout.and_then(pipe::Sender::from_owned_fd_unchecked) {
        while let Ok(event) = stdout.ready(Interest::WRITABLE).await {
            if event.is_write_closed() {
                return;
            }
            // Makes `ready` wait for the next event.
            stdout
                .try_io::<()>(|| Err(ErrorKind::WouldBlock.into()))
                .ok();
        }
    }
    std::future::pending().await
}

/// Prints a note about the result on stderr, so that it does not disturb programs that read stdout.
pub fn note(text: &str) {
    // If stderr is closed, there is nowhere to report it.
    STDERR
        .write_line(&format!("sidelock: {}", sanitize(text)))
        .ok();
}

/// Prints a warning if a prefix of lock names hardly matches what its author means.
pub fn warn_of_prefix(typed: &str) {
    if let Some(warning) = prefix::warning(typed) {
        note(&format!("warning: {warning}"));
    }
}

/// The text of a field for a table; nothing if it is absent.
pub fn optional(value: Option<impl ToString>) -> String {
    value.map(|value| value.to_string()).unwrap_or_default()
}

/// Milliseconds in a readable unit; nothing if they are absent.
pub fn format_millis(ms: Option<u64>) -> String {
    optional(ms.map(|ms| HumanDuration(Duration::from_millis(ms))))
}

/// Escapes users' text. Unlike [`line`], also its line breaks, with which it could pass for another row.
pub fn sanitize(text: &str) -> String {
    inert_text::escape(text).into_owned()
}
