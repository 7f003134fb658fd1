//! Recovery of an item that a signal handler discards after a receiver has returned it.
//!
//! In `item = next(receiver)`, Python runs signal handlers between the return of `next` and the assignment. If
//! one raises, the item is only on the caller's evaluation stack, and unwinding frees it. A [`Guard`] is part of
//! the item, so it is dropped at that moment. It recognizes the case by the exception in flight, whose traceback
//! begins at the very instruction that asked for the item.
//!
//! A native consumer such as `map(int, receiver)` frees the item before its caller's frame is added to the
//! traceback, and an assigned item is kept alive by the traceback's frame. A later read at the same instruction
//! can fail and free a delivered item, as in a list comprehension. Its traceback continues into this package.

use std::cell::RefCell;
use std::sync::{Arc, Mutex, Weak};

use pyo3::intern;
use pyo3::prelude::*;

use crate::lock;

type Undo = Mutex<Option<Box<dyn FnOnce() + Send>>>;

thread_local! {
    /// The undo action of the item that this thread received last.
    static LATEST: RefCell<Weak<Undo>> = const { RefCell::new(Weak::new()) };
}

/// An instruction of a running frame, as `id(frame)` and `frame.f_lasti`.
#[derive(Clone, Copy, PartialEq, Eq, FromPyObject)]
pub(crate) struct CallSite(usize, i64);

impl CallSite {
    /// Returns the instruction at which `error` is unwinding the stack, unless a read raised it.
    fn unwound_by(py: Python<'_>, error: &PyErr) -> Option<Self> {
        let traceback = error.traceback(py)?;
        if is_in_package(&traceback.getattr(intern!(py, "tb_next")).ok()?).unwrap_or(false) {
            return None;
        }
        let frame = traceback.getattr(intern!(py, "tb_frame")).ok()?;
        let instruction = traceback.getattr(intern!(py, "tb_lasti")).ok()?.extract().ok()?;
        Some(Self(frame.as_ptr().addr(), instruction))
    }
}

/// Returns whether a traceback entry is in the blocking interface. Fails for `None`.
fn is_in_package(entry: &Bound<'_, PyAny>) -> PyResult<bool> {
    let module = entry.getattr("tb_frame")?.getattr("f_globals")?.get_item("__name__")?;
    Ok(module.extract::<&str>()?.starts_with("peerchannel.blocking."))
}

/// Runs an undo action if an exception at a call site frees the object that holds the guard.
#[pyclass(frozen, module = "peerchannel._native")]
pub(crate) struct Guard {
    site: CallSite,
    undo: Arc<Undo>,
}

impl Guard {
    /// Creates the guard of the item that this thread is receiving.
    ///
    /// This releases the undo action of the thread's previous item, which has arrived by now. An application that
    /// keeps its items therefore does not keep their undo state.
    pub(crate) fn new(site: CallSite, undo: impl FnOnce() + Send + 'static) -> Self {
        let guard = Self { site, undo: Arc::new(Mutex::new(Some(Box::new(undo)))) };
        if let Some(previous) = LATEST.replace(Arc::downgrade(&guard.undo)).upgrade() {
            let _released = lock(&previous).take();
        }
        guard
    }

    /// Attaches this guard to a `Guarded`.
    pub(crate) fn attach(self, item: &Bound<'_, PyAny>) -> PyResult<()> {
        // `object.__setattr__` also works on a frozen dataclass.
        let py = item.py();
        let arguments = (item, intern!(py, "_guard"), self);
        py.get_type::<PyAny>().call_method1(intern!(py, "__setattr__"), arguments).map(drop)
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        let Some(undo) = lock(&self.undo).take() else { return };
        Python::try_attach(|py| {
            let Some(error) = PyErr::take(py) else { return };
            if CallSite::unwound_by(py, &error) == Some(self.site) {
                undo();
            }
            error.restore(py);
        });
    }
}
