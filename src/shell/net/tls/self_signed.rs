//! Creates the certificates of `--auto-tls` and `--peer-auto-tls`. All functions block.
//!
//! A certificate beside another key would prevent every start. So both files are examined and written through one open directory,
//! which a late mount can't exchange, and the certificate only exists while its key does.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use ringd_input::pem;
use ringd_storage::dir::ownership::create_subdirectory;
use ringd_storage::io::fs::FsMedium;
use ringd_storage::io::medium::{Access, Medium as _, StoredFile as _};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use time::OffsetDateTime;

use crate::shell::host::clock;

const CERTIFICATE: &str = "cert.pem";
const KEY: &str = "key.pem";
const PARTIAL: &str = "pem.tmp";
/// The unit of `--self-signed-cert-validity`.
const YEAR_SECONDS: u64 = 365 * 86_400;

/// Returns the paths of the certificate and its key. Creates both for `hosts` if one is missing or the certificate has expired.
pub fn provide(path: &Path, hosts: Vec<String>, years: Option<u64>) -> io::Result<(PathBuf, PathBuf)> {
    create_subdirectory(path)?;
    let directory = FsMedium::open(path)?;

    if is_missing(&directory, CERTIFICATE) || is_missing(&directory, KEY) || has_expired(&directory) {
        let (certificate, key) = generate(hosts, years).map_err(io::Error::other)?;
        remove(&directory, CERTIFICATE)?;
        write(&directory, KEY, &key)?;
        write(&directory, CERTIFICATE, &certificate)?;
    }
    Ok((path.join(CERTIFICATE), path.join(KEY)))
}

fn is_missing(directory: &FsMedium, name: &str) -> bool {
    directory.open(name, Access::Read).is_err_and(|error| error.kind() == ErrorKind::NotFound)
}

/// A certificate that can't be read stays, because clients may trust it. Loading it reports the reason.
fn has_expired(directory: &FsMedium) -> bool {
    valid_until(directory).is_some_and(|until| until < clock::now().get() / 1_000_000_000)
}

/// In seconds since 1970.
fn valid_until(directory: &FsMedium) -> Option<u64> {
    let file = directory.open(CERTIFICATE, Access::Read).ok()?;
    let mut bytes = vec![0; usize::try_from(file.len_bytes().ok()?).ok()?];
    file.read_at(&mut bytes, 0).ok()?;

    let certificate = CertificateDer::from_pem_slice(&pem(&bytes)).ok()?;
    ringd_trust::validity(&certificate).map(|(_, until)| until)
}

/// Returns a certificate and its key as PEM.
fn generate(hosts: Vec<String>, years: Option<u64>) -> Result<(String, String), rcgen::Error> {
    // With rcgen's default of P-384, the signatures of a handshake would take several times as long.
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let mut params = rcgen::CertificateParams::new(hosts)?;
    params.distinguished_name.push(rcgen::DnType::OrganizationName, "ringd");
    if let Some(years) = years {
        // The default validity of rcgen, until the year 4096, is the upper limit.
        let seconds = (clock::now().get() / 1_000_000_000).saturating_add(years.saturating_mul(YEAR_SECONDS));
        let end = i64::try_from(seconds).ok().and_then(|end| OffsetDateTime::from_unix_timestamp(end).ok());
        params.not_after = end.map_or(params.not_after, |end| end.min(params.not_after));
    }
    params.extended_key_usages =
        vec![rcgen::ExtendedKeyUsagePurpose::ServerAuth, rcgen::ExtendedKeyUsagePurpose::ClientAuth];
    Ok((params.self_signed(&key)?.pem(), key.serialize_pem()))
}

fn remove(directory: &FsMedium, name: &str) -> io::Result<()> {
    match directory.remove(name) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// The file gets its name when it is complete. Only its owner can read it.
fn write(directory: &FsMedium, name: &str, text: &str) -> io::Result<()> {
    remove(directory, PARTIAL)?;
    let file = directory.create(PARTIAL)?;
    file.write_at(text.as_bytes(), 0)?;
    file.sync_data()?;

    directory.rename(PARTIAL, name)?;
    directory.sync_dir()
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::thread;

    use rustix::fs::{CWD, RenameFlags, renameat_with};

    use super::*;

    fn provide_in(path: &Path, years: Option<u64>) {
        provide(path, vec!["localhost".to_owned()], years).unwrap();
    }

    fn contents(path: &Path) -> [Option<String>; 2] {
        [CERTIFICATE, KEY].map(|name| fs::read_to_string(path.join(name)).ok())
    }

    #[test]
    fn generated_keys_use_p256() {
        let (_, key) = generate(vec!["localhost".to_owned()], None).unwrap();
        assert_eq!(rcgen::KeyPair::from_pem(&key).unwrap().algorithm(), &rcgen::PKCS_ECDSA_P256_SHA256);
    }

    #[test]
    fn generated_certificates_have_the_configured_validity() {
        let now = clock::now().get() / 1_000_000_000;
        let made = |years| {
            let dir = tempfile::tempdir().unwrap();
            provide_in(dir.path(), years);
            valid_until(&FsMedium::open(dir.path()).unwrap()).unwrap()
        };
        assert!((now + 2 * YEAR_SECONDS..now + 2 * YEAR_SECONDS + 600).contains(&made(Some(2))));
        let endless = made(None);
        assert!(endless > now + 1000 * YEAR_SECONDS && made(Some(u64::MAX)) == endless);
    }

    #[test]
    fn an_expired_certificate_is_replaced_also_after_an_interrupted_write() {
        let dir = tempfile::tempdir().unwrap();
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::new(Vec::new()).unwrap();
        params.not_after = rcgen::date_time_ymd(2001, 1, 1);
        fs::write(dir.path().join(CERTIFICATE), params.self_signed(&key).unwrap().pem()).unwrap();
        fs::write(dir.path().join(KEY), key.serialize_pem()).unwrap();
        fs::write(dir.path().join(PARTIAL), "-----BEGIN").unwrap();

        let directory = FsMedium::open(dir.path()).unwrap();
        assert!(has_expired(&directory));
        provide_in(dir.path(), None);
        assert!(valid_until(&directory).is_some() && !has_expired(&directory));
        assert_eq!(directory.list().unwrap(), [CERTIFICATE, KEY]);
    }

    #[test]
    fn the_files_of_a_volume_stay_if_it_is_mounted_meanwhile() {
        for _ in 0..20 {
            let scratch = tempfile::tempdir().unwrap();
            let [path, volume] = ["path", "volume"].map(|name| scratch.path().join(name));
            fs::create_dir(&path).unwrap();
            provide_in(&volume, None);
            let before = contents(&volume);

            // An exchange stands for a mount, which may come at any moment.
            thread::scope(|scope| {
                let start = scope.spawn(|| provide_in(&path, None));
                while !start.is_finished() {
                    renameat_with(CWD, &path, CWD, &volume, RenameFlags::EXCHANGE).unwrap();
                }
            });
            assert!([contents(&path), contents(&volume)].contains(&before));
        }
    }
}
