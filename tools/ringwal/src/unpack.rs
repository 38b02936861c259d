//! Unpacks a backup that is compressed, in an archive, or in a pipe.
//!
//! Formats are recognized by their first bytes. Only the files of a member and snapshots are written, at places that this module
//! chooses, so the paths and links in an archive have no effect.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufReader, Read, Seek as _};
use std::path::{Path, PathBuf};

use flate2::read::MultiGzDecoder;
use ringd_cli::shell_word;
use ringd_storage::dir::history_files::former_name;
use ringd_storage::etcd::foreign::{DATABASE_NAME, begins_database};
use ringd_storage::etcd::snap::parse_pending_name;
use ringd_storage::log::format::{OWNER_NAME, parse_segment_name};
use ringd_storage::snapshot::parse_snapshot_name;
use zip::ZipArchive;
use zip::result::ZipError;

use crate::{CommandError, temporary};

/// Enough for the header of a tar file.
const START_BYTES: u64 = 512;
/// A compressed snapshot in a compressed tar file has three layers.
const LAYERS_MAX: u32 = 4;
/// The first bytes, the name, and a command that writes the content to standard output.
const OTHER_FORMATS: [(&[u8], &str, &str); 8] = [
    (b"\x28\xb5\x2f\xfd", "compressed with zstd", "zstd -dc"),
    (b"\xfd7zXZ\0", "compressed with xz", "xz -dc"),
    (b"BZh", "compressed with bzip2", "bzip2 -dc"),
    (b"\x04\x22\x4d\x18", "compressed with lz4", "lz4 -dc"),
    (b"7z\xbc\xaf\x27\x1c", "a 7z archive", "7z e -so"),
    (b"age-encryption.org/", "encrypted with age", "age -d -i KEY"),
    (b"-----BEGIN PGP MESSAGE", "encrypted with PGP", "gpg -d"),
    (b"Salted__", "encrypted with OpenSSL", "openssl enc -d -CIPHER -in"),
];

#[derive(Clone, Copy)]
enum Format {
    Gzip,
    Zip,
    Tar,
    Other { name: &'static str, command: &'static str },
}

fn format_of(start: &[u8]) -> Option<Format> {
    match start {
        [0x1f, 0x8b, 8, ..] => Some(Format::Gzip),
        [b'P', b'K', 3, 4, ..] | [b'P', b'K', 5, 6, ..] => Some(Format::Zip),
        // A value in a log can have these bytes, too.
        _ if start.get(257..262) == Some(b"ustar") && has_tar_checksum(start) => Some(Format::Tar),
        _ => {
            let (_, name, command) = OTHER_FORMATS.iter().find(|(magic, ..)| start.starts_with(magic))?;
            Some(Format::Other { name, command })
        }
    }
}

fn has_tar_checksum(start: &[u8]) -> bool {
    start.len() == START_BYTES as usize && {
        let mut header = tar::Header::from_byte_slice(start).clone();
        let stored = header.cksum().ok();
        header.set_cksum();
        stored == header.cksum().ok()
    }
}

