//! Writes a whole database or snapshot of etcd to a file.

use std::io::{self, Write};

use sha2::{Digest, Sha256};

use super::bolt::Shape;
use super::bolt_writer::BoltWriter;

/// The file is written in parts of about this size.
const PART_BYTES: usize = 1 << 20;

/// Takes the buckets and their items, both in ascending order.
pub struct Buckets<'a> {
    /// Whether this pass only finds the size of the file.
    pub is_measuring: bool,
    writer: BoltWriter,
    pages: Vec<u8>,
    file: &'a mut dyn Write,
}

impl Buckets<'_> {
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.writer.put(key, value, &mut self.pages);
        if self.pages.len() >= PART_BYTES {
            self.file.write_all(&self.pages)?;
            self.pages.clear();
        }
        Ok(())
    }

    pub fn end_bucket(&mut self, name: &str) {
        self.writer.end_bucket(name.as_bytes(), &mut self.pages);
    }
}

/// Writes a database. `fill` is called twice, because the first page contains the size of the file.
pub fn write_database<E: From<io::Error>>(
    file: &mut dyn Write,
    mut fill: impl FnMut(&mut Buckets<'_>) -> Result<(), E>,
) -> Result<(), E> {
    let mut pass = |shape: Option<Shape>, file: &mut dyn Write| -> Result<Shape, E> {
        let mut pages = Vec::new();
        let writer = BoltWriter::begin(shape.unwrap_or_default(), &mut pages);
        let mut buckets = Buckets { is_measuring: shape.is_none(), writer, pages, file };
        fill(&mut buckets)?;

        let shape = buckets.writer.finish(&mut buckets.pages);
        buckets.file.write_all(&buckets.pages)?;
        Ok(shape)
    };

    let shape = pass(None, &mut io::sink())?;
    pass(Some(shape), file).map(drop)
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
