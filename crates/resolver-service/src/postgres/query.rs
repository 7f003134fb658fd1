//! Execution of SQL statements without leaving any session state on the database connection.
//!
//! A connection pooler such as PgBouncer may run each transaction on a different server connection, which
//! other clients use afterwards. This module therefore uses no prepared statements or session settings.
//!
//! It sends a statement with its arguments and settings as one message of the simple query protocol. The
//! server runs that message as one implicit transaction, and so never holds a lock while it waits for the
//! next message.

use std::str::FromStr;
use std::time::Duration;

use data_encoding::HEXLOWER;
use tokio_postgres::{Client, SimpleQueryMessage, SimpleQueryRow};

/// Timeout for one SQL statement, including lock waits. It is shorter than the 5 s timeout of a directory
/// client's call. The database also enforces this timeout, so that abandoned statements do not accumulate in
/// the database.
pub(super) const STATEMENT_TIMEOUT: Duration = Duration::from_secs(3);

/// The settings that start every transaction. `schema.sql` needs the `READ COMMITTED` isolation level.
///
/// The other settings tune the planner. Statements are short and should always use an index. JIT compilation
/// would only slow them down, and so would a query plan that was made while a table was empty.
const SETTINGS: &str = "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; SET LOCAL jit = off; \
                        SET LOCAL enable_seqscan = off; SET LOCAL enable_bitmapscan = off";

/// Why a statement has no result.
#[derive(Debug, thiserror::Error)]
pub(super) enum QueryError {
    #[error("{}", text_of(.0))]
    Client(#[from] tokio_postgres::Error),
    #[error("its answer has an unexpected form")]
    Malformed,
}

/// Runs SQL as one transaction, which is committed when this returns.
pub(super) async fn run(client: &Client, sql: &str) -> Result<Vec<Row>, QueryError> {
    let text = format!("{SETTINGS}; SET LOCAL statement_timeout = {};\n{sql}", STATEMENT_TIMEOUT.as_millis());
    let rows = client.simple_query(&text).await?.into_iter().filter_map(|message| match message {
        SimpleQueryMessage::Row(row) => Some(Row(row)),
        _ => None,
    });
    Ok(rows.collect())
}

/// Runs SQL that returns one row.
pub(super) async fn run_one(client: &Client, sql: &str) -> Result<Row, QueryError> {
    run(client, sql).await?.pop().ok_or(QueryError::Malformed)
}

/// A row of a result, in text form.
pub(super) struct Row(SimpleQueryRow);

impl Row {
    /// Returns a column as text, or `None` for NULL.
    pub(super) fn text(&self, column: usize) -> Result<Option<&str>, QueryError> {
        Ok(self.0.try_get(column)?)
    }

    pub(super) fn parsed<T: FromStr>(&self, column: usize) -> Result<T, QueryError> {
        self.text(column)?.and_then(|text| text.parse().ok()).ok_or(QueryError::Malformed)
    }

    /// Decodes a column of `encode(…, 'hex')`. Returns `None` for NULL or a wrong length.
    pub(super) fn bytes<const N: usize>(&self, column: usize) -> Result<Option<[u8; N]>, QueryError> {
        Ok(self.text(column)?.and_then(|hex| HEXLOWER.decode(hex.as_bytes()).ok()?.try_into().ok()))
    }
}

/// Formats a PostgreSQL array literal, with NULL for `None`. The literal uses the escape string syntax
/// `E'…'`, so its meaning does not depend on the server's `standard_conforming_strings` setting.
pub(super) fn array<T: AsRef<str>>(elements: impl Iterator<Item = Option<T>>) -> String {
    let quoted = |text: T| format!("\"{}\"", text.as_ref().replace('\\', r"\\").replace('"', "\\\""));
    let elements: Vec<String> = elements.map(|text| text.map_or_else(|| "NULL".to_owned(), quoted)).collect();
    format!("E'{{{}}}'", elements.join(",").replace('\\', r"\\").replace('\'', "''"))
}

/// Formats bytes as `bytea` text.
pub(super) fn bytea(bytes: &[u8]) -> String {
    format!(r"\x{}", HEXLOWER.encode(bytes))
}

/// Formats an error with its source chain, which includes the database's message.
pub(super) fn text_of(error: &tokio_postgres::Error) -> String {
    let mut text = error.to_string();
    let mut cause = std::error::Error::source(error);
    while let Some(error) = cause {
        text = format!("{text}: {error}");
        cause = error.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn array_literal_escapes_elements() {
        let elements = [Some(r#"a','"}\"#.to_owned()), None, Some("NULL".to_owned()), Some(bytea(&[1, 255]))];
        assert_eq!(array(elements.into_iter()), r#"E'{"a'',''\\"}\\\\",NULL,"NULL","\\\\x01ff"}'"#);
    }
}
