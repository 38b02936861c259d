//! The outputs of the log, each with a bounded queue and a thread.
//!
//! Adding a line to a queue doesn't block. Each output needs at most [`QUEUE_LINES`] times [`LINE_BYTES_MAX`] of memory. Every
//! line is either written or counted as lost.

use std::fs::{File, OpenOptions};
use std::io::{self, IsTerminal as _, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::OpenOptionsExt as _;
use std::os::unix::net::UnixDatagram;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crate::config::log::{LogFormat, LogOutput, LogRotation, LogSettings};
use ringd_input::terminal;
use tracing::{Level, Metadata};
use tracing_appender::non_blocking::{ErrorCounter, NonBlocking, NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::fmt::MakeWriter;

use super::format::{self, LINE_BYTES_MAX};
use super::rotation::{FILE_MODE, Rotation};

/// Maximum number of waiting lines per output. This suffices for some seconds with many errors.
const QUEUE_LINES: usize = 4096;
/// A flush checks the queues up to this number of times, which takes half a second.
const FLUSH_TRIES: u32 = 250;
const FLUSH_PAUSE: Duration = Duration::from_millis(2);
/// Lost lines are reported when the queue is empty, and otherwise after this number of lines.
const LOSS_REPORT_LINES: u64 = 1024;
/// The socket for journald's native protocol.
const JOURNAL_SOCKET: &str = "/run/systemd/journal/socket";

pub struct Outputs(Vec<Output>);

struct Output {
    queue: NonBlocking,
    /// Lines start with one digit, which is their syslog priority.
    has_priorities: bool,
    counts: Arc<LineCounts>,
    /// Never dropped, because dropping it blocks while the output doesn't accept lines.
    _guard: WorkerGuard,
}

/// Numbers of lines of one output.
#[derive(Default)]
struct LineCounts {
    /// Lines for this output, including dropped ones.
    logged: AtomicU64,
    /// Lines that were removed from the queue.
    dequeued: AtomicU64,
    /// Dequeued lines that could not be written.
    failed: AtomicU64,
    /// Counts the lines that were dropped because the queue was full.
    dropped: OnceLock<ErrorCounter>,
}

impl LineCounts {
    fn dropped(&self) -> u64 {
        self.dropped.get().map_or(0, |dropped| dropped.dropped_lines() as u64)
    }

    fn lost(&self) -> u64 {
        self.dropped() + self.failed.load(Ordering::Acquire)
    }

    fn is_queue_empty(&self) -> bool {
        self.dequeued.load(Ordering::Acquire) + self.dropped() >= self.logged.load(Ordering::Acquire)
    }
}

impl Outputs {
    pub fn open(settings: &LogSettings) -> io::Result<Self> {
        let open = |output: &LogOutput| -> io::Result<Output> {
            Ok(match output {
                LogOutput::Stderr => Output::of_stream(terminal::stderr(), settings.format),
                LogOutput::Stdout => Output::of_stream(terminal::stdout(), settings.format),
                LogOutput::Journal => Output::new(Journal::open()?, settings.format, true),
                LogOutput::File(path) => {
                    let file = LogFile::open(path.clone(), settings.rotation)?;
                    // The path can be that of a terminal, such as /dev/tty.
                    if file.file.is_terminal() {
                        Output::of_stream(terminal::Output::new(file.file), settings.format)
                    } else {
                        Output::new(file, settings.format, false)
                    }
                }
            })
        };
        settings.outputs.iter().map(open).collect::<io::Result<Vec<_>>>().map(Self)
    }

    fn line(&self, priority: u8) -> LineWriter<'_> {
        LineWriter { outputs: self, priority }
    }

    /// Waits up to half a second until all lines are written.
    pub fn flush(&self) {
        for _ in 0..FLUSH_TRIES {
            if self.0.iter().all(|output| output.counts.is_queue_empty()) {
                return;
            }
            std::thread::sleep(FLUSH_PAUSE);
        }
    }

    /// Number of lost lines of all outputs.
    pub fn lost(&self) -> u64 {
        self.0.iter().map(|output| output.counts.lost()).sum()
    }
}

impl Output {
    /// Standard output or standard error. Lines have priorities if journald reads them.
    fn of_stream(stream: terminal::Output<impl Write + AsFd + Send + 'static>, format: LogFormat) -> Self {
        if stream.is_terminal() {
            Self::new(Terminal(stream), format, false)
        } else if leads_to_journal(stream.target()) {
            Self::new(JournalStream(stream.into_target()), format, true)
        } else {
            Self::new(stream.into_target(), format, false)
        }
    }

    fn new(target: impl Write + Send + 'static, format: LogFormat, has_priorities: bool) -> Self {
        let counts = Arc::new(LineCounts::default());
        let writer = QueueWriter {
            target,
            counts: Arc::clone(&counts),
            format,
            has_priorities,
            reported_losses: 0,
            lines_since_report: 0,
        };
        let (queue, guard) = NonBlockingBuilder::default()
            .buffered_lines_limit(QUEUE_LINES)
            .lossy(true)
            .thread_name("log")
            .finish(writer);
        let _ = counts.dropped.set(queue.error_counter());
        Self { queue, has_priorities, counts, _guard: guard }
    }
}

impl MakeWriter<'_> for &'static Outputs {
    type Writer = LineWriter<'static>;

    fn make_writer(&self) -> LineWriter<'static> {
        self.line(b'6')
    }

    fn make_writer_for(&self, metadata: &Metadata<'_>) -> LineWriter<'static> {
        // syslog's priorities: error, warning, informational, debug.
        let priority = match *metadata.level() {
            Level::ERROR => b'3',
            Level::WARN => b'4',
            Level::INFO => b'6',
            _ => b'7',
        };
        self.line(priority)
    }
}

/// Adds one line to the queues of all outputs.
pub struct LineWriter<'a> {
    outputs: &'a Outputs,
    priority: u8,
}

