//! Writes a snapshot of etcd.

use std::io::{self, Write};

use sha2::{Digest, Sha256};

use super::Tables;
use crate::etcd::bolt::Shape;
use crate::etcd::bolt_writer::BoltWriter;
use crate::etcd::schema::{VERSION_KEY_BYTES_MAX, VersionKey, bucket};

/// The file is written in parts of about this size.
const PART_BYTES: usize = 1 << 20;

/// Takes a version and its message.
type Put<'p> = &'p mut dyn FnMut(VersionKey, &[u8]) -> io::Result<()>;
/// Passes all versions to [`Put`], in ascending order. The first argument is the name of the step.
type Versions<'v> = &'v mut dyn FnMut(&'static str, Put<'_>) -> io::Result<()>;

/// Writes a database with the buckets of `tables`. `versions` is called twice, because the first page contains the size.
pub(super) fn write_database(tables: &Tables, to: &mut dyn Write, versions: Versions<'_>) -> io::Result<()> {
    let mut write = |step, shape, to: &mut dyn Write| {
        let mut out = Vec::new();
        let mut writer = BoltWriter::begin(shape, &mut out);
        for (name, items) in &tables.0 {
            items.iter().for_each(|(key, value)| writer.put(key, value, &mut out));
            if name == bucket::KEY {
                versions(step, &mut |at, message| {
                    writer.put(at.encode(&mut [0; VERSION_KEY_BYTES_MAX]), message, &mut out);
                    if out.len() >= PART_BYTES {
                        to.write_all(&out)?;
                        out.clear();
                    }
                    Ok(())
                })?;
            }
            writer.end_bucket(name.as_bytes(), &mut out);
        }

        let shape = writer.finish(&mut out);
        to.write_all(&out).map(|()| shape)
    };

    let shape = write("measuring the snapshot", Shape::default(), &mut io::sink())?;
    write("writing the snapshot", shape, to).map(drop)
}

/// Appends the hash that turns a database into a snapshot.
pub struct Hashed<W>(W, Sha256);

impl<W: Write> Hashed<W> {
    pub fn new(file: W) -> Self {
        Self(file, Sha256::new())
    }

    pub fn finish(mut self) -> io::Result<W> {
        self.0.write_all(&self.1.finalize())?;
        Ok(self.0)
    }
}

impl<W: Write> Write for Hashed<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes).inspect(|count| self.1.update(&bytes[..*count]))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}
