//! Gets a `sidelock dev` for a test, and calls the routes that it has for test kits. All functions block.

use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use crate::client::variable;
use crate::LockError;

const START_MAX: Duration = Duration::from_secs(60);
const STOP_MAX: Duration = Duration::from_secs(10);
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// The server ends the wait for a turn sooner.
const RESPONSE_MAX: Duration = Duration::from_secs(360);

/// Dropping it ends the process or the turn.
#[derive(Debug)]
pub(super) enum DevServer {
    Private(Child),
    Shared { _turn: BufReader<TcpStream> },
}

impl DevServer {
    /// Also returns the URL.
    pub(super) fn get() -> Result<(Self, String), String> {
        let Some(url) = variable("SIDELOCK_TEST_URL") else {
            let advice = "put sidelock 0.5.0 or later on the PATH, or set SIDELOCK_BIN or SIDELOCK_TEST_URL";
            return Self::start().map_err(|error| format!("{advice}: {error}"));
        };
        let url = url.trim_end_matches('/');
        let turn = open(url, "POST", "turn").map_err(|error| format!("SIDELOCK_TEST_URL={url}: {error}"))?;
        Ok((Self::Shared { _turn: turn }, url.to_owned()))
    }

    fn start() -> io::Result<(Self, String)> {
        let mut process = Command::new(variable("SIDELOCK_BIN").unwrap_or("sidelock".into()))
            .args(["dev", "--http", "127.0.0.1:0", "--stop-with-stdin"])
            .env_clear()
            .envs(std::env::vars_os().filter(|(name, _)| !name.to_string_lossy().starts_with("SIDELOCK_")))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()?;
        let (output, log) = process.stdout.take().zip(process.stderr.take()).expect("both are piped");
        let (server, (send_line, lines)) = (Self::Private(process), mpsc::channel());
        let log = thread::spawn(|| io::read_to_string(log));
        thread::spawn(move || {
            BufReader::new(output).lines().map_while(Result::ok).for_each(|it| drop(send_line.send(it)))
        });
        if let Some(url) = lines.recv_timeout(START_MAX).unwrap_or_default().strip_prefix("Sidelock is ready on ") {
            return Ok((server, url.to_owned()));
        }
        drop(server);
        Err(io::Error::other(format!("the server did not start\n{}", log.join().expect("reading does not panic")?)))
    }
}

impl Drop for DevServer {
    fn drop(&mut self) {
        let Self::Private(process) = self else { return };
        drop(process.stdin.take());
        let began = Instant::now();
        while let Ok(None) = process.try_wait() {
            if began.elapsed() > STOP_MAX {
                process.kill().ok();
            }
            thread::sleep(STOP_POLL_INTERVAL);
        }
    }
}

/// Returns the body of a successful response.
pub(super) fn open(url: &str, method: &str, route: &str) -> io::Result<BufReader<TcpStream>> {
    let host = url.strip_prefix("http://").ok_or(io::Error::other("the address must be http://HOST:PORT"))?;
    let mut socket = TcpStream::connect(host)?;
    socket.set_read_timeout(Some(RESPONSE_MAX))?;
    socket.write_all(format!("{method} /dev/{route} HTTP/1.0\r\nHost: localhost\r\n\r\n").as_bytes())?;
    let (mut response, mut head) = (BufReader::new(socket), String::new());
    while response.read_line(&mut head)? > "\r\n".len() {}
    let message = match head.split(' ').nth(1) {
        Some("200") => return Ok(response),
        Some("404") => "the server must be a `sidelock dev` of 0.5.0 or later, with one node and one sidecar".into(),
        Some(status) => LockError::of(status, io::read_to_string(response)?.as_bytes()).detail,
        None => "the server has closed the connection".into(),
    };
    Err(io::Error::other(message))
}
