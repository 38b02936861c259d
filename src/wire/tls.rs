//! TLS connections that work on bytes in memory, and etcd's texts for TLS errors.
//!
//! If the caller reads all plaintext before it adds more received bytes, a session stores at most [`PLAIN_HIGH_BYTES`] and one
//! record of plaintext, one piece of received bytes, and the records of one [`TlsSession::write`]. After an error, the
//! outgoing bytes contain the alert for the peer.

use std::io::{self, ErrorKind, Read as _, Write};
use std::ops::Range;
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
/// [`TlsSession::write`] accepts about this much. An ordinary batch of responses then needs only one system call.
const RECORDS_BYTES_MAX: usize = 128 << 10;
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

    fn new(mut tls: Connection) -> Self {
        tls.set_buffer_limit(Some(RECORDS_BYTES_MAX));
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

    /// Adds the bytes `received` of `buffer`, and overwrites the start of `buffer` with their plaintext. Returns its length.
    /// Plaintext that would overwrite received bytes is left for [`TlsSession::read`], which must have returned
    /// [`TlsRead::NeedMore`] before this call. There is no such plaintext if a whole record fits before `received`.
    ///
    /// # Errors
    /// The same as for [`TlsSession::digest`].
    pub fn decrypt(&mut self, buffer: &mut [u8], mut received: Range<usize>) -> Result<usize, Error> {
        debug_assert!(self.undecrypted.is_empty(), "earlier bytes were not read");
        let general = |error: io::Error| Error::General(error.to_string());
        let mut filled = 0;
        while !received.is_empty() {
            let bytes = self.tls.read_tls(&mut &buffer[received.clone()]).map_err(general)?;
            received.start += bytes;
            let end = filled + self.tls.process_new_packets()?.plaintext_bytes_to_read();
            if bytes == 0 || end > received.start {
                break;
            }
            self.tls.reader().read_exact(&mut buffer[filled..end]).map_err(general)?;
            filled = end;
        }
        self.undecrypted.extend_from_slice(&buffer[received]);
        Ok(filled)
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

    /// Writes all bytes that have to be sent to `socket`, from the buffers in which they were encrypted.
    ///
    /// # Errors
    /// The error of `socket`. After `WouldBlock`, the next call continues.
    pub fn send(&mut self, socket: &mut dyn Write) -> io::Result<()> {
        while self.sent < self.outgoing.len() {
            match socket.write(&self.outgoing[self.sent..])? {
                0 => return Err(ErrorKind::WriteZero.into()),
                bytes => self.sent += bytes,
            }
        }

        (self.outgoing, self.sent) = (Vec::new(), 0);
        while self.tls.wants_write() {
            if self.tls.write_tls(socket)? == 0 {
                return Err(ErrorKind::WriteZero.into());
            }
        }
        Ok(())
    }

    /// A copy of the bytes that have to be sent. The caller then calls [`TlsSession::sent`].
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

    /// The protocol that both sides have agreed on (ALPN).
    pub(crate) fn protocol(&self) -> Option<&[u8]> {
        self.tls.alpn_protocol()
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
    use rustls::pki_types::{PrivatePkcs8KeyDer, UnixTime};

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

    /// A client and a server after their handshake.
    fn connected() -> (TlsSession, TlsSession) {
        let rcgen::CertifiedKey { cert, signing_key } =
            rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let (provider, mut roots) = (Arc::new(ringd_trust::provider()), rustls::RootCertStore::empty());
        roots.add(cert.der().clone()).unwrap();
        let client = ClientConfig::builder_with_provider(Arc::clone(&provider)).with_safe_default_protocol_versions();
        let client = client.unwrap().with_root_certificates(roots).with_no_client_auth();
        let server = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
        let key = PrivatePkcs8KeyDer::from(signing_key.serialize_der());
        let server = server.with_no_client_auth().with_single_cert(vec![cert.der().clone()], key.into()).unwrap();

        let mut client = TlsSession::dial(Arc::new(client), "localhost").unwrap();
        let mut server = TlsSession::accept(Arc::new(server)).unwrap();
        while server.is_handshaking() {
            server.digest(&sent_by(&mut client)).unwrap();
            client.digest(&sent_by(&mut server)).unwrap();
        }
        (client, server)
    }

    fn sent_by(session: &mut TlsSession) -> Vec<u8> {
        let mut bytes = Vec::new();
        session.send(&mut bytes).unwrap();
        bytes
    }

    #[test]
    fn records_are_decrypted_in_buffers_of_any_size() {
        let plain: Vec<u8> = (0..100_000_u32).map(|at| (at % 251) as u8).collect();
        for (start, room) in [(0, 100), (0, 5000), (3000, 3000), (0, 64 << 10), (16 << 10, 48 << 10), (16 << 10, 7000)]
        {
            let (mut client, mut server) = connected();
            for part in [&plain[..1], &plain[1..5000], &plain[5000..]] {
                assert_eq!(client.write(part), part.len());
            }
            client.close();
            let records = sent_by(&mut client);

            let (mut pieces, mut buffer, mut got) = (records.chunks(room), vec![0; start + room], Vec::new());
            loop {
                let bytes = match server.read(&mut buffer).unwrap() {
                    TlsRead::End => break,
                    TlsRead::Bytes(bytes) => {
                        assert!(start < 16 << 10, "the plaintext of a whole record has room");
                        bytes
                    }
                    TlsRead::NeedMore => {
                        let piece = pieces.next().unwrap();
                        buffer[start..][..piece.len()].copy_from_slice(piece);
                        server.decrypt(&mut buffer, start..start + piece.len()).unwrap()
                    }
                };
                got.extend_from_slice(&buffer[..bytes]);
            }
            assert!(got == plain, "{room} bytes from {start}");
        }
    }

    #[test]
    fn records_stay_in_order_when_a_send_continues_a_partial_one() {
        let (mut client, mut server) = connected();
        client.write(b"first");
        let start = client.outgoing()[..7].to_vec();
        client.sent(start.len());
        client.write(b" second");

        server.digest(&[start, sent_by(&mut client)].concat()).unwrap();
        let mut plain = [0; 12];
        assert_eq!((server.read(&mut plain).unwrap(), &plain), (TlsRead::Bytes(12), b"first second"));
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
