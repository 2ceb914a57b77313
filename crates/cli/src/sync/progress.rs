//! A progress bar, if the command runs in a terminal.

use indicatif::{ProgressBar, ProgressStyle};

/// Hidden unless standard error is a terminal.
pub struct Progress(ProgressBar);

impl Progress {
    /// `total` is the number of steps, if it is known.
    pub fn start(what: &str, total: Option<usize>) -> Self {
        let (bar, template) = match total {
            Some(total) => (
                ProgressBar::new(total as u64),
                "{msg} [{bar:30}] {pos}/{len}",
            ),
            None => (ProgressBar::no_length(), "{msg}: {pos} entities"),
        };
        if let Ok(style) = ProgressStyle::with_template(template) {
            bar.set_style(style.progress_chars("=> "));
        }
        Self(bar.with_message(what.to_owned()))
    }

    pub fn set(&self, done: usize) {
        self.0.set_position(done as u64);
    }

    /// Removes the bar.
    pub fn finish(self) {
        self.0.finish_and_clear();
    }
}
