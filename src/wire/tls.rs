//! TLS connections that work on bytes in memory, and etcd's texts for TLS errors.
//!
//! If the caller reads all plaintext before it adds more received bytes, a session stores at most [`PLAIN_HIGH_BYTES`] and one
//! record of plaintext, one piece of received bytes, and the records of one [`TlsSession::write`]. After an error, the
//! outgoing bytes contain the alert for the peer.

use std::io::{ErrorKind, Read as _, Write as _};
use std::sync::Arc;

use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{
    AlertDescription, ClientConfig, ClientConnection, Connection, Error, InvalidMessage, PeerIncompatible,
    ServerConfig, ServerConnection,
};

use super::certificate::CertificateRejection;

/// Received bytes aren't decrypted while this much plaintext is waiting. rustls returns an error if it gets more bytes while
/// 16 KiB are waiting.
const PLAIN_HIGH_BYTES: usize = 8 << 10;
/// A larger output buffer is freed when it is empty.
const KEEP_BYTES: usize = 4 << 10;
/// The type of the first record of a TLS connection, which is its first byte.
const HANDSHAKE_RECORD: u8 = 22;

/// The response to an HTTP request without TLS. It is the same as Go's.
pub const PLAIN_HTTP: &[u8] = b"HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n";

/// Whether these are the first bytes of a TLS connection. Returns `None` if there are none.
#[must_use]
pub fn begins_handshake(bytes: &[u8]) -> Option<bool> {
    bytes.first().map(|&byte| byte == HANDSHAKE_RECORD)
}

/// The result of [`TlsSession::read`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsRead {
    /// The number of bytes that were read.
    Bytes(usize),
    /// There is no plaintext until more bytes arrive.
    NeedMore,
    /// The peer has closed the connection.
    End,
}

/// The TLS state of a connection.
pub struct TlsSession {
    tls: Connection,
    /// Received bytes that can be decrypted only after plaintext was read.
    undecrypted: Vec<u8>,
    outgoing: Vec<u8>,
    /// Number of bytes of `outgoing` that were sent.
    sent: usize,
}

impl TlsSession {
    /// Creates the server's side of a connection.
    pub fn accept(config: Arc<ServerConfig>) -> Result<Self, Error> {
        ServerConnection::new(config).map(|tls| Self::new(tls.into()))
    }

    /// Creates the client's side of a connection to `host`, which is a name or an IP address.
    pub fn dial(config: Arc<ClientConfig>, host: &str) -> Result<Self, Error> {
        let name = ServerName::try_from(host.to_owned())
            .map_err(|_| Error::General(format!("{host:?} is not a host name or an IP address")))?;
        ClientConnection::new(config, name).map(|tls| Self::new(tls.into()))
    }

    fn new(tls: Connection) -> Self {
        Self { tls, undecrypted: Vec::new(), outgoing: Vec::new(), sent: 0 }
    }

    /// Whether the handshake isn't complete.
    pub fn is_handshaking(&self) -> bool {
        self.tls.is_handshaking()
    }

    /// Adds received bytes. The caller should read all plaintext between two calls.
    ///
    /// # Errors
    /// The connection has to be closed after the outgoing bytes are sent.
    pub fn digest(&mut self, bytes: &[u8]) -> Result<(), Error> {
        let mut rest = bytes;
        while self.undecrypted.is_empty() && !rest.is_empty() {
            let bytes = self.tls.read_tls(&mut rest).map_err(|error| Error::General(error.to_string()))?;
            let state = self.tls.process_new_packets()?;
            if bytes == 0 || state.plaintext_bytes_to_read() >= PLAIN_HIGH_BYTES {
                break;
            }
        }
        self.undecrypted.extend_from_slice(rest);
        Ok(())
    }

    /// Reads a part of the decrypted data.
    ///
    /// # Errors
    /// The same as for [`TlsSession::digest`].
    pub fn read(&mut self, into: &mut [u8]) -> Result<TlsRead, Error> {
        loop {
            match self.tls.reader().read(into) {
                Ok(0) => return Ok(TlsRead::End),
                Ok(bytes) => return Ok(TlsRead::Bytes(bytes)),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(error) => return Err(Error::General(error.to_string())),
            }
            if self.undecrypted.is_empty() {
                return Ok(TlsRead::NeedMore);
            }
            let bytes = std::mem::take(&mut self.undecrypted);
            self.digest(&bytes)?;
        }
    }

    /// Encrypts the start of `plain`, or all of it. Returns the number of bytes that were consumed, which is zero after an
    /// error of the session.
    pub fn write(&mut self, plain: &[u8]) -> usize {
        self.tls.writer().write(plain).unwrap_or(0)
    }

    /// Tells the peer that this side sends nothing more.
    pub fn close(&mut self) {
        self.tls.send_close_notify();
    }

    /// The bytes that have to be sent. The caller then calls [`TlsSession::sent`].
    pub fn outgoing(&mut self) -> &[u8] {
        if self.sent == self.outgoing.len() {
            self.outgoing.clear();
            self.sent = 0;
            if !self.tls.wants_write() && self.outgoing.capacity() > KEEP_BYTES {
                self.outgoing = Vec::new();
            }
        }
        while self.tls.wants_write() {
            self.tls.write_tls(&mut self.outgoing).expect("writing into memory cannot fail");
        }
        &self.outgoing[self.sent..]
    }

