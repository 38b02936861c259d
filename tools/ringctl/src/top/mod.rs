//! `top`: shows the state and the load of each member, once or every second. A separate thread queries the members, so that a
//! slow member doesn't delay the display. The terminal is restored at the end, even after SIGTERM, SIGINT, SIGHUP or an error.

mod metrics;
mod row;
mod screen;
mod status;
mod view;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, TryRecvError, sync_channel};
use std::thread;
use std::time::Duration;

use ratatui::DefaultTerminal;
use ratatui::crossterm::event::{self, Event, KeyCode, KeyEvent, KeyEventKind, KeyModifiers};
use ringd_client::Client;
use ringd_input::terminal::stdout;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use self::metrics::{ClusterSample, ClusterSampler};
use self::view::ClusterView;
use crate::flags::{FlagKind, FlagSpec, FlagValues, flag};
use crate::output::{self, V2Exit, V2Result};

pub const FLAGS: &[FlagSpec] = &[
    flag(&["once"], FlagKind::Bool, "measure for one second, print a table and exit"),
    flag(&["json"], FlagKind::Bool, "with --once: print a JSON object instead of a table"),
];

pub const DESCRIPTION: &str = "\
The display has the role, requests, sync times, watchers, memory and more of each member, the key
prefixes with the most requests, and problems, for both APIs. Press q or Ctrl-C to exit, up and down
to select a member. With API 3 or --no-sync, members are queried at --endpoints before the URLs that
they publish. Prefixes are a sample of one in 16 requests. With auth, they need root, and those of an API
with auth aren't shown.

