//! The reasons why a listener cannot start.

use std::io;
use std::path::PathBuf;

use thiserror::Error;

use crate::endpoint::Endpoint;

/// Why a [`Broker`](crate::Broker) did not start. It has accepted no client.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum StartError {
    /// The node was not joined with [`Join::standalone`](peerchannel::Join::standalone).
    #[error("an MQTT listener must also work alone: join the mesh with `standalone`")]
    NotStandalone,
    /// Other machines could connect to this endpoint without authentication.
    #[error("anybody who reaches {0} could read and write all channels of the mesh")]
    Unauthenticated(Endpoint),
    /// The options contradict each other.
    #[error("{0}")]
    Conflict(&'static str),
    /// A file cannot be read, or is invalid.
    #[error("cannot use {path:?}: {problem}")]
    #[non_exhaustive]
    File {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        problem: String,
    },
    /// An endpoint cannot be bound.
    #[error("cannot listen at {endpoint}")]
    #[non_exhaustive]
    Bind {
        /// The endpoint.
        endpoint: Endpoint,
        /// The system's error.
        source: io::Error,
    },
    /// The node has left the mesh.
    #[error("this node has left the mesh")]
    Left,
    /// The member may not read and publish the listeners' records in `$mqtt/#`, or may not read any topic.
    #[error(transparent)]
    Forbidden(#[from] peerchannel::error::MissingRight),
}
