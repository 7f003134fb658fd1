//! Conversion of the outcomes and the errors of file transfers.

use peerchannel_content::{Download, Info, Kind, OfferError, TransferError};
use pyo3::prelude::*;
use pyo3::types::PyDict;

use crate::failure::Failure;
use crate::values::{ToPython, dict};

impl ToPython for Download {
    fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        match self {
            Self::Received { info, path, .. } => describe("ReceivedFile", &info, &dict!(py, path: path)),
            Self::Failed { info, why, .. } => describe("FailedFile", &info, &dict!(py, reason: why)),
            other => Err(Failure::new("FileError", format!("{other:?}")).into()),
        }
    }
}

/// Returns an instance of a dataclass that has the fields of `info` and the fields `more`.
pub(crate) fn describe<'py>(
    class: &str,
    info: &Info,
    more: &Bound<'py, PyDict>,
) -> PyResult<Bound<'py, PyAny>> {
    let (py, is_folder) = (more.py(), info.kind == Kind::Folder);
    let fields =
        dict!(py, name: &info.name, size: info.size, hash: info.id.to_string(), is_folder: is_folder);
    fields.update(more.as_mapping())?;
    py.import("peerchannel._values")?.getattr(class)?.call((), Some(&fields))
}

impl From<OfferError> for Failure {
    fn from(error: OfferError) -> Self {
        if matches!(error, OfferError::Left(_)) { Self::Left } else { Self::new("FileError", error) }
    }
}

impl From<TransferError> for Failure {
    fn from(error: TransferError) -> Self {
        match error {
            TransferError::Name(error) => Self::invalid(error),
            TransferError::Forbidden(missing) => missing.into(),
            TransferError::ReplaceWithoutFolder => {
                Self::invalid(format!("{error}: use files(folder=..., replace=True)"))
            }
            TransferError::AlreadyOpen(channel) => {
                Self::invalid(format!("files({:?}) is already open: use or close that one", channel.as_str()))
            }
            TransferError::Closed => Self::new("Closed", error),
            error => Self::new("FileError", error),
        }
    }
}