The fields of --json, which are null if they are unknown:
  leader, raftIndex, etcdIndex, revision   ID of the leader, and the highest values of all members
  opsPerSecond    requests to keys of both APIs, for all members together
  members[]       id, name, clientURLs[], reachable, error, role (leader, follower, learner, no leader),
                  raftTerm, raftIndex, appliedIndex, behind (entries), etcdIndex, revision, opsPerSecond,
                  batchEntries (mean), syncP50Seconds, syncP99Seconds, watchers, connections,
                  cpu (1: one processor), writesPending, residentBytes, storeBytes, quotaBytes, noSpace, diskFull,
                  slow (disk, link, processor; null if it isn't), unavailable (it moves its clients)
  hotPrefixes[]   prefix, share (0 to 1); at most ten, the largest first
  problems[]      sentences for people";

/// Time between two queries. Rates and percentiles are for this period.
const PERIOD: Duration = Duration::from_secs(1);
/// How long to wait for a key before checking for signals and new results.
const KEY_WAIT: Duration = Duration::from_millis(100);

/// Shows the members of the cluster. With `as_given`, the endpoints that the user gave are tried before the URLs that
/// the members publish.
pub fn show(flags: &FlagValues, as_given: bool, client: impl FnOnce() -> Result<Client, V2Exit>) -> V2Result {
    let once = flags.is_set("once");
    if flags.is_set("json") && !once {
        return Err(output::plain_error("--json requires --once"));
    }
    if !once && !stdout().is_terminal() {
        return Err(output::plain_error("standard output is not a terminal: use --once"));
    }
    let mut sampler = ClusterSampler::new(client()?, as_given);
    let first = sampler.sample().map_err(|error| output::call_error(&error, V2Exit::Server))?;
    if once {
        thread::sleep(PERIOD);
        let second = sampler.sample().map_err(|error| output::call_error(&error, V2Exit::Server))?;
        let view = ClusterView::between(Some(&first), &second);
        output::print(&if flags.is_set("json") { format!("{}\n", view.json()) } else { view.text(width()) });
        return Ok(());
    }
    let stop = Arc::new(AtomicBool::new(false));
    for signal in [SIGTERM, SIGINT, SIGHUP] {
        let registered = signal_hook::flag::register(signal, Arc::clone(&stop));
        registered.map_err(|error| output::plain_error(&format!("cannot handle signals: {error}")))?;
    }
    let samples = sample_periodically(sampler);
    let mut terminal =
        ratatui::try_init().map_err(|error| output::plain_error(&format!("cannot use the terminal: {error}")))?;
    let ended = run_display(&mut terminal, first, &samples, &stop);
    ratatui::restore();
    ended.map_err(|error| output::plain_error(&format!("cannot use the terminal: {error}")))
}

/// The width of standard output in characters. It is unlimited if standard output isn't a terminal.
fn width() -> usize {
    rustix::termios::tcgetwinsize(stdout().target()).map_or(usize::MAX, |size| match size.ws_col {
        0 => usize::MAX,
        columns => usize::from(columns),
    })
}

/// Queries the members every second, until the receiver is dropped.
fn sample_periodically(mut sampler: ClusterSampler) -> Receiver<Result<ClusterSample, String>> {
    // The channel holds only one result, so that results don't pile up if the terminal is slow.
    let (sender, receiver) = sync_channel(1);
    thread::spawn(move || {
        loop {
            thread::sleep(PERIOD);
            if sender.send(sampler.sample().map_err(|error| error.to_string())).is_err() {
                return;
            }
        }
    });
    receiver
}

/// Redraws the display until a key or a signal ends it.
fn run_display(
    terminal: &mut DefaultTerminal,
    first: ClusterSample,
    samples: &Receiver<Result<ClusterSample, String>>,
    stop: &AtomicBool,
) -> io::Result<()> {
    let mut view = ClusterView::between(None, &first);
    let (mut last, mut selected, mut error) = (first, 0usize, None);
    while !stop.load(Ordering::Relaxed) {
        terminal.draw(|frame| screen::draw(frame, &view, selected, error.as_deref()))?;
        if event::poll(KEY_WAIT)?
            && let Event::Key(key) = event::read()?
        {
            match action(key) {
                Some(KeyAction::Leave) => break,
                Some(KeyAction::Up) => selected = selected.saturating_sub(1),
                Some(KeyAction::Down) => selected = (selected + 1).min(view.members.len().saturating_sub(1)),
                None => {}
            }
        }
        match samples.try_recv() {
            Ok(Ok(sample)) => {
                view = ClusterView::between(Some(&last), &sample);
                (last, error) = (sample, None);
                selected = selected.min(view.members.len().saturating_sub(1));
            }
            Ok(Err(why)) => error = Some(why),
            Err(TryRecvError::Empty) => {}
            Err(TryRecvError::Disconnected) => {
                return Err(io::Error::other("the thread that queries the members has ended"));
            }
        }
    }
    Ok(())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum KeyAction {
    Leave,
    Up,
    Down,
}

fn action(key: KeyEvent) -> Option<KeyAction> {
    match (key.kind, key.code) {
        (KeyEventKind::Release, _) => None,
        (_, KeyCode::Char('q') | KeyCode::Esc) => Some(KeyAction::Leave),
        (_, KeyCode::Char('c')) if key.modifiers.contains(KeyModifiers::CONTROL) => Some(KeyAction::Leave),
        (_, KeyCode::Up | KeyCode::Char('k')) => Some(KeyAction::Up),
        (_, KeyCode::Down | KeyCode::Char('j')) => Some(KeyAction::Down),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_have_the_displayed_actions() {
        let press = |code, modifiers| action(KeyEvent::new(code, modifiers));
        assert_eq!(press(KeyCode::Char('q'), KeyModifiers::NONE), Some(KeyAction::Leave));
        assert_eq!(press(KeyCode::Char('c'), KeyModifiers::CONTROL), Some(KeyAction::Leave));
        assert_eq!(press(KeyCode::Char('c'), KeyModifiers::NONE), None);
        assert_eq!(press(KeyCode::Up, KeyModifiers::NONE), Some(KeyAction::Up));
        assert_eq!(press(KeyCode::Down, KeyModifiers::NONE), Some(KeyAction::Down));
    }
}