impl Write for LineWriter<'_> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let truncated;
        let text = if line.len() > LINE_BYTES_MAX {
            let is_boundary = |&at: &usize| line[at] & 0xc0 != 0x80;
            let end = (0..=LINE_BYTES_MAX).rev().find(is_boundary).unwrap_or_default();
            truncated = [&line[..end], b"...\n"].concat();
            &truncated[..]
        } else {
            line
        };
        for output in &self.outputs.0 {
            output.counts.logged.fetch_add(1, Ordering::AcqRel);
            let mut queue = output.queue.clone();
            // A full queue drops the line and counts it as dropped.
            let _ =
                if output.has_priorities { queue.write(&[&[self.priority], text].concat()) } else { queue.write(text) };
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Writes the lines of a queue to its target. It runs on the thread of the queue.
struct QueueWriter<W> {
    target: W,
    counts: Arc<LineCounts>,
    format: LogFormat,
    has_priorities: bool,
    reported_losses: u64,
    lines_since_report: u64,
}

impl<W: Write> QueueWriter<W> {
    fn report_losses(&mut self) {
        self.lines_since_report = 0;
        let lost = self.counts.lost();
        if lost <= self.reported_losses {
            return;
        }
        let priority = if self.has_priorities { "4" } else { "" };
        let line = format!("{priority}{}", format::loss_line(self.format, lost));
        if self.target.write_all(line.as_bytes()).is_ok() {
            self.reported_losses = lost;
        }
    }
}

impl<W: Write> Write for QueueWriter<W> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if self.target.write_all(line).is_err() {
            self.counts.failed.fetch_add(1, Ordering::AcqRel);
        }
        self.counts.dequeued.fetch_add(1, Ordering::AcqRel);
        self.lines_since_report += 1;
        if self.lines_since_report >= LOSS_REPORT_LINES {
            self.report_losses();
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.report_losses();
        let _ = self.target.flush();
        Ok(())
    }
}

/// Shows each event as one line, so that text from clients can't look like another event.
struct Terminal<W>(terminal::Output<W>);

