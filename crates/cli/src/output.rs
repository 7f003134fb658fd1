//! Line output to stdout. A dedicated thread takes lines from a bounded queue, and writes and flushes each.
//!
//! A slow reader of stdout blocks the task that produces the lines, but never the mesh. First this queue
//! fills up, and then the task's subscription does. A full subscription either applies backpressure or
//! reports how many messages it dropped.

use std::io::{self, IsTerminal as _, Write as _};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};

use crate::failure::Failure;
use crate::printable::abridged;

/// Maximum number of lines queued for stdout (a guess).
const LINES_MAX: usize = 1024;

/// Maximum number of bytes queued for stdout: a few of the largest messages (a guess).
const BYTES_MAX: u32 = 8 << 20;

/// How long to wait at exit for the reader of stdout to take the queued lines.
const FINISH_TIME: Duration = Duration::from_millis(300);

/// The error returned when stdout has been closed by its reader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Closed;

/// Writes lines to stdout. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Lines {
    queue: mpsc::Sender<(Vec<u8>, OwnedSemaphorePermit)>,
    capacity: Arc<Semaphore>,
    // Waits for a hang-up without writing. Only the real stdout is polled.
    wait_for_hangup: fn() -> bool,
    // Set up by the first call of `closed`.
    hung_up: Arc<OnceLock<watch::Receiver<bool>>>,
}

/// A handle for waiting until the writer thread has written all queued lines.
#[derive(Debug)]
pub(crate) struct Written(oneshot::Receiver<io::Result<()>>);

impl Lines {
    /// Starts the writer thread, which ends when the last handle is dropped or stdout is closed.
    pub(crate) fn stdout() -> (Self, Written) {
        Self::to(io::stdout(), wait_for_stdout_hangup)
    }

    fn to(mut sink: impl io::Write + Send + 'static, wait_for_hangup: fn() -> bool) -> (Self, Written) {
        let (queue, mut lines) = mpsc::channel::<(Vec<u8>, OwnedSemaphorePermit)>(LINES_MAX);
        let (done, written) = oneshot::channel();
        std::thread::spawn(move || {
            let mut result = Ok(());
            while let Some((line, _room)) = lines.blocking_recv() {
                result = sink.write_all(&line).and_then(|()| sink.flush());
                if result.is_err() {
                    // Close before the line releases its permits, or `flushed` would take it for written.
                    lines.close();
                    break;
                }
            }
            // The receiver is gone if the command exited without waiting.
            let _ = done.send(result);
        });
        let capacity = Arc::new(Semaphore::new(BYTES_MAX as usize));
        (Self { queue, capacity, wait_for_hangup, hung_up: Arc::default() }, Written(written))
    }

    /// Queues a line, waiting while the queue is full. If the future is dropped while waiting, the line is
    /// not written.
    pub(crate) async fn line(&self, mut line: String) -> Result<(), Closed> {
        line.push('\n');
        self.bytes(line.into_bytes()).await
    }

    /// Like [`line`](Self::line), but queues raw bytes and appends no newline.
    pub(crate) async fn bytes(&self, bytes: Vec<u8>) -> Result<(), Closed> {
        let size = u32::try_from(bytes.len()).unwrap_or(BYTES_MAX).min(BYTES_MAX);
        let capacity = self.capacity.clone().acquire_many_owned(size).await.map_err(|_| Closed)?;
        self.queue.send((bytes, capacity)).await.map_err(|_| Closed)
    }

    /// Waits until everything that was queued before is written.
    pub(crate) async fn flushed(&self) -> Result<(), Closed> {
        // A line releases its permits when it is written, or dropped with the queue.
        let _all = self.capacity.acquire_many(BYTES_MAX).await.map_err(|_| Closed)?;
        if self.queue.is_closed() { Err(Closed) } else { Ok(()) }
    }

    /// Resolves when the reader of stdout has gone, as shown by a failed write or a hang-up.
    pub(crate) async fn closed(&self) {
        let watch = || {
            let ((sender, hung_up), wait) = (watch::channel(false), self.wait_for_hangup);
            // The thread is blocked until the hang-up, or until the process exits.
            std::thread::spawn(move || sender.send(wait()));
            hung_up
        };
        let mut hung_up = self.hung_up.get_or_init(watch).clone();
        tokio::select! {
            () = self.queue.closed() => {}
            Ok(()) = async { hung_up.wait_for(|hung_up| *hung_up).await.map(drop) } => {}
        }
    }
}

impl Written {
    /// Waits briefly for the queued lines to be written. Drop all handles first.
    ///
    /// A broken pipe is not a failure; any other write error is.
    pub(crate) async fn wait(self) -> Result<(), Failure> {
        match tokio::time::timeout(FINISH_TIME, self.0).await {
            Ok(Ok(Err(error))) if error.kind() != io::ErrorKind::BrokenPipe => Err(unwritable(&error)),
            _ => Ok(()),
        }
    }
}

pub(crate) fn unwritable(error: &io::Error) -> Failure {
    Failure::runtime(format!("cannot write to stdout: {error}"))
}

/// Blocks until the reader of stdout has hung up, which never happens to a regular file. Returns `false` if
/// stdout cannot be watched.
#[cfg(unix)]
fn wait_for_stdout_hangup() -> bool {
    use rustix::event::{PollFd, PollFlags, poll};
    let stdout = io::stdout();
    // `poll` reports errors and hang-ups even with an empty event mask.
    let mut asked = [PollFd::new(&stdout, PollFlags::empty())];
    rustix::io::retry_on_intr(|| poll(&mut asked, None))
        .is_ok_and(|_| asked[0].revents().intersects(PollFlags::ERR | PollFlags::HUP))
}

