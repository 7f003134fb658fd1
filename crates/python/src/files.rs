//! The Python class that sends and receives files in one channel.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use peerchannel::NodeId;
use peerchannel_content::{ContentOptions, FileSender, Info, Recipients, Source};
use pyo3::prelude::*;
use pyo3::types::PyDict;

use crate::arguments::{Count, Seconds};
use crate::download::describe;
use crate::failure::Failure;
use crate::joined::Joined;
use crate::members::Recipient;
use crate::pending::{Pending, within};
use crate::receiver::{self, Receiver};
use crate::runtime::{Local, Runtime};
use crate::values::{ToPython, dict};

/// The exchange of files in one channel. It ends when its receiver is closed or dropped.
#[pyclass(frozen, module = "peerchannel._native")]
pub(crate) struct Files {
    shared: Local<(Arc<Joined>, FileSender)>,
    #[pyo3(get)]
    downloads: Py<Receiver>,
}

impl Files {
    pub(crate) fn open(
        py: Python<'_>,
        runtime: &'static Runtime,
        joined: Arc<Joined>,
        channel: &str,
        options: ContentOptions,
    ) -> PyResult<Self> {
        let _context = runtime.enter();
        let (sender, downloads) = joined.transfers.open(channel, options).map_err(Failure::from)?;
        let downloads = Py::new(py, Receiver::new(runtime, receiver::Source::Downloads(downloads)))?;
        Ok(Self { shared: Local::new(runtime, (joined, sender)), downloads })
    }
}

#[pymethods]
impl Files {
    fn send(
        &self,
        path: PathBuf,
        to: Option<Recipient>,
        count: Count<usize>,
        timeout: Option<Seconds>,
    ) -> PyResult<Pending> {
        let ((joined, sender), Count(count)) = (self.shared.get()?.clone(), count);
        if to.is_some() && count != 1 {
            return Err(Failure::invalid("give only one of to and count").into());
        }
        Ok(Pending::spawn(self.shared.runtime(), async move {
            let source = Source::read(path).await?;
            let to = match to {
                Some(to) => Recipients::Member(to.resolve(&joined.mesh, timeout).await?),
                None => Recipients::Any(count),
            };
            let info = source.info().clone();
            let skipped = source.skipped().to_vec();
            let delivered = sender.send(source, to);
            let members = within(timeout, &format!("{:?} was not delivered", info.name), delivered).await?;
            Ok(Sent { info, members, skipped })
        }))
    }
}

struct Sent {
    info: Info,
    members: BTreeSet<NodeId>,
    skipped: Vec<PathBuf>,
}

impl ToPython for Sent {
    fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        let members: Vec<_> = self.members.iter().map(NodeId::to_string).collect();
        describe("SentFile", &self.info, &dict!(py, members: members, skipped: self.skipped))
    }
}