impl<W: Write> Write for Terminal<W> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.0.line(line.strip_suffix(b"\n").unwrap_or(line)).map(|()| line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// A file that is reopened after SIGHUP, so that logrotate can replace it.
struct LogFile {
    path: PathBuf,
    file: File,
    /// Size of the file, which determines when it is rotated.
    bytes: u64,
    rotation: Option<Rotation>,
    reopen: Arc<AtomicBool>,
}

impl LogFile {
    fn open(path: PathBuf, rotation: Option<LogRotation>) -> io::Result<Self> {
        let file = append_to(&path)?;
        let bytes = file.metadata()?.len();
        let reopen = Arc::new(AtomicBool::new(false));
        signal_hook::flag::register(signal_hook::consts::SIGHUP, Arc::clone(&reopen))?;
        Ok(Self { path, file, bytes, rotation: rotation.map(Rotation::new), reopen })
    }

    /// Opens `path` again, which may name a new file. After an error, lines go to the old file until the next attempt.
    fn reopen(&mut self) {
        match append_to(&self.path) {
            Ok(file) => {
                self.bytes = file.metadata().map_or(0, |file| file.len());
                self.file = file;
            }
            Err(_) => self.reopen.store(true, Ordering::Release),
        }
    }
}

fn append_to(path: &std::path::Path) -> io::Result<File> {
    let file = OpenOptions::new().append(true).create(true).mode(FILE_MODE).open(path);
    file.map_err(|error| io::Error::new(error.kind(), format!("cannot log to {}: {error}", path.display())))
}

impl Write for LogFile {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if self.reopen.swap(false, Ordering::AcqRel) {
            self.reopen();
        }
        if let Some(rotation) = &mut self.rotation
            && self.bytes > 0
            && self.bytes + line.len() as u64 > rotation.settings.bytes_max
            && rotation.rename(&self.path).is_ok()
        {
            self.reopen();
        }
        let written = self.file.write(line)?;
        self.bytes += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// journald's native protocol, in which a line is a datagram with fields.
struct Journal(UnixDatagram);

impl Journal {
    fn open() -> io::Result<Self> {
        let socket = UnixDatagram::unbound()?;
        let connected = socket.connect(JOURNAL_SOCKET);
        connected.map_err(|error| {
            io::Error::new(error.kind(), format!("cannot log to journald at {JOURNAL_SOCKET}: {error}"))
        })?;
        Ok(Self(socket))
    }
}

/// Splits a line into its priority and its text, without the line break.
fn split_priority(line: &[u8]) -> (u8, &[u8]) {
    let (priority, text) = line.split_first().unwrap_or((&b'6', b""));
    (*priority, text.strip_suffix(b"\n").unwrap_or(text))
}

fn datagram(line: &[u8]) -> Vec<u8> {
    let (priority, text) = split_priority(line);
    let mut fields = b"SYSLOG_IDENTIFIER=ringd\nPRIORITY=".to_vec();
    fields.extend([priority, b'\n']);
    // The length before the value allows line breaks in the value.
    fields.extend(b"MESSAGE\n");
    fields.extend((text.len() as u64).to_le_bytes());
    fields.extend(text);
    fields.push(b'\n');
    fields
}

impl Write for Journal {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.0.send(&datagram(line)).map(|_| line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Whether journald reads a stream. systemd sets `JOURNAL_STREAM` to the device and inode of that stream (see systemd.exec(5)).
fn leads_to_journal(stream: impl AsFd) -> bool {
    std::env::var("JOURNAL_STREAM").is_ok_and(|journal| {
        rustix::fs::fstat(stream).is_ok_and(|stat| journal == format!("{}:{}", stat.st_dev, stat.st_ino))
    })
}

/// A stream that journald reads. Lines start with their priority in the form `<N>` (see sd-daemon(3)).
struct JournalStream<W>(W);

/// Adds the priority to a line, and after each line break in it.
fn prefixed(line: &[u8]) -> Vec<u8> {
    let (priority, text) = split_priority(line);
    text.split(|&byte| byte == b'\n').flat_map(|part| [&[b'<', priority, b'>'], part, b"\n"].concat()).collect()
}

impl<W: Write> Write for JournalStream<W> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.0.write_all(&prefixed(line)).map(|()| line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    /// Writes a line for each message of the channel, and all lines when the channel is closed.
    struct Gate(mpsc::Receiver<()>, Arc<std::sync::Mutex<Vec<u8>>>);

    impl Write for Gate {
        fn write(&mut self, line: &[u8]) -> io::Result<usize> {
            let _ = self.0.recv();
            self.1.lock().expect("no test panics here").extend(line);
            Ok(line.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn reports_lines_that_a_blocked_output_lost() {
        let (open, gate) = mpsc::channel();
        let written = Arc::default();
        let outputs = Outputs(vec![Output::new(Gate(gate, Arc::clone(&written)), LogFormat::Text, false)]);
        // The thread holds one line, and the queue has room for QUEUE_LINES.
        for number in 0..QUEUE_LINES + 100 {
            outputs.line(b'6').write_all(format!("line {number}\n").as_bytes()).expect("never fails");
        }
        let lost = outputs.lost();
        assert!((90..=100).contains(&lost), "{lost}");
        drop(open);
        for _ in 0..60 {
            outputs.flush();
            if written.lock().expect("no test panics here").ends_with(b"in time\n") {
                break;
            }
        }
        let text = String::from_utf8(written.lock().expect("no test panics here").clone()).expect("UTF-8");
        assert!(text.starts_with("line 0\nline 1\n"), "the first lines are written");
        assert!(text.contains(&format!(" WARN {lost} log lines were lost")), "{}", &text[text.len() - 200..]);
    }

    #[test]
    fn truncates_long_lines() {
        let (open, gate) = mpsc::channel();
        drop(open);
        let written = Arc::default();
        let outputs = Outputs(vec![Output::new(Gate(gate, Arc::clone(&written)), LogFormat::Text, false)]);
        outputs.line(b'6').write_all(&vec![b'x'; LINE_BYTES_MAX + 1]).expect("never fails");
        outputs.flush();
        assert_eq!(written.lock().expect("no test panics here").len(), LINE_BYTES_MAX + 4);
    }

    #[test]
    fn formats_lines_for_journald() {
        let mut expected = b"SYSLOG_IDENTIFIER=ringd\nPRIORITY=4\nMESSAGE\n".to_vec();
        expected.extend([3, 0, 0, 0, 0, 0, 0, 0]);
        expected.extend(b"a\nb\n");
        assert_eq!(datagram(b"4a\nb\n"), expected);
        assert_eq!(prefixed(b"4a\nb\n"), b"<4>a\n<4>b\n");
    }
}
