//! Queues in front of stderr and stdout, so that a reader that hangs blocks no thread that serves or renews.
//!
//! A thread of its own writes each queue. `tracing-appender` does the same, but it counts lines instead of bytes, drops the
//! newest ones, which explain an exit, and prints to stdout when it cannot flush.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::os::fd::AsFd;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};

use sidelock_config::inert_text::escape_serialized;
use sidelock_config::limits::LOG_QUEUE_BYTES_MAX;

/// What a queued line costs in addition to its text: its slot in the queue, and the allocator's rounding.
const LINE_OVERHEAD_BYTES: usize = 48;
/// At the exit, the time for all lines, and then again for the last ones.
const EXIT_WAIT: Duration = Duration::from_secs(1);
/// The lines that a slow reader still gets at the exit. Enough for a panic with its backtrace.
const LAST_LINES_BYTES: usize = 16 * 1024;
/// See [`Output::flush_briefly`].
const BRIEF_WAIT: Duration = Duration::from_millis(100);
/// Pause before the next write to a full pipe that another process has made non-blocking.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

pub static STDERR: Output = Output::new(Stream::Stderr);
pub static STDOUT: Output = Output::new(Stream::Stdout);

#[derive(Debug, Clone, Copy)]
enum Stream {
    Stdout,
    Stderr,
}

/// A standard stream. Until [`Output::start_queue`], callers write to it themselves, and wait for its reader.
pub struct Output {
    stream: Stream,
    /// `None` until the queue is started.
    queue: Mutex<Option<LineQueue>>,
    has_lines: Condvar,
    is_written: Condvar,
}

#[derive(Default)]
struct LineQueue {
    lines: VecDeque<Box<[u8]>>,
    bytes: usize,
    /// See [`Output::allow_burst`].
    burst_bytes: usize,
    /// Whether the writer has taken a line and not finished it.
    is_writing: bool,
    /// Whether a caller has waited in vain since the last write.
    is_stuck: bool,
    dropped: u64,
    /// The part of `dropped` that the log has reported.
    reported: u64,
}

impl Output {
    const fn new(stream: Stream) -> Self {
        Self {
            stream,
            queue: Mutex::new(None),
            has_lines: Condvar::new(),
            is_written: Condvar::new(),
        }
    }

    /// From now on, no write blocks. The process has to call [`flush_at_exit`].
    ///
    /// # Errors
    /// If the system refuses a file descriptor or a thread.
    pub fn start_queue(&'static self) -> io::Result<()> {
        // Not through `io::stdout()`, whose buffer splits lines.
        let descriptor = match self.stream {
            Stream::Stdout => io::stdout().as_fd().try_clone_to_owned(),
            Stream::Stderr => io::stderr().as_fd().try_clone_to_owned(),
        };
        self.start_writer(File::from(descriptor?))
    }

    fn start_writer(&'static self, sink: impl Write + Send + 'static) -> io::Result<()> {
        let mut queue = self.lock();
        if queue.is_none() {
            let thread = std::thread::Builder::new().name("output".to_owned());
            thread.spawn(move || self.write_queued_lines(sink))?;
            *queue = Some(LineQueue::default());
        }
        Ok(())
    }

    /// Writes the text and a line break, all or nothing. A full queue drops its oldest lines.
    ///
    /// # Errors
    /// Only without a queue.
    pub fn write_line(&self, text: &str) -> io::Result<()> {
        self.write_whole(format!("{text}\n").as_bytes())
    }

    fn write_whole(&self, line: &[u8]) -> io::Result<()> {
        let line = &*escape_serialized(line);
        if let Some(queue) = &mut *self.lock() {
            queue.push(line);
            self.has_lines.notify_one();
            return Ok(());
        }
        match self.stream {
            Stream::Stdout => io::stdout().write_all(line).and(io::stdout().flush()),
            Stream::Stderr => io::stderr().write_all(line),
        }
    }

    /// Raises the limit of the queue to `bytes` until the reader has caught up.
    pub(super) fn allow_burst(&self, bytes: usize) {
        if let Some(queue) = &mut *self.lock() {
            queue.burst_bytes = bytes;
        }
    }

    /// Gives a healthy reader the queued lines before the caller goes on. Waits for a reader that hangs only the first time.
    pub fn flush_briefly(&self) {
        if self.lock().as_ref().is_some_and(|queue| !queue.is_stuck) {
            self.wait_until_written(BRIEF_WAIT);
        }
    }

    fn flush_at_exit(&self) {
        self.wait_until_written(EXIT_WAIT);
        if let Some(queue) = &mut *self.lock() {
            queue.shrink_to(LAST_LINES_BYTES);
        }
        self.wait_until_written(EXIT_WAIT);
    }

    fn wait_until_written(&self, limit: Duration) {
        let is_busy = |queue: &mut Option<LineQueue>| {
            let queue = queue.as_ref();
            queue.is_some_and(|queue| queue.is_writing || !queue.lines.is_empty())
        };
        let mut queue = self.lock();
        let waited = self.is_written.wait_while_for(&mut queue, is_busy, limit);
        if let Some(queue) = &mut *queue {
            queue.is_stuck = waited.timed_out();
        }
    }

    fn write_queued_lines(&self, mut sink: impl Write) {
        loop {
            let line = self.next_line();
            let is_lost = write_all(&mut sink, &line).is_err();
            let unreported = self.lock().as_mut().and_then(|it| it.finish_line(is_lost));
            if let Some(dropped) = unreported {
                tracing::warn!(dropped, stream = ?self.stream, "log lines were dropped because their reader did not keep up");
            }
        }
    }

