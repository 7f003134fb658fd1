//! Conversion of message headers from and to Python.

use peerchannel::channel::Headers;
use pyo3::exceptions::{PyTypeError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyString};

/// A mapping of names to values, or pairs of a name and a value.
pub(crate) struct HeadersArgument(pub(crate) Headers);

impl FromPyObject<'_, '_> for HeadersArgument {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, '_, PyAny>) -> PyResult<Self> {
        let malformed = || PyTypeError::new_err("headers must be a mapping of str to str, or pairs of str");
        if object.is_instance_of::<PyString>() {
            return Err(malformed());
        }
        let pairs = if object.hasattr("items")? { object.call_method0("items")? } else { object.to_owned() };
        let mut headers = Headers::new();
        for pair in pairs.try_iter().map_err(|_| malformed())? {
            let [name, value]: [Bound<'_, PyString>; 2] = pair.and_then(|pair| {
                let is_text = pair.is_instance_of::<PyString>();
                pair.extract().ok().filter(|_| !is_text).ok_or_else(malformed)
            })?;
            headers
                .append(name.to_str()?, value.to_str()?)
                .map_err(|error| PyValueError::new_err(error.to_string()))?;
        }
        Ok(Self(headers))
    }
}

/// Returns the headers as pairs, in their order.
pub(crate) fn to_pairs(headers: &Headers) -> Vec<(String, String)> {
    headers.iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

/// Returns a dictionary with the first value of each name.
pub(crate) fn to_dict<'py>(py: Python<'py>, pairs: &[(String, String)]) -> PyResult<Bound<'py, PyDict>> {
    let dict = PyDict::new(py);
    for (name, value) in pairs {
        if !dict.contains(name)? {
            dict.set_item(name, value)?;
        }
    }
    Ok(dict)
}
