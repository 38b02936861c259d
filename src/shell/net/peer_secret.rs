//! The secret of members without certificates (`--ringd-peer-secret-file`), and the exchange of proofs on new streams.
//!
//! A file that all users of the machine can access, or a short secret, is rejected.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use bytes::BytesMut;

use super::stream::Stream;
use super::transfer;
use crate::config::server::Config;
use crate::config::url::{self, ListenAddress};
use crate::shell::host::messages;
use crate::shell::host::random::random_bytes;
use crate::wire::peer_frame::{FRAME_HEADER_BYTES, Frame, append_proof, take_frame};
use crate::wire::peer_proof::{Nonce, PROOF_BYTES, PeerSecret, ProofContext, ProofSide};

/// Time limit for the caller's proof.
const PROOF_LIMIT: Duration = Duration::from_secs(5);
/// Shorter secrets could be guessed from a recorded proof.
const BYTES_MIN: usize = 16;
/// A larger file was probably specified by mistake.
const BYTES_MAX: usize = 4096;

/// Reads the configured secret, if any. Logs a warning if members on other hosts need neither a secret nor a
/// certificate. Blocks the thread.
///
/// # Errors
/// Why the file can't be used, and what to do.
pub fn read_given(config: &Config) -> Result<Option<PeerSecret>, String> {
    let secret = config.peer_secret_file.as_deref().map(read).transpose()?;
    let is_reachable =
        |address: &ListenAddress| matches!(address, ListenAddress::Tcp(address) if !address.ip().is_loopback());
    let needs_certificate =
        config.peer_tls.wants_certificates() && config.listen_peer_urls.iter().all(url::Url::is_secure);
    if secret.is_none() && !needs_certificate && config.listen_peer_addresses.iter().any(is_reachable) {
        tracing::warn!(
            "every process that can connect to {} can act as a member of this cluster: set --ringd-peer-secret-file or \
             --peer-client-cert-auth to prevent that",
            url::join(&config.listen_peer_urls)
        );
    }
    Ok(secret)
}

