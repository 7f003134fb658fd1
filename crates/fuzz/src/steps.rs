//! The encoding of a fuzz input as a sequence of steps, each with a kind, a target and a body.
//!
//! Each step has a four-byte header and a body, so that mutating one step leaves the others intact.

/// One step of a fuzz input: its kind, its target and its body.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Step<'a> {
    pub(crate) what: u8,
    pub(crate) target: u8,
    pub(crate) body: &'a [u8],
}

/// Maximum number of steps per input. More would slow fuzzing down without finding more.
const STEPS_MAX: usize = 256;

/// Splits an input into steps. The last body may be shorter than its declared length.
pub(crate) fn steps(input: &[u8]) -> impl Iterator<Item = Step<'_>> {
    let mut rest = input;
    std::iter::from_fn(move || {
        let (&[what, target, low, high], after) = rest.split_first_chunk()?;
        let length = usize::from(u16::from_le_bytes([low, high])).min(after.len());
        let (body, after) = after.split_at(length);
        rest = after;
        Some(Step { what, target, body })
    })
    .take(STEPS_MAX)
}

/// Appends a step.
pub(crate) fn push(input: &mut Vec<u8>, what: u8, target: u8, body: &[u8]) {
    let length = u16::try_from(body.len()).unwrap_or(u16::MAX);
    input.extend([what, target]);
    input.extend(length.to_le_bytes());
    input.extend(&body[..usize::from(length)]);
}
