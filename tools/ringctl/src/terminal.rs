//! Progress bars and Ctrl-C.

use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use ringd_input::terminal::stderr;
use signal_hook::consts::SIGINT;
use signal_hook::flag::register_conditional_shutdown;

/// Whether people can read hints on standard error.
pub fn stderr_is_terminal() -> bool {
    stderr().is_terminal()
}

/// Lets Ctrl-C end the program with the exit code `code`, even if a script has started the program in the background.
pub fn exit_on_interrupt(code: i32) -> io::Result<()> {
    register_conditional_shutdown(SIGINT, code, Arc::new(AtomicBool::new(true))).map(drop)
}

/// A progress bar on standard error that counts to `total`. It is hidden if standard error isn't a terminal.
pub fn progress(total: u64, what: &'static str, bytes: bool) -> ProgressBar {
    if !stderr_is_terminal() {
        return ProgressBar::hidden();
    }
    let bar = ProgressBar::with_draw_target(Some(total), ProgressDrawTarget::stderr());
    let counts = if bytes { "{bytes}/{total_bytes}" } else { "{pos}/{len}" };
    let bar_style = if stderr().has_colors() { "{bar:30.green}" } else { "{bar:30}" };
    let template = format!("{what} {bar_style} {counts} {{eta}}");
    bar.set_style(ProgressStyle::with_template(&template).expect("a fixed template"));
    bar.tick();
    bar
}
