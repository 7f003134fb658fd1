//! Conversion of Python arguments to the library's types.

use std::num::NonZeroUsize;
use std::time::Duration;

use peerchannel::Bytes;
use pyo3::exceptions::{PyOverflowError, PyTypeError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict, PyMemoryView, PySequence, PyString};

/// The bytes of a buffer, or a `str` as UTF-8, in Python's memory.
pub(crate) enum Buffer<'py> {
    Bytes(Bound<'py, PyBytes>),
    Text(Bound<'py, PyString>),
}

impl Buffer<'_> {
    /// Returns the bytes. Fails for a `str` with a lone surrogate.
    pub(crate) fn as_bytes(&self) -> PyResult<&[u8]> {
        match self {
            Self::Bytes(bytes) => Ok(bytes.as_bytes()),
            Self::Text(text) => Ok(text.to_str()?.as_bytes()),
        }
    }
}

impl<'py> FromPyObject<'_, 'py> for Buffer<'py> {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, 'py, PyAny>) -> PyResult<Self> {
        if let Ok(bytes) = object.cast::<PyBytes>() {
            return Ok(Self::Bytes(bytes.to_owned()));
        }
        if let Ok(text) = object.cast::<PyString>() {
            return Ok(Self::Text(text.to_owned()));
        }
        let Ok(buffer) = PyMemoryView::from(&object) else {
            let found = object.get_type().name()?;
            return Err(PyTypeError::new_err(format!("expected str or a bytes-like object, not {found}")));
        };
        buffer.call_method0("tobytes")?.extract()
    }
}

/// A copy of a [`Buffer`].
#[derive(Default)]
pub(crate) struct Payload(pub(crate) Bytes);

impl FromPyObject<'_, '_> for Payload {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, '_, PyAny>) -> PyResult<Self> {
        Ok(Self(Bytes::copy_from_slice(object.extract::<Buffer<'_>>()?.as_bytes()?)))
    }
}

/// A number of seconds, or a `timedelta`.
#[derive(Clone, Copy)]
pub(crate) struct Seconds(pub(crate) Duration);

impl Seconds {
    /// Maximum duration. Longer ones, including `math.inf`, are clamped to it so that computing a deadline
    /// cannot overflow.
    const MAX: Duration = Duration::from_hours(100 * 365 * 24);

    /// Converts a timeout to a duration, where `None` means no limit.
    pub(crate) fn or_max(timeout: Option<Self>) -> Duration {
        timeout.map_or(Self::MAX, |timeout| timeout.0)
    }
}

impl FromPyObject<'_, '_> for Seconds {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, '_, PyAny>) -> PyResult<Self> {
        let seconds: f64 = match object.extract() {
            Ok(seconds) => seconds,
            Err(error) => object
                .call_method0("total_seconds")
                .map_err(|_| without_overflow(object.py(), error))?
                .extract()?,
        };
        if seconds.is_nan() || seconds < 0.0 {
            return Err(PyValueError::new_err(format!("a duration must be 0 s or more, not {seconds}")));
        }
        Ok(Self(Duration::from_secs_f64(seconds.min(Self::MAX.as_secs_f64()))))
    }
}

/// A non-negative integer. Out-of-range values raise `ValueError`, whereas PyO3's own conversion raises
/// `OverflowError`.
#[derive(Clone, Copy)]
pub(crate) struct Count<T>(pub(crate) T);

impl<T: TryFrom<i128>> FromPyObject<'_, '_> for Count<T> {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, '_, PyAny>) -> PyResult<Self> {
        let number: i128 = object.extract().map_err(|error| without_overflow(object.py(), error))?;
        T::try_from(number).map(Self).map_err(|_| PyValueError::new_err(format!("{number} is out of range")))
    }
}

/// Turns an `OverflowError` into a `ValueError`. The message omits the number, which may be too long to
/// print.
fn without_overflow(py: Python<'_>, error: PyErr) -> PyErr {
    if error.is_instance_of::<PyOverflowError>(py) {
        PyValueError::new_err("the number is out of range")
    } else {
        error
    }
}

/// The number of items that may be handled at the same time.
#[derive(Clone, Copy)]
pub(crate) struct Concurrency(pub(crate) NonZeroUsize);

impl FromPyObject<'_, '_> for Concurrency {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, '_, PyAny>) -> PyResult<Self> {
        let Count::<i128>(number) = object.extract()?;
        let count = u16::try_from(number).ok().and_then(|count| NonZeroUsize::new(count.into()));
        count.map(Self).ok_or_else(|| {
            PyValueError::new_err(format!("concurrency must be 1 to {}, not {number}", u16::MAX))
        })
    }
}

/// Keyword arguments that the Python layer forwards as a dictionary.
pub(crate) struct Options<'py>(pub(crate) Bound<'py, PyDict>);

impl<'py> Options<'py> {
    /// Extracts an option. Returns `None` if it is missing or `None`.
    pub(crate) fn get<T: FromPyObjectOwned<'py>>(&self, name: &str) -> PyResult<Option<T>> {
        self.0.get_item(name)?.map_or(Ok(None), |value| named(name, &value))
    }

    pub(crate) fn required<T: FromPyObjectOwned<'py>>(&self, name: &str) -> PyResult<T> {
        named(name, &self.0.as_any().get_item(name)?)
    }

    pub(crate) fn flag(&self, name: &str) -> PyResult<bool> {
        Ok(self.get(name)?.unwrap_or(false))
    }

    /// Extracts an option that takes one value or a sequence of values.
    pub(crate) fn list<T: FromPyObjectOwned<'py>>(&self, name: &str) -> PyResult<Vec<T>> {
        match self.get::<Bound<'py, PyAny>>(name)? {
            Some(many) if many.cast::<PySequence>().is_ok() && !many.is_instance_of::<PyString>() => {
                named(name, &many)
            }
            Some(one) => Ok(vec![named(name, &one)?]),
            None => Ok(Vec::new()),
        }
    }

    /// Returns the fields of an option that is a dataclass.
    pub(crate) fn fields(&self, name: &str, class: &str) -> PyResult<Option<Self>> {
        let value = self.get::<Bound<'py, PyAny>>(name)?;
        value.map(|value| Self::of_dataclass(name, &value, class)).transpose()
    }

    pub(crate) fn of_dataclass(name: &str, value: &Bound<'py, PyAny>, class: &str) -> PyResult<Self> {
        if !value.is_instance(&value.py().import("peerchannel._options")?.getattr(class)?)? {
            let found = value.get_type().name()?;
            return Err(PyTypeError::new_err(format!("{name}: expected peerchannel.{class}, not {found}")));
        }
        Ok(Self(value.getattr("__dict__")?.cast_into()?))
    }
}

/// Converts one option, and names it in the error.
pub(crate) fn named<'py, T: FromPyObjectOwned<'py>>(name: &str, value: &Bound<'py, PyAny>) -> PyResult<T> {
    value.extract().map_err(|error: T::Error| {
        let (error, py): (PyErr, _) = (error.into(), value.py());
        let message = format!("{name}: {}", error.value(py));
        if error.is_instance_of::<PyTypeError>(py) {
            PyTypeError::new_err(message)
        } else {
            PyValueError::new_err(message)
        }
    })
}
