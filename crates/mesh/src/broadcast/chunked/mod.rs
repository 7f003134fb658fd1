//! Large messages, which travel as a signed manifest and chunks.

pub(super) mod reassembly;
pub(super) mod receive;
pub(super) mod upload;
