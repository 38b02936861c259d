//! Encodes and decodes structured payloads with bincode 2 in its `standard` configuration. `FORMAT.md` describes the bytes.
//!
//! Nothing else depends on bincode, because it has no upstream maintainer: this module can be replaced by one that is
//! written from `FORMAT.md`. Decoding accepts untrusted bytes, and has a memory limit.

use bincode::config::{Configuration, Limit, LittleEndian, Varint};
use bincode::error::{DecodeError, EncodeError};
use serde::{Deserialize, Serialize};

/// The maximum size of a decoded payload. bincode counts 8 bytes for each number, even if its encoding takes one byte, so the
/// size can be 8 times the length of the payload. Requests have up to 60 MiB, and snapshot items can combine many requests.
pub const DECODE_LIMIT_BYTES: usize = 1 << 30;

const CONFIG: Configuration<LittleEndian, Varint, Limit<DECODE_LIMIT_BYTES>> =
    bincode::config::standard().with_limit::<DECODE_LIMIT_BYTES>();

#[derive(Debug, thiserror::Error)]
pub enum CodecError {
    /// The bytes end early, contain an unknown variant, or exceed the limit.
    #[error("malformed payload: {0}")]
    Malformed(#[from] DecodeError),
    #[error("malformed payload: {left} bytes left over")]
    TrailingBytes { left: usize },
}

/// Appends the encoding of `value` to `out`.
///
/// # Panics
/// If `T` can't be encoded, such as a sequence of unknown length.
pub fn encode_into<T: Serialize>(value: &T, out: &mut Vec<u8>) {
    struct Sink<'a>(&'a mut Vec<u8>);
    impl bincode::enc::write::Writer for Sink<'_> {
        #[inline]
        fn write(&mut self, bytes: &[u8]) -> Result<(), EncodeError> {
            self.0.extend_from_slice(bytes);
            Ok(())
        }
    }
    // The limit in the configuration applies only to decoding.
    let mut encoder = bincode::enc::EncoderImpl::new(Sink(out), CONFIG);
    let compat = bincode::serde::Compat(value);
    bincode::enc::Encode::encode(&compat, &mut encoder).expect("payload types always encode");
}

/// Decodes the `T` at the start of `bytes`, and ignores the bytes after it.
pub fn decode_head<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, CodecError> {
    Ok(bincode::serde::borrow_decode_from_slice(bytes, CONFIG)?.0)
}

/// Decodes the `T` at the start of `bytes`, and returns the bytes after it.
pub(crate) fn decode_first<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<(T, &'a [u8]), CodecError> {
    let (value, used) = bincode::serde::borrow_decode_from_slice(bytes, CONFIG)?;
    Ok((value, &bytes[used..]))
}

/// Decodes a `T` that borrows from `bytes`, and has to consume all of them.
pub fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, CodecError> {
    let (value, used) = bincode::serde::borrow_decode_from_slice(bytes, CONFIG)?;
    if used != bytes.len() {
        return Err(CodecError::TrailingBytes { left: bytes.len() - used });
    }
    Ok(value)
}
