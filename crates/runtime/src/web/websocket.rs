//! The browser's WebSocket as a datagram transport.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};

use js_sys::Uint8Array;
use tokio::sync::{Mutex, mpsc};
use wasm_bindgen::prelude::*;
use web_sys::{BinaryType, MessageEvent};

use super::executor::schedule;

/// Maximum number of received messages that wait for their task. Further ones are dropped, as by a full UDP
/// buffer of about 2 MB.
const RECEIVED_MAX: usize = 2048;

/// Maximum number of unsent bytes in the browser's buffer. Further messages are dropped, which makes QUIC's
/// congestion control slow down.
const BUFFERED_MAX: u32 = 1 << 20;

thread_local! {
    /// JavaScript objects cannot be sent between threads, as tokio requires of tasks, so handles hold only ids.
    static SOCKETS: RefCell<BTreeMap<u64, Socket>> = const { RefCell::new(BTreeMap::new()) };
    /// A listener that does nothing, and outlives its sockets.
    static IGNORE: Closure<dyn Fn()> = Closure::new(|| {});
}

struct Socket {
    socket: web_sys::WebSocket,
    _callback: Closure<dyn FnMut(MessageEvent)>,
}

/// A WebSocket whose binary messages may be dropped under load, like datagrams. Dropping it closes the socket.
#[derive(Debug)]
pub struct WebSocket {
    id: u64,
    /// An empty message comes first, when the socket has opened.
    received: Mutex<mpsc::Receiver<Vec<u8>>>,
}

impl WebSocket {
    /// Opens a WebSocket. Dropping the future cancels the attempt.
    ///
    /// # Errors
    /// Fails if the browser forbids the URL or the connection fails. Browsers do not reveal why it failed.
    pub async fn connect(url: &str) -> io::Result<Self> {
        let socket = Self::start(url)?;
        let failed = || io::Error::other("it is unreachable, or its certificate is not trusted");
        socket.receive().await.ok_or_else(failed)?;
        Ok(socket)
    }

    /// Sends a message, or drops it if the socket is congested or closed.
    pub fn send(&self, message: &[u8]) {
        SOCKETS.with_borrow(|sockets| {
            if let Some(Socket { socket, .. }) = sockets.get(&self.id)
                && socket.ready_state() == web_sys::WebSocket::OPEN
                && socket.buffered_amount() < BUFFERED_MAX
            {
                // A copy, because the `ws` package of Node.js does not copy what it queues.
                let _ = socket.send_with_js_u8_array(&Uint8Array::from(message));
            }
        });
    }

    /// Returns the next message, or `None` once the socket has closed. Cancel safe.
    pub async fn receive(&self) -> Option<Vec<u8>> {
        self.received.lock().await.recv().await
    }

    fn start(url: &str) -> io::Result<Self> {
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);
        let refused = |error: JsValue| io::Error::other(String::from(js_sys::Error::from(error).message()));
        let socket = web_sys::WebSocket::new(url).map_err(refused)?;
        socket.set_binary_type(BinaryType::Arraybuffer);
        let (sender, received) = mpsc::channel(RECEIVED_MAX);
        let mut sender = Some(sender);
        let callback = Closure::<dyn FnMut(MessageEvent)>::new(move |event: MessageEvent| {
            let (data, kind) = (event.data(), || event.type_());
            let message = match data.dyn_ref::<js_sys::ArrayBuffer>() {
                Some(buffer) => Some(Uint8Array::new(buffer).to_vec()),
                None if kind() == "message" => return,
                None => (kind() == "open").then(Vec::new),
            };
            match message.zip(sender.as_ref()) {
                Some((message, sender)) => drop(sender.try_send(message)),
                None => sender = None,
            }
            schedule();
        });
        set_callback(&socket, Some(callback.as_ref().unchecked_ref()));
        // An error is followed by `close`. In Node.js, one without a listener would end the process.
        IGNORE.with(|ignore| socket.set_onerror(Some(ignore.as_ref().unchecked_ref())));
        let id = NEXT_ID.fetch_add(1, Ordering::Relaxed);
        SOCKETS.with_borrow_mut(|sockets| sockets.insert(id, Socket { socket, _callback: callback }));
        Ok(Self { id, received: Mutex::new(received) })
    }
}

impl Drop for WebSocket {
    fn drop(&mut self) {
        if let Some(Socket { socket, .. }) = SOCKETS.with_borrow_mut(|sockets| sockets.remove(&self.id)) {
            set_callback(&socket, None);
            // Only an invalid close code makes this fail.
            let _ = socket.close();
        }
    }
}

fn set_callback(socket: &web_sys::WebSocket, callback: Option<&js_sys::Function>) {
    socket.set_onopen(callback);
    socket.set_onmessage(callback);
    socket.set_onclose(callback);
}
