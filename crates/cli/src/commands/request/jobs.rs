//! `request --lines`: one job per input line, several in flight, with the results in input order.
//!
//! Results that wait for an earlier job are buffered. At the buffer's limits no further job starts, so memory
//! does not depend on the length of the input.

use std::collections::BTreeMap;

use peerchannel::{REQUEST_MAX, RequestError};
use serde::Serialize;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::Format;
use super::target::{Answer, NoReply, Target};
use crate::failure::Failure;
use crate::input::InputLine;
use crate::json::Body;
use crate::output::{Closed, Lines, tell};

/// Number of buffered results at which no further job starts (a guess).
const BUFFERED_MAX: usize = 16_384;

/// Size of the buffered results in bytes at which no further job starts (a guess).
const BUFFERED_BYTES_MAX: usize = 64 << 20;

/// How results are written to stdout.
#[derive(Debug, Clone, Copy)]
pub(super) enum Report {
    Text(Format),
    Json,
}

/// Runs all jobs, and fails if any of them has no reply.
pub(super) async fn run(
    target: Target,
    mut input: mpsc::Receiver<InputLine>,
    concurrency: usize,
    report: Report,
    lines: &Lines,
) -> Result<(), Failure> {
    let mut running = JoinSet::new();
    let mut results = Reorder::default();
    let mut started = 0;
    let mut failed = 0;
    let mut input_end = None;
    let stdout_closed = |Closed| Failure::runtime("stdout was closed before all jobs were done");
    while input_end.is_none() || !running.is_empty() {
        let may_start = input_end.is_none() && running.len() < concurrency && !results.is_full();
        tokio::select! {
            line = input.recv(), if may_start => match line {
                None => input_end = Some(Ok(())),
                Some(InputLine::Failed(why)) => {
                    input_end = Some(Err(Failure::runtime(format!("cannot read line {}: {why}", started + 1))));
                }
                Some(line) => {
                    started += 1;
                    running.spawn(job(target.clone(), started, line));
                }
            },
            Some(ended) = running.join_next() => {
                let (number, answer) = ended.map_err(|error| Failure::runtime(error.to_string()))?;
                results.insert(number, answer);
            }
        }
        while let Some((number, answer)) = results.pop() {
            if let Err(NoReply { detail, .. }) = &answer.result {
                failed += 1;
                tell(&format!("line {number}: {detail}"));
            }
            lines.bytes(report.bytes(number, &answer)).await.map_err(stdout_closed)?;
        }
    }
    input_end.transpose()?;
    if failed == 0 { Ok(()) } else { Err(Failure::runtime(format!("{failed} of {started} jobs failed"))) }
}

async fn job(target: Target, number: u64, line: InputLine) -> (u64, Answer) {
    let InputLine::Bytes(payload) = line else {
        let error = RequestError::TooLarge { size: REQUEST_MAX + 1, limit: REQUEST_MAX };
        let detail = format!("longer than {REQUEST_MAX} bytes, so it was not sent");
        return (number, Answer { worker: None, result: Err(NoReply { error, detail }) });
    };
    (number, target.ask(payload.into(), target.timeout).await)
}

/// The results that have not been written yet, keyed by line number.
#[derive(Default)]
struct Reorder {
    buffered: BTreeMap<u64, Answer>,
    // The total size of the replies in `buffered`.
    bytes: usize,
    written: u64,
}

impl Reorder {
    fn insert(&mut self, number: u64, answer: Answer) {
        self.bytes += size(&answer);
        self.buffered.insert(number, answer);
    }

    /// Removes the result that is next in input order, if it is there.
    fn pop(&mut self) -> Option<(u64, Answer)> {
        let (number, answer) = self.buffered.remove_entry(&(self.written + 1))?;
        self.written = number;
        self.bytes -= size(&answer);
        Some((number, answer))
    }

    fn is_full(&self) -> bool {
        self.buffered.len() >= BUFFERED_MAX || self.bytes >= BUFFERED_BYTES_MAX
    }
}

fn size(answer: &Answer) -> usize {
    answer.result.as_ref().map_or_else(|failed| failed.detail.len(), |reply| reply.len())
}

/// One line of `--json`, as docs/reference/json.md describes it.
#[derive(Serialize)]
#[serde(tag = "event", rename_all = "snake_case")]
enum JsonLine<'a> {
    JobDone {
        line: u64,
        worker: Option<String>,
        #[serde(flatten)]
        body: Body,
    },
    JobFailed {
        line: u64,
        worker: Option<String>,
        reason: &'static str,
        code: &'static str,
        detail: &'a str,
        may_have_arrived: bool,
    },
}

impl Report {
    fn bytes(self, line: u64, answer: &Answer) -> Vec<u8> {
        if let Self::Text(format) = self {
            return answer.result.as_ref().map_or_default(|reply| format.bytes("", reply));
        }
        let worker = answer.worker.map(|worker| worker.to_string());
        let event = match &answer.result {
            Ok(reply) => JsonLine::JobDone { line, worker, body: Body::new(reply) },
            Err(NoReply { error, detail }) => JsonLine::JobFailed {
                line,
                worker,
                // Released without these codes.
                reason: if matches!(error, RequestError::Left(_) | RequestError::Name(_)) {
                    "other"
                } else {
                    error.code()
                },
                code: error.code(),
                detail,
                may_have_arrived: error.may_have_arrived(),
            },
        };
        let mut bytes = serde_json::to_vec(&event).expect("a line has only string keys");
        bytes.push(b'\n');
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_are_buffered_in_order_up_to_a_size() {
        let reply = peerchannel::Bytes::from(vec![0; REQUEST_MAX]);
        let answer = || Answer { worker: None, result: Ok(reply.clone()) };
        let mut results = Reorder::default();
        for number in 2..=65 {
            assert!(!results.is_full());
            results.insert(number, answer());
        }
        assert!(results.is_full() && results.pop().is_none());
        results.insert(1, answer());
        assert!(std::iter::from_fn(|| results.pop()).map(|(number, _)| number).eq(1..=65));
        assert!(!results.is_full());
    }
}