    /// Removes the first `bytes` bytes of [`TlsSession::outgoing`].
    pub fn sent(&mut self, bytes: usize) {
        self.sent += bytes;
        assert!(self.sent <= self.outgoing.len(), "more bytes were sent than there are");
    }

    /// The certificate chain of the peer, which can be empty.
    pub fn peer_certificates(&self) -> &[CertificateDer<'static>] {
        self.tls.peer_certificates().unwrap_or_default()
    }

    /// The server name that the client has requested (SNI), or an empty text.
    pub fn server_name(&self) -> &str {
        match &self.tls {
            Connection::Server(server) => server.server_name().unwrap_or_default(),
            Connection::Client(_) => "",
        }
    }
}

/// Describes an error like etcd's log, with Go's texts where they exist. `serves` tells whether this is the server's side.
#[must_use]
pub fn words(error: &Error, serves: bool) -> String {
    match error {
        Error::AlertReceived(alert) => alert_words(*alert),
        Error::NoCertificatesPresented => "tls: client didn't provide a certificate".to_owned(),
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "tls: first record does not look like a TLS handshake".to_owned()
        }
        Error::PeerIncompatible(
            PeerIncompatible::NoCipherSuitesInCommon
            | PeerIncompatible::NoKxGroupsInCommon
            | PeerIncompatible::NamedGroupsExtensionRequired,
        ) => "tls: no cipher suite supported by both client and server".to_owned(),
        Error::PeerIncompatible(
            PeerIncompatible::Tls12NotOffered
            | PeerIncompatible::Tls12NotOfferedOrEnabled
            | PeerIncompatible::SupportedVersionsExtensionRequired
            | PeerIncompatible::SignatureAlgorithmsExtensionRequired,
        ) => "tls: client offered only unsupported versions".to_owned(),
        Error::InvalidCertificate(reason) => match CertificateRejection::within(error) {
            Some(rejection) => rejection.to_string(),
            None => ringd_trust::words(reason, serves),
        },
        other => format!("tls: {other}"),
    }
}

/// Go's text for an alert. rustls and OpenSSL send several alerts for certificates where Go only sends `bad certificate`. They
/// all have this text, because operators search logs for it.
fn alert_words(alert: AlertDescription) -> String {
    let text = match alert {
        AlertDescription::BadCertificate
        | AlertDescription::UnsupportedCertificate
        | AlertDescription::CertificateRevoked
        | AlertDescription::CertificateExpired
        | AlertDescription::CertificateUnknown
        | AlertDescription::CertificateRequired
        | AlertDescription::UnknownCA => "bad certificate",
        AlertDescription::HandshakeFailure => "handshake failure",
        AlertDescription::ProtocolVersion => "protocol version not supported",
        AlertDescription::AccessDenied => "access denied",
        other => return format!("remote error: tls: {other:?}"),
    };
    format!("remote error: tls: {text}")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rustls::CertificateError;
    use rustls::pki_types::UnixTime;

    use super::*;

    #[test]
    fn a_session_accepts_no_data_after_an_error() {
        let builder = ClientConfig::builder_with_provider(Arc::new(ringd_trust::provider()));
        let builder = builder.with_safe_default_protocol_versions().unwrap();
        let config = builder.with_root_certificates(rustls::RootCertStore::empty()).with_no_client_auth();
        let mut session = TlsSession::dial(Arc::new(config), "localhost").unwrap();
        assert!(session.digest(PLAIN_HTTP).is_err());

        assert_eq!(session.write(b"response"), 0);
        session.close();
        assert!(!session.outgoing().is_empty());
    }

    #[test]
    fn errors_have_the_texts_of_go() {
        let at = |seconds| UnixTime::since_unix_epoch(Duration::from_secs(seconds));
        let expired = CertificateError::ExpiredContext { time: at(1_000_000_000), not_after: at(951_827_696) };
        let early = CertificateError::NotValidYetContext { time: at(951_827_696), not_before: at(1_000_000_000) };
        for (error, server, client) in [
            (
                Error::InvalidCertificate(expired),
                "tls: failed to verify client certificate: x509: certificate has expired or is not yet valid: current \
                 time 2001-09-09T01:46:40Z is after 2000-02-29T12:34:56Z",
                "x509: certificate has expired or is not yet valid: current time 2001-09-09T01:46:40Z is after \
                 2000-02-29T12:34:56Z",
            ),
            (
                Error::InvalidCertificate(early),
                "tls: failed to verify client certificate: x509: certificate has expired or is not yet valid: current \
                 time 2000-02-29T12:34:56Z is before 2001-09-09T01:46:40Z",
                "x509: certificate has expired or is not yet valid: current time 2000-02-29T12:34:56Z is before \
                 2001-09-09T01:46:40Z",
            ),
            (
                PeerIncompatible::NoCipherSuitesInCommon.into(),
                "tls: no cipher suite supported by both client and server",
                "tls: no cipher suite supported by both client and server",
            ),
            (
                Error::AlertReceived(AlertDescription::UnknownCA),
                "remote error: tls: bad certificate",
                "remote error: tls: bad certificate",
            ),
        ] {
            assert_eq!((words(&error, true).as_str(), words(&error, false).as_str()), (server, client));
        }
    }
}
