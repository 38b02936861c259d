//! Known header fields, and fields that aren't allowed in HTTP/2 (RFC 9113, section 8.2).

/// The kind of a header field. It is stored in the table of `hpack.rs`, so that repeated fields are checked only once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum HeaderField {
    /// `:status`, which only responses have.
    Status,
    /// `:method`
    Method,
    /// `:scheme`
    Scheme,
    /// `:authority`
    Authority,
    /// `:path`
    Path,
    Host,
    ContentType,
    ContentLength,
    GrpcTimeout,
    GrpcEncoding,
    Authorization,
    /// `token`: the credentials of etcd's clients.
    Token,
    /// `hasleader`: the client wants an error if the member knows no leader.
    HasLeader,
    Origin,
    /// `grpc-metadata-token`: the same as `token` in a JSON request.
    JsonToken,
    /// `grpc-metadata-authorization`: the same as `authorization` in a JSON request.
    JsonAuthorization,
    /// `grpc-metadata-hasleader`: the same as `hasleader` in a JSON request.
    JsonHasLeader,
    GrpcStatus,
    GrpcMessage,
    UserAgent,
    AcceptEncoding,
    /// `client-api-version`: the version of etcd's client library.
    ClientVersion,
    /// See `trace_context.rs`.
    Traceparent,
    /// Any other valid field.
    Other,
    /// A field that isn't allowed.
    Malformed,
}

impl HeaderField {
    /// Number of kinds whose values `Http2Head` finds without a search: those before [`Self::Other`].
    pub const KEPT: usize = Self::Other as usize;

    /// Determines the kind of a field.
    #[must_use]
    pub fn classify(name: &[u8], value: &[u8]) -> Self {
        let is_space = |byte: Option<&u8>| matches!(byte, Some(b' ' | b'\t'));
        if is_space(value.first())
            || is_space(value.last())
            || value.iter().any(|byte| matches!(byte, 0 | b'\r' | b'\n'))
        {
            return Self::Malformed;
        }
        match name {
            b":status" => Self::Status,
            b":method" => Self::Method,
            b":scheme" => Self::Scheme,
            b":authority" => Self::Authority,
            b":path" => Self::Path,
            b"host" => Self::Host,
            b"content-type" => Self::ContentType,
            b"content-length" => Self::ContentLength,
            b"grpc-timeout" => Self::GrpcTimeout,
            b"grpc-encoding" => Self::GrpcEncoding,
            b"authorization" => Self::Authorization,
            b"token" => Self::Token,
            b"hasleader" => Self::HasLeader,
            b"origin" => Self::Origin,
            b"grpc-metadata-token" => Self::JsonToken,
            b"grpc-metadata-authorization" => Self::JsonAuthorization,
            b"grpc-metadata-hasleader" => Self::JsonHasLeader,
            b"grpc-status" => Self::GrpcStatus,
            b"grpc-message" => Self::GrpcMessage,
            b"user-agent" => Self::UserAgent,
            b"accept-encoding" => Self::AcceptEncoding,
            b"client-api-version" => Self::ClientVersion,
            b"traceparent" => Self::Traceparent,
            b"te" if value != b"trailers" => Self::Malformed,
            b"connection" | b"proxy-connection" | b"keep-alive" | b"transfer-encoding" | b"upgrade" | b"" => {
                Self::Malformed
            }
            _ if name.iter().all(|&byte| is_allowed_in_name(byte)) => Self::Other,
            _ => Self::Malformed,
        }
    }

    /// Whether the name starts with a colon. Such fields come before all others.
    pub const fn is_pseudo(self) -> bool {
        matches!(self, Self::Status | Self::Method | Self::Scheme | Self::Authority | Self::Path)
    }
}

/// Upper-case letters and colons aren't allowed, so that unknown pseudo-header fields are malformed.
const fn is_allowed_in_name(byte: u8) -> bool {
    matches!(byte, 0x21..=0x7e) && !byte.is_ascii_uppercase() && byte != b':'
}

#[cfg(test)]
mod tests {
    use super::HeaderField::{self, Malformed, Other};

    #[test]
    fn determines_the_kind_of_fields() {
        for (name, value, field) in [
            (":path", "/x", HeaderField::Path),
            ("token", "", HeaderField::Token),
            ("te", "trailers", Other),
            ("te", "gzip", Malformed),
            ("x-a", "b c", Other),
            ("X-a", "b", Malformed),
            ("x a", "b", Malformed),
            (":status", "200", HeaderField::Status),
            (":protocol", "websocket", Malformed),
            ("connection", "close", Malformed),
            ("x", " b", Malformed),
            ("x", "b\t", Malformed),
            ("x", "a\nb", Malformed),
            ("x", "a\0b", Malformed),
            ("", "a", Malformed),
        ] {
            assert_eq!(HeaderField::classify(name.as_bytes(), value.as_bytes()), field, "{name}: {value:?}");
        }
    }
}
