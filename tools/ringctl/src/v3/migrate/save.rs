//! Saves the snapshot with which the new cluster begins. It has a mark that makes ringd hold its leases until the migration
//! renews them.

use std::fs;
use std::path::Path;

use ringd_storage::dir::private;
use ringd_storage::etcd::file::{self, EtcdFault};
use ringd_storage::etcd::output::Hashed;
use ringd_storage::etcd::schema::{bucket, name};

use crate::v3::bump::write_with_items;
use crate::v3::error::{V3Error, V3Exit, V3Result};
use crate::v3::rpc::RpcClient;
use crate::v3::snapshot;

/// Saves a snapshot with the mark. The file gets its final name when it is complete and on the disk.
pub async fn save_to(client: &RpcClient, path: &Path) -> V3Result {
    let (received, partial) = (path.with_added_extension("received"), path.with_added_extension("part"));
    snapshot::save_to(client, &received).await?;

    let write = || -> Result<(), EtcdFault> {
        let original = file::open(&received, false).map_err(|error| error.fault)?;
        let mut copy = Hashed::new(private::create(&partial)?);
        write_with_items(&original, &[(bucket::META, name::HOLD_LEASES.as_bytes(), &[1])], &mut copy)?;
        Ok(snapshot::publish(&copy.finish()?, &partial, path)?)
    };
    let written = write();

    // It does no harm if these files stay.
    for temporary in [received, partial] {
        fs::remove_file(temporary).ok();
    }
    written.map_err(|fault| V3Error::new(V3Exit::Interrupted, format!("could not write {} ({fault})", path.display())))
}
