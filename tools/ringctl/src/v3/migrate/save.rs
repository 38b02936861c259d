//! Saves the snapshot with which the new cluster begins. It has a mark that makes ringd hold its leases until the migration
//! renews them.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use aws_lc_rs::digest::{self, SHA256};
use ringd_storage::dir::private;
use ringd_storage::etcd::file::{self, EtcdFault};
use ringd_storage::etcd::schema::{bucket, name};

use crate::v3::bump::write_with_items;
use crate::v3::error::{V3Error, V3Exit, V3Result};
use crate::v3::rpc::RpcClient;
use crate::v3::snapshot;

/// Computes the hash with which a snapshot ends.
struct HashedFile {
    file: File,
    hash: digest::Context,
}

impl Write for HashedFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.file.write(bytes)?;
        self.hash.update(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// Saves a snapshot with the mark. The file gets its final name when it is complete and on the disk.
pub async fn save_to(client: &RpcClient, path: &Path) -> V3Result {
    let (received, partial) = (path.with_added_extension("received"), path.with_added_extension("part"));
    snapshot::save_to(client, &received).await?;

    let write = || -> Result<(), EtcdFault> {
        let original = file::open(&received, false).map_err(|error| error.fault)?;
        let mut copy = HashedFile { file: private::create(&partial)?, hash: digest::Context::new(&SHA256) };
        write_with_items(&original, &[(bucket::META, name::HOLD_LEASES.as_bytes(), &[1])], &mut copy)?;
        copy.file.write_all(copy.hash.finish().as_ref())?;
        Ok(snapshot::publish(&copy.file, &partial, path)?)
    };
    let written = write();

    // It does no harm if these files stay.
    for temporary in [received, partial] {
        fs::remove_file(temporary).ok();
    }
    written.map_err(|fault| V3Error::new(V3Exit::Interrupted, format!("could not write {} ({fault})", path.display())))
}
