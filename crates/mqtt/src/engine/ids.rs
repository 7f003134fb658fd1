//! The indices by which the parts of the engine refer to connections and sessions.

/// The index of a connection. It is reused after `Engine::remove`.
pub(crate) type ConnectionId = usize;

/// The index of a session. It is reused after the session has ended.
pub(crate) type SessionId = usize;