#[derive(Debug, thiserror::Error)]
enum UnpackError {
    #[error("it is damaged or incomplete: {0}. Unpack what is left of it, and give ringwal the result")]
    Damaged(io::Error),
    #[error("cannot unpack it in {}: {}. TMPDIR selects another directory", std::env::temp_dir().display(), .0)]
    Write(#[from] io::Error),
    #[error("it unpacks to more than the limit, which --max-unpacked raises")]
    TooLarge,
    #[error("ringwal reads gzip, zip and tar, but this is {name}. Use a pipe: `{command} FILE | ringwal COMMAND -`")]
    OtherFormat { name: &'static str, command: &'static str },
    #[error("{0}. Unpack it yourself, and give ringwal the directory or the snapshot")]
    Unsupported(String),
}

impl From<ZipError> for UnpackError {
    fn from(error: ZipError) -> Self {
        match error {
            ZipError::Io(_) | ZipError::InvalidArchive(_) => Self::Damaged(error.into()),
            _ => Self::Unsupported(error.to_string()),
        }
    }
}

/// Unpacks up to `limit` bytes into a temporary directory, and returns the path to read. `None` if `path` needs no unpacking.
pub fn unpack(path: &Path, limit: u64, notes: &mut Vec<String>) -> Result<Option<PathBuf>, CommandError> {
    let name = shell_word(path.as_os_str().as_encoded_bytes());
    let unreadable = |error: io::Error| CommandError::Message(format!("{}: {error}", path.display()));
    let Some(input) = open(path).map_err(unreadable)? else { return Ok(None) };

    let run = || {
        let directory = temporary::directory_in(&std::env::temp_dir())?;
        let mut unpacker = Unpacker { directory, left: limit, files: BTreeMap::new(), unread: None };
        unpacker.add(&mut BufReader::new(input), None, 0)?;
        notes.push(format!("{name} was read from a temporary copy in {}", unpacker.directory.display()));
        unpacker.finish()
    };
    run().map(Some).map_err(|error| match error {
        UnpackError::Damaged(_) => CommandError::Damage(format!("{name}: {error}")),
        _ => CommandError::Message(format!("{name}: {error}")),
    })
}

/// Opens a pipe, or a packed file.
fn open(path: &Path) -> io::Result<Option<Box<dyn Read>>> {
    use std::io::IsTerminal as _;
    use std::os::unix::fs::FileTypeExt as _;

    if path == "-" && !path.exists() {
        let input = (!io::stdin().is_terminal()).then(|| Box::new(io::stdin()) as _);
        return input.map(Some).ok_or_else(|| io::Error::other("this stands for a pipe, but the input is a terminal"));
    }
    let kind = fs::metadata(path)?.file_type();
    if !kind.is_file() && !kind.is_fifo() {
        return Ok(None);
    }

    let mut file = File::open(path)?;
    let start = read_start(&mut file)?;
    Ok((kind.is_fifo() || format_of(&start).is_some()).then(|| Box::new(io::Cursor::new(start).chain(file)) as _))
}

fn read_start(input: &mut dyn Read) -> io::Result<Vec<u8>> {
    let mut start = Vec::new();
    input.take(START_BYTES).read_to_end(&mut start).map(|_| start)
}

/// The place of a member's file. The names that count consist of hex digits and a fixed suffix.
fn place_in_member(entry: &Path) -> Option<PathBuf> {
    let name = entry.file_name()?.to_str()?;
    let (former, member) = (former_name(name).unwrap_or(name), Path::new("member"));
    if parse_segment_name(former).is_some() {
        Some(member.join("wal").join(name))
    } else if parse_snapshot_name(former).is_some() || parse_pending_name(name).is_some() || name == DATABASE_NAME {
        Some(member.join("snap").join(name))
    } else {
        entry.ends_with(member.join(OWNER_NAME)).then(|| member.join(OWNER_NAME))
    }
}

struct Unpacker {
    directory: PathBuf,
    /// The number of bytes that may still be unpacked.
    left: u64,
    /// The places of the written files, and their paths in the archive.
    files: BTreeMap<PathBuf, Vec<String>>,
    /// Why an entry, which may be the backup, wasn't read.
    unread: Option<UnpackError>,
}

impl Unpacker {
    /// `entry` is the path in an archive, and `layers` the number of formats around the input.
    fn add(&mut self, input: &mut dyn Read, entry: Option<&Path>, layers: u32) -> Result<(), UnpackError> {
        let start = read_start(input).map_err(UnpackError::Damaged)?;
        let input = &mut start.as_slice().chain(input);

        match format_of(&start) {
            Some(_) if layers == LAYERS_MAX => Err(UnpackError::Unsupported("it has too many layers".to_owned())),
            Some(Format::Gzip) => self.add(&mut MultiGzDecoder::new(input), entry, layers + 1),
            Some(Format::Zip) => self.add_zip(input, layers + 1),
            Some(Format::Tar) => self.add_tar(input, layers + 1),
            Some(Format::Other { name, command }) => {
                self.unread = Some(UnpackError::OtherFormat { name, command });
                if entry.is_some() { self.copy(input, &mut io::sink()) } else { Ok(()) }
            }
            None => self.add_file(input, entry, &start),
        }
    }

