//! Describes the machine, and counts the writes and flushes of its disk.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use ringd_testkit::bench::Error;
use ringd_testkit::bench::servers::Programs;

/// The positions of "write sectors" and "flush I/Os" in a block device's `stat` file. The kernel describes the file in
/// `Documentation/block/stat.rst`.
const WRITTEN_FIELD: usize = 6;
const FLUSH_FIELD: usize = 15;
/// The unit of that file, whatever the sectors of the device are.
const SECTOR_BYTES: u64 = 512;

pub struct Device {
    pub name: String,
    stat: PathBuf,
}

impl Device {
    /// Returns `None` if the file system has no block device of its own, as tmpfs, overlay and network file systems.
    pub fn of(dir: &Path) -> Result<Option<Device>, Error> {
        let dev = fs::metadata(dir)?.dev();
        let link = format!("/sys/dev/block/{}:{}", rustix::fs::major(dev), rustix::fs::minor(dev));
        let Ok(mut path) = fs::canonicalize(link) else { return Ok(None) };
        if path.join("partition").exists() {
            path.pop(); // Only whole disks count flushes.
        }
        let name = path.file_name().map_or_else(String::new, |n| n.to_string_lossy().into_owned());
        Ok(Some(Device { name, stat: path.join("stat") }))
    }

    /// The number of flush requests that the device has completed.
    pub fn flushes(&self) -> Result<u64, Error> {
        self.count(FLUSH_FIELD)
    }

    /// The bytes of all writes that the device has completed. Unlike `write_bytes` of a process, they include the journal, and
    /// not the pages that were dirty but never written. A loop device counts its own writes, and not those to its image.
    pub fn written_bytes(&self) -> Result<u64, Error> {
        Ok(self.count(WRITTEN_FIELD)? * SECTOR_BYTES)
    }

    fn count(&self, position: usize) -> Result<u64, Error> {
        let text = fs::read_to_string(&self.stat)?;
        let field = text.split_ascii_whitespace().nth(position);
        Ok(field.ok_or("the kernel doesn't count the writes or flushes of this device")?.parse()?)
    }
}

fn first_match(file: &str, key: &str) -> Option<String> {
    let text = fs::read_to_string(file).ok()?;
    let line = text.lines().find(|l| l.starts_with(key))?;
    Some(line.split_once(':')?.1.trim().to_owned())
}

/// The type and device of the file system that contains `dir`: that of the longest mount point above it.
fn file_system(dir: &Path) -> Option<String> {
    let dir = fs::canonicalize(dir).ok()?;
    let mounts = fs::read_to_string("/proc/self/mounts").ok()?;
    let fields = mounts.lines().filter_map(|line| {
        let mut words = line.split(' ');
        Some((words.next()?, words.next()?, words.next()?))
    });
    let above = fields.filter(|(_, point, _)| dir.starts_with(point));
    above.max_by_key(|(_, point, _)| point.len()).map(|(device, _, kind)| format!("{kind} on {device}"))
}

fn version(program: &Path) -> String {
    let output = Command::new(program).arg("--version").output();
    let text = output.map(|o| String::from_utf8_lossy(&o.stdout).into_owned()).unwrap_or_default();
    text.lines().next().map_or_else(|| "unknown version".into(), str::to_owned)
}

pub fn describe(dir: &Path, programs: &Programs, rounds: usize, seconds: f64) -> Result<String, Error> {
    let unknown = || "unknown".to_owned();
    let cpu = first_match("/proc/cpuinfo", "model name").unwrap_or_else(unknown);
    let memory = first_match("/proc/meminfo", "MemTotal").unwrap_or_else(unknown);
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").map_or_else(|_| unknown(), |s| s.trim().to_owned());
    let cores = std::thread::available_parallelism()?;
    let etcd = programs.etcd.as_ref().map_or_else(|| "not measured".into(), |p| version(&p.path));
    let earlier = programs.earlier.as_ref().map(|earlier| format!(" (earlier: {})", version(&earlier.path)));
    let ringd = version(&programs.ringd.path) + &earlier.unwrap_or_default();
    Ok(format!(
        "# ringd and etcd on one machine\n\n\
         * CPU: {cpu}, {cores} cores; memory {memory}; Linux {kernel}; data on {}\n\
         * ringd: {ringd}, one thread on core {}; etcd: {etcd}, on all cores\n\
         * load: `ringbench`, one thread, one request at a time per connection, {} B values; it runs on the \
         other cores while ringd is measured, and on all cores while etcd is measured\n\
         * medians of {rounds} interleaved rounds of {seconds} s; CPU is user and system time of the server process\n",
        file_system(dir).unwrap_or_else(unknown),
        programs.core,
        crate::VALUE_SIZE,
    ))
}
