//! Tests of how a current node handles a peer that lacks the features that release 0.3.0 introduced.

mod headers;
mod rights;
