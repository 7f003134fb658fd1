//! A mechanism by which the tokio runtime's threads wake an event loop, of asyncio or gevent, without
//! taking the GIL.

#[cfg(unix)]
use std::io::{Read as _, Write as _};
#[cfg(unix)]
use std::os::{fd::AsRawFd as _, unix::net::UnixStream};
use std::sync::{Arc, Condvar, Mutex};
use std::task::{Wake, Waker};
use std::{io, mem};

use pyo3::prelude::*;

use crate::arguments::Seconds;
use crate::lock;

/// A queue of tokens that identify the operations which one event loop should poll again.
#[pyclass(frozen, module = "peerchannel._native")]
pub(crate) struct Wakeups(Arc<Queue>);

struct Queue {
    // A waker is consumed by waking, so this is bounded by the loop's own polls.
    tokens: Mutex<Vec<usize>>,
    filled: Condvar,
    /// A socket pair that wakes the event loop. The first socket is readable while tokens are queued.
    #[cfg(unix)]
    sockets: (UnixStream, UnixStream),
}

impl Wakeups {
    /// Returns a waker that queues `token`.
    pub(crate) fn waker(&self, token: usize) -> Waker {
        Arc::new(Token { queue: self.0.clone(), token }).into()
    }
}

#[pymethods]
impl Wakeups {
    #[new]
    fn new() -> io::Result<Self> {
        Ok(Self(Arc::new(Queue {
            tokens: Mutex::default(),
            filled: Condvar::new(),
            #[cfg(unix)]
            sockets: {
                let (reader, writer) = UnixStream::pair()?;
                reader.set_nonblocking(true)?;
                writer.set_nonblocking(true)?;
                (reader, writer)
            },
        })))
    }

    /// Returns the file descriptor for `loop.add_reader`.
    #[cfg(unix)]
    fn fileno(&self) -> i32 {
        self.0.sockets.0.as_raw_fd()
    }

    /// Removes and returns the tokens.
    fn take(&self) -> Vec<usize> {
        // Read first: a token that is added in between then leaves a spare byte, not a missed wakeup.
        #[cfg(unix)]
        let _ = (&self.0.sockets.0).read(&mut [0; 64]);
        mem::take(&mut lock(&self.0.tokens))
    }

    /// Like `take`, but waits up to `timeout` for a token.
    fn wait(&self, py: Python<'_>, timeout: Seconds) -> Vec<usize> {
        py.detach(|| {
            drop(self.0.filled.wait_timeout_while(lock(&self.0.tokens), timeout.0, |all| all.is_empty()));
        });
        self.take()
    }
}

struct Token {
    queue: Arc<Queue>,
    token: usize,
}

impl Wake for Token {
    fn wake(self: Arc<Self>) {
        let mut tokens = lock(&self.queue.tokens);
        tokens.push(self.token);
        if tokens.len() == 1 {
            drop(tokens);
            self.queue.filled.notify_one();
            // The write fails only if the socket is full, in which case it is already readable.
            #[cfg(unix)]
            let _ = (&self.queue.sockets.1).write(&[0]);
        }
    }
}
