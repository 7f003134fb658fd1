//! Progress bars on stderr, if it is a terminal.

use std::time::Duration;

use indicatif::{MultiProgress, ProgressBar, ProgressStyle};

use crate::output;

const BAR: &str =
    "{spinner} {wide_msg} [{bar:20}] {decimal_bytes}/{decimal_total_bytes} {decimal_bytes_per_sec} {eta}";

const COUNT_BAR: &str = "{spinner} {wide_msg} [{bar:20}] {human_pos}/{human_len} {eta}";

/// The progress bar template that is used while the total size is unknown.
const SPINNER: &str = "{spinner} {wide_msg}";

/// Interval between redraws of a bar that makes no progress. The redraws show that the process is alive.
const TICK: Duration = Duration::from_millis(200);

#[derive(Debug, Default)]
pub(super) struct Bars(MultiProgress);

impl Bars {
    pub(super) fn add(&self, label: String, size: u64) -> Bar {
        self.add_styled(label, size, BAR)
    }

    /// Adds a bar that counts items instead of bytes.
    pub(super) fn add_counter(&self, label: String) -> Bar {
        self.add_styled(label, 0, COUNT_BAR)
    }

    fn add_styled(&self, label: String, size: u64, template: &'static str) -> Bar {
        let bar = self.0.add(ProgressBar::new(size)).with_style(style(size, template)).with_message(label);
        if !self.0.is_hidden() {
            bar.enable_steady_tick(TICK);
        }
        Bar(bar, template)
    }

    /// Prints a line to stderr above the bars.
    pub(super) fn tell(&self, text: &str) {
        self.0.suspend(|| output::tell(text));
    }
}

/// A progress bar that is cleared when dropped.
#[derive(Debug)]
pub(super) struct Bar(ProgressBar, &'static str);

impl Bar {
    pub(super) fn set_label(&self, label: String) {
        self.0.set_message(label);
    }

    pub(super) fn set_progress(&self, done: u64, size: u64) {
        if self.0.length() == Some(0) && size > 0 {
            self.0.set_style(style(size, self.1));
            self.0.reset_eta();
        }
        let is_finished = done == size && self.0.position() != done;
        self.0.set_length(size);
        self.0.set_position(done);
        if is_finished {
            self.0.force_draw();
        }
    }
}

impl Drop for Bar {
    fn drop(&mut self) {
        self.0.finish_and_clear();
    }
}

fn style(size: u64, template: &str) -> ProgressStyle {
    let template = if size == 0 { SPINNER } else { template };
    ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar())
}