    fn add_zip(&mut self, input: &mut dyn Read, layers: u32) -> Result<(), UnpackError> {
        // The list of the entries is at the end.
        let mut file = tempfile::tempfile_in(&self.directory)?;
        self.copy(input, &mut file)?;
        file.rewind()?;

        let mut archive = ZipArchive::new(BufReader::new(file))?;
        for number in 0..archive.len() {
            let mut entry = archive.by_index(number)?;
            if entry.is_file() {
                let path = PathBuf::from(String::from_utf8_lossy(entry.name_raw()).replace('\\', "/"));
                self.add(&mut entry, Some(&path), layers)?;
            }
        }
        Ok(())
    }

    fn add_tar(&mut self, input: &mut dyn Read, layers: u32) -> Result<(), UnpackError> {
        // The limit also covers the headers, which are read into the memory.
        let mut archive = tar::Archive::new(input.take(self.left.saturating_add(START_BYTES)));
        for entry in archive.entries().map_err(UnpackError::Damaged)? {
            let mut entry = entry.map_err(UnpackError::Damaged)?;
            let (kind, path) = (entry.header().entry_type(), entry.path().map_err(UnpackError::Damaged)?.into_owned());
            if entry.size() > self.left {
                return Err(UnpackError::TooLarge);
            }
            if kind.is_file() || kind.is_gnu_sparse() {
                self.add(&mut entry, Some(&path), layers)?;
            }
            self.left = self.left.saturating_sub(START_BYTES);
        }

        // The checksum of gzip follows the end of the archive.
        let mut rest = archive.into_inner();
        self.copy(&mut rest, &mut io::sink())?;
        if rest.limit() == 0 { Err(UnpackError::TooLarge) } else { Ok(()) }
    }

    fn add_file(&mut self, input: &mut dyn Read, entry: Option<&Path>, start: &[u8]) -> Result<(), UnpackError> {
        let place = match entry {
            None => Some("content".into()),
            // These directories have ringd's files during a trial, and etcd's afterwards.
            Some(path) if path.iter().any(|part| part == "member.ringd" || part == "member.etcd") => None,
            Some(path) => place_in_member(path).or_else(|| {
                let is_snapshot =
                    begins_database(start) || start.starts_with(&[0; 8]) && path.extension() == Some("db".as_ref());
                is_snapshot.then(|| DATABASE_NAME.into())
            }),
        };
        let Some(place) = place else { return self.copy(input, &mut io::sink()) };

        let target = self.directory.join(&place);
        let entries = self.files.entry(place).or_default();
        entries.push(entry.unwrap_or(Path::new("")).display().to_string());
        if entries.len() > 1 {
            return self.copy(input, &mut io::sink());
        }

        fs::create_dir_all(target.parent().expect("the place is in the directory"))?;
        self.copy(input, &mut File::create_new(target)?)
    }

    fn copy(&mut self, input: &mut dyn Read, to: &mut dyn io::Write) -> Result<(), UnpackError> {
        let mut buffer = vec![0; 64 << 10];
        loop {
            let count = input.read(&mut buffer).map_err(UnpackError::Damaged)?;
            if count == 0 {
                return Ok(());
            }
            self.left = self.left.checked_sub(count as u64).ok_or(UnpackError::TooLarge)?;
            to.write_all(&buffer[..count])?;
        }
    }

    /// A data directory often has further databases, such as the copy of an interrupted defragmentation.
    fn finish(mut self) -> Result<PathBuf, UnpackError> {
        if self.files.keys().any(|place| place.starts_with("member")) {
            self.files.retain(|place, _| place.starts_with("member"));
        }
        if let Some(entries) = self.files.values().find(|entries| entries.len() > 1) {
            return Err(UnpackError::Unsupported(format!(
                "it has more than one backup: {} and {}",
                entries[0], entries[1]
            )));
        }

        match &Vec::from_iter(self.files.into_keys())[..] {
            [] => Err(self.unread.unwrap_or(UnpackError::Unsupported("it has no log and no snapshot".to_owned()))),
            [place] if !place.starts_with("member/wal") => Ok(self.directory.join(place)),
            _ => Ok(self.directory),
        }
    }
}
