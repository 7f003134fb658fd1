//! Holds back the connection notes of a short-lived command until they turn out to matter. No I/O.
//!
//! Such commands meet each other, so refused dials and brief disconnects are routine. A script that succeeds
//! should print nothing about them.

use std::time::Duration;

use peerchannel::MeshEvent;
use tokio::time::Instant;

/// Time for which a node may be offline before its connection notes are printed (a guess). It allows a few
/// dials.
const GRACE: Duration = Duration::from_secs(2);

/// Maximum number of held notes (a guess). A further one releases them all.
const HELD_MAX: usize = 64;

/// The notes about the current time offline.
#[derive(Debug)]
pub(crate) struct HeldNotes {
    state: State,
    held: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// Connection notes are dropped.
    Online,
    /// Connection notes are held until this time.
    Holding(Instant),
    /// The node has been offline for long, so connection notes are printed.
    Reporting,
}

impl HeldNotes {
    pub(crate) fn new(now: Instant, is_online: bool) -> Self {
        Self { state: if is_online { State::Online } else { State::Holding(now + GRACE) }, held: Vec::new() }
    }

    /// Takes an event with its note, and returns the notes to print now.
    pub(crate) fn on_event(&mut self, now: Instant, event: &MeshEvent, note: Option<String>) -> Vec<String> {
        let before = self.state;
        match event {
            MeshEvent::Online => (self.state, self.held) = (State::Online, Vec::new()),
            MeshEvent::Offline if before == State::Online => self.state = State::Holding(now + GRACE),
            MeshEvent::Offline | MeshEvent::Unreachable { .. } | MeshEvent::Refused { .. } => {}
            _ => return Vec::from_iter(note),
        }
        if before == State::Reporting {
            return Vec::from_iter(note);
        }
        self.held.extend(note.filter(|_| self.state != State::Online));
        if self.held.len() > HELD_MAX { self.release() } else { Vec::new() }
    }

    /// Returns when to call [`release`](Self::release).
    pub(crate) const fn deadline(&self) -> Option<Instant> {
        if let State::Holding(until) = self.state { Some(until) } else { None }
    }

    /// Returns the held notes, and stops holding until the node has been online again.
    pub(crate) fn release(&mut self) -> Vec<String> {
        if self.state != State::Online {
            self.state = State::Reporting;
        }
        std::mem::take(&mut self.held)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn feed(notes: &mut HeldNotes, now: Instant, event: &MeshEvent, text: &str) -> Vec<String> {
        notes.on_event(now, event, Some(text.to_owned()))
    }

    #[test]
    fn brief_disconnect_prints_nothing() {
        let now = Instant::now();
        let mut notes = HeldNotes::new(now, true);
        assert!(feed(&mut notes, now, &MeshEvent::Offline, "offline").is_empty());
        assert_eq!(notes.deadline(), Some(now + GRACE));
        assert!(feed(&mut notes, now, &MeshEvent::Online, "online again").is_empty());
        assert_eq!((notes.deadline(), notes.release()), (None, Vec::new()));
    }

    #[test]
    fn long_disconnect_and_its_end_are_printed() {
        let now = Instant::now();
        let mut notes = HeldNotes::new(now, true);
        feed(&mut notes, now, &MeshEvent::Offline, "offline");
        assert_eq!(notes.release(), ["offline"]);
        assert_eq!(feed(&mut notes, now, &MeshEvent::Online, "online again"), ["online again"]);
        assert!(feed(&mut notes, now, &MeshEvent::Offline, "offline").is_empty());
    }

    #[test]
    fn other_notes_are_never_held() {
        let now = Instant::now();
        for is_online in [false, true] {
            let mut notes = HeldNotes::new(now, is_online);
            assert_eq!(feed(&mut notes, now, &MeshEvent::Overloaded("outbox"), "full"), ["full"]);
        }
    }
}