    fn next_line(&self) -> Box<[u8]> {
        let mut guard = self.lock();
        loop {
            if let Some(queue) = &mut *guard {
                let line = queue.pop();
                queue.is_writing = line.is_some();
                if let Some(line) = line {
                    return line;
                }
            }
            self.is_written.notify_all();
            self.has_lines.wait(&mut guard);
        }
    }

    fn dropped(&self) -> u64 {
        self.lock().as_ref().map_or(0, |queue| queue.dropped)
    }

    /// Never held during a write.
    fn lock(&self) -> MutexGuard<'_, Option<LineQueue>> {
        self.queue.lock()
    }
}

/// For `tracing-subscriber`, which passes each line in one call. It would report an error with `eprintln!`, so there are none.
impl Write for &Output {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.write_whole(line).ok();
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl LineQueue {
    fn push(&mut self, line: &[u8]) {
        self.bytes += line.len() + LINE_OVERHEAD_BYTES;
        self.lines.push_back(line.into());
        self.shrink_to(LOG_QUEUE_BYTES_MAX.max(self.burst_bytes));
    }

    fn pop(&mut self) -> Option<Box<[u8]>> {
        let line = self.lines.pop_front()?;
        self.bytes -= line.len() + LINE_OVERHEAD_BYTES;
        if self.lines.is_empty() {
            self.burst_bytes = 0;
        }
        Some(line)
    }

    /// Drops the oldest lines, but never the newest one.
    fn shrink_to(&mut self, bytes: usize) {
        while self.bytes > bytes && self.lines.len() > 1 {
            self.pop();
            self.dropped += 1;
        }
    }

    /// Returns the number of dropped lines to report, once the reader has caught up.
    fn finish_line(&mut self, is_lost: bool) -> Option<u64> {
        self.is_stuck = false;
        self.dropped += u64::from(is_lost);
        if is_lost || !self.lines.is_empty() || self.reported == self.dropped {
            return None;
        }
        Some(self.dropped - std::mem::replace(&mut self.reported, self.dropped))
    }
}

/// Like [`Write::write_all`], but also waits for a non-blocking pipe, so that no line ends in its middle.
fn write_all(sink: &mut impl Write, mut rest: &[u8]) -> io::Result<()> {
    while !rest.is_empty() {
        match sink.write(rest) {
            Ok(0) => return Err(ErrorKind::WriteZero.into()),
            Ok(written) => rest = &rest[written..],
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => std::thread::sleep(RETRY_PAUSE),
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Writes what is queued. Gives up on each stream after 2 s.
pub fn flush_at_exit() {
    STDOUT.flush_at_exit();
    STDERR.flush_at_exit();
}

/// The number of lines since the start that a full queue has dropped, or that could not be written.
pub(crate) fn dropped_lines() -> u64 {
    STDERR.dropped() + STDOUT.dropped()
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};
    use std::os::unix::net::UnixStream;

    use super::*;

    fn queue_before(sink: impl Write + Send + 'static) -> &'static Output {
        let output = Box::leak(Box::new(Output::new(Stream::Stderr)));
        output.start_writer(sink).expect("a thread");
        output
    }

    /// Writes 4 MB, and then the line `end`.
    fn overfill(output: &Output) {
        for number in 0..400 {
            let line = format!("{number:010000}");
            output.write_line(&line).expect("queued");
        }
        output.write_line("end").expect("queued");
    }

    fn assert_lines_are_whole_and_in_order_or_counted(output: &Output, reader: impl io::Read) {
        let lines = BufReader::new(reader).lines().map(|it| it.expect("text"));
        let lines: Vec<String> = lines.take_while(|line| line != "end").collect();
        assert!(lines.iter().all(|line| line.len() == 10_000));
        assert!(lines.is_sorted_by(|one, next| one < next));
        assert!(output.dropped() > 0);
        assert_eq!(lines.len() as u64 + output.dropped(), 400);
    }

    #[test]
    fn a_full_queue_drops_and_counts_its_oldest_lines() {
        let (reader, writer) = io::pipe().unwrap();
        let output = queue_before(writer);
        overfill(output);
        assert!(output.lock().as_ref().unwrap().bytes <= LOG_QUEUE_BYTES_MAX);
        assert_lines_are_whole_and_in_order_or_counted(output, reader);
    }

    #[test]
    fn a_burst_has_more_room_until_the_reader_has_caught_up() {
        let mut queue = LineQueue {
            burst_bytes: 4 * LOG_QUEUE_BYTES_MAX,
            ..LineQueue::default()
        };
        let line = vec![b'x'; LOG_QUEUE_BYTES_MAX / 2 - LINE_OVERHEAD_BYTES];
        for kept in [8, 2] {
            (0..10).for_each(|_| queue.push(&line));
            assert_eq!(std::iter::from_fn(|| queue.pop()).count(), kept);
        }
    }

    #[test]
    fn a_non_blocking_stream_gets_whole_lines() {
        let (reader, writer) = UnixStream::pair().unwrap();
        writer.set_nonblocking(true).unwrap();
        let output = queue_before(writer);
        overfill(output);
        assert_lines_are_whole_and_in_order_or_counted(output, reader);
    }

    #[test]
    fn the_exit_keeps_only_the_last_lines_for_a_slow_reader() {
        let (reader, writer) = io::pipe().unwrap();
        let output = queue_before(writer);
        overfill(output);
        output.flush_at_exit();
        assert!(output.lock().as_ref().unwrap().bytes <= LAST_LINES_BYTES);
        assert_lines_are_whole_and_in_order_or_counted(output, reader);
    }

    #[test]
    fn lines_for_a_closed_pipe_are_counted() {
        let (_, writer) = io::pipe().unwrap();
        let output = queue_before(writer);
        output.write_line("lost").unwrap();
        output.wait_until_written(Duration::from_secs(60));
        assert_eq!(output.dropped(), 1);
    }
}