/// Reads the secret. Blocks the thread.
///
/// # Errors
/// Why the file can't be used, and what to do.
pub fn read(path: &Path) -> Result<PeerSecret, String> {
    let fail = |why: String| format!("--ringd-peer-secret-file {}: {why}", path.display());
    let mut bytes = Vec::new();
    let looked = File::open(path).and_then(|file| {
        let found = file.metadata()?;
        file.take(BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
        Ok(found)
    });
    let mode = looked.map_err(|error| fail(messages::why(&error)))?.mode() & 0o777;
    if mode & 0o007 != 0 {
        return Err(fail(format!("all users of this machine can access it (mode {mode:04o}): `chmod 600` it")));
    }
    let secret = bytes.trim_ascii();
    match secret.len() {
        0 => Err(fail("it is empty: `openssl rand -hex 32` creates a secret".to_owned())),
        BYTES_MIN..=BYTES_MAX => Ok(PeerSecret::new(secret)),
        1..BYTES_MIN => Err(fail(format!(
            "a secret has at least {BYTES_MIN} bytes, this one has {}: `openssl rand -hex 32` creates one",
            secret.len()
        ))),
        _ => Err(fail(format!("a secret has at most {BYTES_MAX} bytes"))),
    }
}

/// Describes a probable mistake in a valid secret file, such as UTF-16 encoding. The mistake has no effect if all
/// members use the same file.
#[must_use]
pub fn flaw(path: &Path) -> Option<String> {
    let bytes = std::fs::read(path).ok()?;
    let flaw = match std::str::from_utf8(bytes.trim_ascii()) {
        Ok(text) => ringd_input::flaw(text)?.to_string(),
        // Random bytes are a good secret.
        Err(_) if !matches!(bytes[..], [0xff, 0xfe, ..] | [0xfe, 0xff, ..]) => return None,
        Err(_) => "is UTF-16 text: save the file as UTF-8".to_owned(),
    };
    Some(format!("--ringd-peer-secret-file {}: the secret {flaw}", path.display()))
}

/// Creates a random nonce.
///
/// # Errors
/// The system provides no random numbers.
pub fn draw_nonce() -> io::Result<Nonce> {
    random_bytes().map(Nonce)
}

/// Receives the first frame of a caller, and returns whether it is a valid proof. `inbox` has the data after the handshake.
///
/// # Errors
/// The error of the connection.
pub async fn verify_caller(
    secret: &PeerSecret,
    context: &ProofContext,
    stream: &mut Stream,
    inbox: &mut BytesMut,
) -> io::Result<bool> {
    transfer::limited(PROOF_LIMIT, async {
        loop {
            match take_frame(inbox) {
                Ok(Some(Frame::Proof(Some(proof)))) => return Ok(secret.is_proven(ProofSide::Caller, context, &proof)),
                Ok(None) if inbox.len() <= FRAME_HEADER_BYTES + PROOF_BYTES => receive_more(stream, inbox).await?,
                _ => return Ok(false),
            }
        }
    })
    .await
}

async fn receive_more(stream: &mut Stream, inbox: &mut BytesMut) -> io::Result<()> {
    let mut more = Vec::new();
    if transfer::receive(stream, &mut more).await? == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    inbox.extend_from_slice(&more);
    Ok(())
}

/// Exchanges proofs with the member to which `stream` was opened. `arrived` contains the data after that member's
/// response to the handshake, and on success the data after its proof.
///
/// # Errors
/// The error of the connection, or `PermissionDenied` if the secrets differ.
pub async fn prove(
    secret: &PeerSecret,
    context: &ProofContext,
    stream: &mut Stream,
    arrived: &mut Vec<u8>,
) -> io::Result<()> {
    let rejected = |text: &str| Err(io::Error::new(io::ErrorKind::PermissionDenied, text.to_owned()));
    let mut proof = Vec::new();
    append_proof(&mut proof, Some(&secret.prove(ProofSide::Caller, context)));
    transfer::send(stream, &proof).await?;
    let mut inbox = BytesMut::from(&arrived[..]);
    loop {
        match take_frame(&mut inbox).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))? {
            Some(Frame::Proof(Some(proof))) if secret.is_proven(ProofSide::Called, context, &proof) => {
                *arrived = inbox.to_vec();
                return Ok(());
            }
            Some(Frame::Proof(None)) => {
                return rejected("its --ringd-peer-secret-file contains a different secret than this member's");
            }
            Some(_) => return rejected("it doesn't know the secret in --ringd-peer-secret-file"),
            None => receive_more(stream, &mut inbox).await?,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn unsuitable_secret_files_are_rejected_with_advice() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("secret");
        let attempt = |text: &str, mode: u32| {
            std::fs::write(&file, text).unwrap();
            std::fs::set_permissions(&file, std::fs::Permissions::from_mode(mode)).unwrap();
            read(&file).map(drop)
        };
        assert!(read(&file).unwrap_err().ends_with("secret: no such file or directory"));
        let good = "0123456789abcdef";
        assert_eq!(attempt(&format!("{good}\n"), 0o600), Ok(()));
        for (text, mode, why) in [
            (good, 0o644, "(mode 0644): `chmod 600` it"),
            ("", 0o600, "it is empty"),
            (" \n", 0o600, "it is empty"),
            ("short", 0o600, "at least 16 bytes, this one has 5"),
            (&"x".repeat(5000), 0o600, "at most 4096 bytes"),
        ] {
            let error = attempt(text, mode).unwrap_err();
            assert!(error.starts_with("--ringd-peer-secret-file ") && error.contains(why), "{error}");
        }
        // This case is the last one, because only root could write the file again.
        assert_eq!(attempt(good, 0o440), Ok(()), "a group can share it");
    }
}