/// Returns `false`: on this platform only a failed write reveals a closed stdout.
#[cfg(not(unix))]
const fn wait_for_stdout_hangup() -> bool {
    false
}

/// Prints a line to stdout synchronously. For commands with little output.
pub(crate) fn say(text: &str) -> Result<(), Failure> {
    write_all(format!("{text}\n").as_bytes())
}

/// Like [`say`], for a long text of which a reader such as `head` may want only the start.
pub(crate) fn say_unless_closed(text: &str) -> Result<(), Failure> {
    let mut stdout = io::stdout().lock();
    match writeln!(stdout, "{text}").and_then(|()| stdout.flush()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(unwritable(&error)),
        _ => Ok(()),
    }
}

/// Like [`say`], but writes raw bytes and appends no newline.
pub(crate) fn write_all(bytes: &[u8]) -> Result<(), Failure> {
    let mut stdout = io::stdout().lock();
    stdout.write_all(bytes).and_then(|()| stdout.flush()).map_err(|error| unwritable(&error))
}

/// Prints a line to stderr. Write errors are ignored, because a command's result must not depend on stderr.
pub(crate) fn tell(text: &str) {
    let text = abridged(text);
    let _ = stderr().write_all(format!("{text}\n").as_bytes());
}

/// Returns stderr, or the log file of a Windows service, which has no stderr.
pub(crate) fn stderr() -> Box<dyn io::Write> {
    #[cfg(windows)]
    if let Some(file) = crate::windows_service::log_file() {
        return Box::new(file);
    }
    Box::new(io::stderr())
}

/// Returns whether a person reads stderr. Guesses and progress are printed only then, because cron mails any output.
pub(crate) fn is_interactive() -> bool {
    io::stderr().is_terminal()
}

/// Prints each line to stderr.
pub(crate) fn tell_all(lines: impl IntoIterator<Item = String>) {
    for line in lines {
        tell(&line);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::Mutex;
    use std::task::{Context, Poll, Wake, Waker};

    use super::*;

    #[derive(Clone, Default)]
    struct Sink(Arc<Mutex<Vec<u8>>>);

    impl io::Write for Sink {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().map_err(|_| io::Error::other("poisoned"))?.extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    struct Broken;

    impl io::Write for Broken {
        fn write(&mut self, _: &[u8]) -> io::Result<usize> {
            Err(io::ErrorKind::BrokenPipe.into())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[tokio::test]
    async fn lines_are_written_in_order_before_exit() {
        let sink = Sink::default();
        let (lines, written) = Lines::to(sink.clone(), || false);
        for number in 0..5000 {
            lines.line(number.to_string()).await.unwrap();
        }
        lines.flushed().await.unwrap();
        assert!(sink.0.lock().unwrap().ends_with(b"4999\n"));
        drop(lines);
        written.wait().await.unwrap();
        let text = String::from_utf8(sink.0.lock().unwrap().clone()).unwrap();
        assert!(text.lines().map(|line| line.parse::<u32>().unwrap()).eq(0..5000));
    }

    #[tokio::test]
    async fn broken_pipe_is_detected_on_write() {
        let (lines, _written) = Lines::to(Broken, || false);
        let _ = lines.line("x".into()).await;
        lines.closed().await;
        assert_eq!(lines.flushed().await, Err(Closed));
        assert_eq!(lines.line("y".into()).await, Err(Closed));
    }

    /// Otherwise a flush could succeed, and a cursor would move past the line that was not written.
    #[test]
    fn failed_write_closes_the_queue_before_it_wakes_a_flush() {
        /// Fails once it is told to.
        struct Full(std::sync::mpsc::Receiver<()>);

        impl io::Write for Full {
            fn write(&mut self, _: &[u8]) -> io::Result<usize> {
                self.0.recv().map_err(io::Error::other)?;
                Err(io::ErrorKind::StorageFull.into())
            }

            fn flush(&mut self) -> io::Result<()> {
                Ok(())
            }
        }

        /// Reports whether the queue is closed at the moment of the wake.
        struct Observer(Lines, std::sync::mpsc::Sender<bool>);

        impl Wake for Observer {
            fn wake(self: Arc<Self>) {
                self.1.send(self.0.queue.is_closed()).unwrap();
            }
        }

        let (fail, failing) = std::sync::mpsc::channel();
        let (lines, _written) = Lines::to(Full(failing), || false);
        let (report, is_closed) = std::sync::mpsc::channel();
        let waker = Waker::from(Arc::new(Observer(lines.clone(), report)));
        let mut cx = Context::from_waker(&waker);
        assert!(pin!(lines.line("x".into())).poll(&mut cx).is_ready());
        let mut flushed = pin!(lines.flushed());
        assert!(flushed.as_mut().poll(&mut cx).is_pending());
        fail.send(()).unwrap();
        assert!(is_closed.recv().unwrap());
        assert_eq!(flushed.poll(&mut cx), Poll::Ready(Err(Closed)));
    }

    #[tokio::test]
    async fn closed_output_is_detected_even_if_nothing_is_written() {
        let (lines, _written) = Lines::to(Sink::default(), || true);
        lines.closed().await;
    }
}
