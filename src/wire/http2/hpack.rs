//! HPACK, the compression of HTTP/2 headers (RFC 7541).
//!
//! The dynamic table of the decoder is at most [`TABLE_BYTES_MAX`] large. The encoder adds only a few entries to the table of
//! the peer.

use std::collections::VecDeque;

use super::field::HeaderField;
use super::huffman;

/// Maximum size of the dynamic table, which is the default of HTTP/2.
pub const TABLE_BYTES_MAX: usize = 4096;
/// Number of bytes that each field counts in addition to its name and value.
pub const FIELD_EXTRA_BYTES: usize = 32;
/// The capacity that the buffer of a short entry of the dynamic table may keep, so that most new entries fit into the buffer of
/// a removed one.
const ENTRY_BUFFER_BYTES: usize = 256;

/// The static table. The first field has the index 1.
#[rustfmt::skip]
static STATIC_TABLE: [(&[u8], &[u8]); 61] = [
    (b":authority", b""), (b":method", b"GET"), (b":method", b"POST"), (b":path", b"/"), (b":path", b"/index.html"),
    (b":scheme", b"http"), (b":scheme", b"https"), (b":status", b"200"), (b":status", b"204"), (b":status", b"206"),
    (b":status", b"304"), (b":status", b"400"), (b":status", b"404"), (b":status", b"500"), (b"accept-charset", b""),
    (b"accept-encoding", b"gzip, deflate"), (b"accept-language", b""), (b"accept-ranges", b""), (b"accept", b""),
    (b"access-control-allow-origin", b""), (b"age", b""), (b"allow", b""), (b"authorization", b""), (b"cache-control", b""),
    (b"content-disposition", b""), (b"content-encoding", b""), (b"content-language", b""), (b"content-length", b""),
    (b"content-location", b""), (b"content-range", b""), (b"content-type", b""), (b"cookie", b""), (b"date", b""),
    (b"etag", b""), (b"expect", b""), (b"expires", b""), (b"from", b""), (b"host", b""), (b"if-match", b""),
    (b"if-modified-since", b""), (b"if-none-match", b""), (b"if-range", b""), (b"if-unmodified-since", b""),
    (b"last-modified", b""), (b"link", b""), (b"location", b""), (b"max-forwards", b""), (b"proxy-authenticate", b""),
    (b"proxy-authorization", b""), (b"range", b""), (b"referer", b""), (b"refresh", b""), (b"retry-after", b""),
    (b"server", b""), (b"set-cookie", b""), (b"strict-transport-security", b""), (b"transfer-encoding", b""),
    (b"user-agent", b""), (b"vary", b""), (b"via", b""), (b"www-authenticate", b""),
];

/// A header block is invalid. The connection ends, because the tables of both sides could differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("header block cannot be decoded")]
pub struct HpackError;

/// Whether a block has changed the dynamic table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TableChange {
    /// The next block has the same fields if it has the same bytes.
    Same,
    Changed,
}

struct Entry {
    /// The name, followed by the value.
    text: Vec<u8>,
    name_len: usize,
    field: HeaderField,
}

/// Decodes the header blocks of a connection.
#[derive(Default)]
pub struct HpackDecoder {
    /// The dynamic table. The newest entry is the first one.
    entries: VecDeque<Entry>,
    /// Size of the table as defined by the RFC.
    bytes: usize,
    /// The peer's limit for the size of the table. `None` means [`TABLE_BYTES_MAX`].
    size_max: Option<usize>,
    /// The buffer of a removed entry. Most clients add an entry with each request, for which the oldest entry is removed.
    spare: Vec<u8>,
}

impl HpackDecoder {
    /// Decodes a block. `each` gets the kind, name and value of each field, also of those before an error.
    pub fn decode(
        &mut self,
        block: &[u8],
        mut each: impl FnMut(HeaderField, &[u8], &[u8]),
    ) -> Result<TableChange, HpackError> {
        let mut rest = block;
        let mut is_resize_allowed = true;
        let mut table = TableChange::Same;

        while let Some(&first) = rest.first() {
            if first & 0x80 != 0 {
                let index = integer(&mut rest, 7)?;
                if let Some(&(name, value)) = STATIC_TABLE.get(index.wrapping_sub(1)) {
                    each(HeaderField::classify(name, value), name, value);
                } else {
                    let entry = self.entry(index)?;
                    let (name, value) = entry.text.split_at(entry.name_len);
                    each(entry.field, name, value);
                }
            } else if first & 0xe0 == 0x20 {
                let size_max = integer(&mut rest, 5)?;
                if size_max > TABLE_BYTES_MAX || !is_resize_allowed {
                    return Err(HpackError);
                }
                self.size_max = Some(size_max);
                self.make_room(0);
                table = TableChange::Changed;
                continue;
            } else {
                let is_indexed = first & 0x40 != 0;
                let index = integer(&mut rest, if is_indexed { 6 } else { 4 })?;

                let mut text = std::mem::take(&mut self.spare);
                text.clear();
                if index == 0 {
                    string(&mut rest, &mut text)?;
                } else if let Some((name, _)) = STATIC_TABLE.get(index - 1) {
                    text.extend_from_slice(name);
                } else {
                    let entry = self.entry(index)?;
                    text.extend_from_slice(&entry.text[..entry.name_len]);
                }
                let name_len = text.len();
                string(&mut rest, &mut text)?;

                let (name, value) = text.split_at(name_len);
                let field = HeaderField::classify(name, value);
                each(field, name, value);
                if is_indexed {
                    self.insert(Entry { text, name_len, field });
                    table = TableChange::Changed;
                } else {
                    self.spare = text;
                }
            }
            is_resize_allowed = false;
        }
        Ok(table)
    }

    /// Size of the dynamic table.
    pub const fn table_bytes(&self) -> usize {
        self.bytes
    }

    fn entry(&self, index: usize) -> Result<&Entry, HpackError> {
        index.checked_sub(STATIC_TABLE.len() + 1).and_then(|index| self.entries.get(index)).ok_or(HpackError)
    }

    fn insert(&mut self, mut entry: Entry) {
        let bytes = entry.text.len() + FIELD_EXTRA_BYTES;
        // An entry that is larger than the table only empties it.
        if self.make_room(bytes) {
            self.bytes += bytes;
            // The buffer may have contained a much longer field.
            entry.text.shrink_to(ENTRY_BUFFER_BYTES);
            self.entries.push_front(entry);
        }
    }

    /// Removes the oldest entries until there is room for `bytes`. Returns false if the table is too small.
    fn make_room(&mut self, bytes: usize) -> bool {
        let size_max = self.size_max.unwrap_or(TABLE_BYTES_MAX);
        while self.bytes + bytes > size_max {
            let Some(oldest) = self.entries.pop_back() else { return false };
            self.bytes -= oldest.text.len() + FIELD_EXTRA_BYTES;
            self.spare = oldest.text;
        }
        true
    }
}

/// Removes an integer from the start of `rest`. `bits` is the number of its bits in the first byte. Integers of more than five
/// bytes are an error.
fn integer(rest: &mut &[u8], bits: u32) -> Result<usize, HpackError> {
    let prefix_max = (1_usize << bits) - 1;
    let (&first, mut after) = rest.split_first().ok_or(HpackError)?;
    let mut value = usize::from(first) & prefix_max;
    if value == prefix_max {
        let mut shift = 0;
        loop {
            let (&next, tail) = after.split_first().ok_or(HpackError)?;
            after = tail;
            value += usize::from(next & 0x7f) << shift;
            if next & 0x80 == 0 {
                break;
            }
            shift += 7;
            if shift > 21 {
                return Err(HpackError);
            }
        }
    }
    *rest = after;
    Ok(value)
}

/// Removes a string from the start of `rest`, and appends its decoded form to `text`.
fn string(rest: &mut &[u8], text: &mut Vec<u8>) -> Result<(), HpackError> {
    let is_huffman = rest.first().ok_or(HpackError)? & 0x80 != 0;
    let length = integer(rest, 7)?;
    let (bytes, after) = rest.split_at_checked(length).ok_or(HpackError)?;
    *rest = after;
    if !is_huffman {
        text.extend_from_slice(bytes);
    } else if !huffman::decode(bytes, text) {
        return Err(HpackError);
    }
    Ok(())
}

/// Fields that most gRPC responses have. The encoder adds them to the table of the peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Repeated {
    /// `content-type: application/grpc`
    GrpcContent,
    /// `grpc-status: 0`
    GrpcOk,
}

impl Repeated {
    const fn text(self) -> (&'static [u8], &'static [u8]) {
        match self {
            Self::GrpcContent => (b"content-type", b"application/grpc"),
            Self::GrpcOk => (b"grpc-status", b"0"),
        }
    }
}

/// Encodes the header blocks of a connection.
#[derive(Debug, Default)]
pub struct HpackEncoder {
    /// Number of entries that were added to the table of the peer.
    inserted: u8,
    /// The value of `inserted` after each [`Repeated`] field was added. 0 means that the field isn't in the table.
    positions: [u8; 2],
    /// The table isn't used, because the peer wants a smaller one than the default.
    is_off: bool,
    /// The next block has to start with the new size of the table.
    must_send_size: bool,
}

impl HpackEncoder {
    /// Applies the peer's limit for its table. After a limit below [`TABLE_BYTES_MAX`], the table is never used again.
    pub fn resize(&mut self, bytes: u32) {
        if (bytes as usize) < TABLE_BYTES_MAX && !self.is_off {
            *self = Self { is_off: true, must_send_size: true, ..Self::default() };
        }
    }

    /// Starts a block. Blocks must be sent in the order in which they are encoded.
    pub fn begin<'a>(&'a mut self, out: &'a mut Vec<u8>) -> FieldWriter<'a> {
        if std::mem::take(&mut self.must_send_size) {
            out.push(0x20);
        }
        FieldWriter { table: Some(self), out }
    }
}

/// Writes the fields of a block.
pub struct FieldWriter<'a> {
    table: Option<&'a mut HpackEncoder>,
    out: &'a mut Vec<u8>,
}

impl<'a> FieldWriter<'a> {
    /// Starts a block, or a part of one, that doesn't use the dynamic table, and can therefore be sent in any order.
    pub fn timeless(out: &'a mut Vec<u8>) -> Self {
        Self { table: None, out }
    }

    /// Writes `:status`, which must be the first field.
    pub fn status(&mut self, status: u16) {
        const KNOWN: [u16; 7] = [200, 204, 206, 304, 400, 404, 500];
        match KNOWN.iter().position(|&known| known == status) {
            Some(index) => self.out.push(0x88 + index as u8),
            None => {
                self.out.push(0x08);
                self.string(itoa::Buffer::new().format(status).as_bytes());
            }
        }
    }

    /// Writes a field that most responses have.
    pub fn repeated(&mut self, field: Repeated) {
        let (name, value) = field.text();
        let Some(table) = self.table.as_deref_mut().filter(|table| !table.is_off) else {
            return self.field(name, value);
        };
        let position = &mut table.positions[field as usize];
        if *position > 0 {
            self.out.push(0x80 | (STATIC_TABLE.len() as u8 + 1 + table.inserted - *position));
            return;
        }
        table.inserted += 1;
        *position = table.inserted;
        self.out.push(0x40);
        self.string(name);
        self.string(value);
    }

    /// Writes another field. Its name must be in lower case.
    pub fn field(&mut self, name: &[u8], value: &[u8]) {
        self.out.push(0);
        self.string(name);
        self.string(value);
    }

    /// Writes fields that were encoded with [`FieldWriter::timeless`].
    pub fn raw(&mut self, block: &[u8]) {
        self.out.extend_from_slice(block);
    }

    fn string(&mut self, text: &[u8]) {
        let mut rest = text.len();
        if rest < 0x7f {
            self.out.push(rest as u8);
        } else {
            self.out.push(0x7f);
            rest -= 0x7f;
            while rest >= 0x80 {
                self.out.push(rest as u8 | 0x80);
                rest >>= 7;
            }
            self.out.push(rest as u8);
        }
        self.out.extend_from_slice(text);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn fields(decoder: &mut HpackDecoder, block: &[u8]) -> Result<Vec<(String, String)>, HpackError> {
        let mut all = Vec::new();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        decoder.decode(block, |_, name, value| all.push((text(name), text(value))))?;
        Ok(all)
    }

    fn lines(decoder: &mut HpackDecoder, hex: &str) -> String {
        let digits: String = hex.split_whitespace().collect();
        let block: Vec<u8> =
            (0..digits.len()).step_by(2).map(|at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap()).collect();
        let all = fields(decoder, &block).unwrap();
        all.iter().map(|(name, value)| format!("{name}: {value}")).collect::<Vec<_>>().join("\n")
    }

    fn table(decoder: &HpackDecoder) -> (Vec<String>, usize) {
        let line = |entry: &Entry| {
            let (name, value) = entry.text.split_at(entry.name_len);
            format!("{}: {}", String::from_utf8_lossy(name), String::from_utf8_lossy(value))
        };
        (decoder.entries.iter().map(line).collect(), decoder.bytes)
    }

    /// RFC 7541, appendix C.2.
    #[test]
    fn decodes_the_single_fields_of_the_rfc() {
        let mut decoder = HpackDecoder::default();
        let indexed = "400a 6375 7374 6f6d 2d6b 6579 0d63 7573 746f 6d2d 6865 6164 6572";
        assert_eq!(lines(&mut decoder, indexed), "custom-key: custom-header");
        assert_eq!(table(&decoder), (vec!["custom-key: custom-header".to_owned()], 55));
        let mut decoder = HpackDecoder::default();
        assert_eq!(lines(&mut decoder, "040c 2f73 616d 706c 652f 7061 7468"), ":path: /sample/path");
        assert_eq!(lines(&mut decoder, "1008 7061 7373 776f 7264 0673 6563 7265 74"), "password: secret");
        assert_eq!(lines(&mut decoder, "82"), ":method: GET");
        assert_eq!(table(&decoder), (vec![], 0));
    }

    /// RFC 7541, appendix C.3 and C.4: the same requests without and with the Huffman code.
    #[test]
    fn decodes_the_requests_of_the_rfc() {
        let first = ":method: GET\n:scheme: http\n:path: /\n:authority: www.example.com";
        let second = format!("{first}\ncache-control: no-cache");
        let third =
            ":method: GET\n:scheme: https\n:path: /index.html\n:authority: www.example.com\ncustom-key: custom-value";
        for blocks in [
            [
                "8286 8441 0f77 7777 2e65 7861 6d70 6c65 2e63 6f6d",
                "8286 84be 5808 6e6f 2d63 6163 6865",
                "8287 85bf 400a 6375 7374 6f6d 2d6b 6579 0c63 7573 746f 6d2d 7661 6c75 65",
            ],
            [
                "8286 8441 8cf1 e3c2 e5f2 3a6b a0ab 90f4 ff",
                "8286 84be 5886 a8eb 1064 9cbf",
                "8287 85bf 4088 25a8 49e9 5ba9 7d7f 8925 a849 e95b b8e8 b4bf",
            ],
        ] {
            let mut decoder = HpackDecoder::default();
            assert_eq!(lines(&mut decoder, blocks[0]), first);
            assert_eq!(table(&decoder).1, 57);
            assert_eq!(lines(&mut decoder, blocks[1]), second);
            assert_eq!(table(&decoder).1, 110);
            assert_eq!(lines(&mut decoder, blocks[2]), third);
            let left = ["custom-key: custom-value", "cache-control: no-cache", ":authority: www.example.com"];
            assert_eq!(table(&decoder), (left.map(str::to_owned).to_vec(), 164));
        }
    }

    /// RFC 7541, appendix C.5: responses with a table of 256 bytes, from which the oldest entries are removed.
    #[test]
    fn decodes_the_responses_of_the_rfc() {
        let mut decoder = HpackDecoder::default();
        lines(&mut decoder, "3fe1 01");
        let (date, location) = ("date: Mon, 21 Oct 2013 20:13:2", "location: https://www.example.com");
        let first = format!(":status: 302\ncache-control: private\n{date}1 GMT\n{location}");
        let block = "4803 3330 3258 0770 7269 7661 7465 611d 4d6f 6e2c 2032 3120 4f63 7420 3230 3133
             2032 303a 3133 3a32 3120 474d 546e 1768 7474 7073 3a2f 2f77 7777 2e65 7861 6d70 6c65 2e63 6f6d";
        assert_eq!(lines(&mut decoder, block), first);
        assert_eq!(table(&decoder).1, 222);
        assert_eq!(lines(&mut decoder, "4803 3330 37c1 c0bf"), first.replace("302", "307"));
        assert_eq!(table(&decoder).1, 222);
        let block =
            "88c1 611d 4d6f 6e2c 2032 3120 4f63 7420 3230 3133 2032 303a 3133 3a32 3220 474d 54c0 5a04 677a 6970
             7738 666f 6f3d 4153 444a 4b48 514b 425a 584f 5157 454f 5049 5541 5851 5745 4f49 553b 206d 6178 2d61 6765
             3d33 3630 303b 2076 6572 7369 6f6e 3d31";
        let cookie = "set-cookie: foo=ASDJKHQKBZXOQWEOPIUAXQWEOIU; max-age=3600; version=1";
        let third =
            format!(":status: 200\ncache-control: private\n{date}2 GMT\n{location}\ncontent-encoding: gzip\n{cookie}");
        assert_eq!(lines(&mut decoder, block), third);
        let left = vec![cookie.to_owned(), "content-encoding: gzip".to_owned(), format!("{date}2 GMT")];
        assert_eq!(table(&decoder), (left, 215));
    }

    #[test]
    fn rejects_invalid_blocks() {
        for block in [
            &b"\x80"[..],                     // index 0
            b"\xbe",                          // the table is empty
            b"\x7f\xff\xff\xff\x7f",          // a name with a large index
            b"\xff\x80\x80\x80\x80\x80\x01",  // an integer that is too long
            b"\x40\x05ab",                    // an incomplete string
            b"\x40\x7f\xff\xff\xff\x7fa\x00", // a string of 256 MB
            b"\x00\x81\x00\x00",              // padded with zeros
            b"\x3f\xe2\x1f",                  // a table of 4097 bytes
            b"\x82\x20",                      // resized after a field
            b"\x00",
        ] {
            assert_eq!(fields(&mut HpackDecoder::default(), block), Err(HpackError), "{block:x?}");
        }
    }

    #[test]
    fn a_field_larger_than_the_table_empties_it() {
        let mut decoder = HpackDecoder::default();
        assert_eq!(fields(&mut decoder, b"\x40\x01a\x01b\xbe").unwrap().len(), 2);
        let mut block = Vec::new();
        FieldWriter::timeless(&mut block).field(b"a", &[b'x'; TABLE_BYTES_MAX]);
        block[0] = 0x40;
        assert_eq!(fields(&mut decoder, &block).unwrap()[0].1.len(), TABLE_BYTES_MAX);
        assert_eq!(table(&decoder), (vec![], 0));
    }

    #[test]
    fn short_entries_have_small_buffers() {
        let mut decoder = HpackDecoder::default();
        let (mut block, long) = (Vec::new(), vec![b'x'; 10_000]);
        for number in 0..200_u8 {
            FieldWriter::timeless(&mut block).field(b"a", &long);
            // This field is added to the table.
            block.extend([0x40, 1, b'b', 1, number]);
        }
        decoder.decode(&block, |_, _, _| {}).unwrap();
        assert!(decoder.entries.len() > 100);
        assert!(decoder.entries.iter().all(|entry| entry.text.capacity() <= 2 * ENTRY_BUFFER_BYTES));
    }

    #[test]
    fn repeated_fields_refer_to_the_table() {
        let (mut encoder, mut decoder) = (HpackEncoder::default(), HpackDecoder::default());
        let mut block = |encoder: &mut HpackEncoder, all: &[Repeated]| {
            let mut out = Vec::new();
            let mut block = encoder.begin(&mut out);
            block.status(200);
            all.iter().for_each(|&field| block.repeated(field));
            let text: Vec<String> = fields(&mut decoder, &out).unwrap().into_iter().map(|(name, _)| name).collect();
            (out.len(), text[1..].join(" "))
        };
        use Repeated::{GrpcContent, GrpcOk};
        assert_eq!(block(&mut encoder, &[GrpcContent]), (32, "content-type".to_owned()));
        assert_eq!(block(&mut encoder, &[GrpcContent]), (2, "content-type".to_owned()));
        assert_eq!(block(&mut encoder, &[GrpcOk]), (16, "grpc-status".to_owned()));
        assert_eq!(block(&mut encoder, &[GrpcOk, GrpcContent]), (3, "grpc-status content-type".to_owned()));
        encoder.resize(4096);
        assert_eq!(block(&mut encoder, &[GrpcOk]), (2, "grpc-status".to_owned()));
        encoder.resize(100);
        assert_eq!(
            block(&mut encoder, &[GrpcOk]),
            (17, "grpc-status".to_owned()),
            "the block starts with the new size"
        );
        assert_eq!(block(&mut encoder, &[GrpcOk]), (16, "grpc-status".to_owned()));
        assert!(decoder.entries.is_empty());
    }

    proptest! {
        #[test]
        fn encodes_and_decodes_fields(all in proptest::collection::vec(("[a-z-]{1,9}", "[ -~]{0,300}"), 0..9), status in 100..600_u16) {
            let mut out = Vec::new();
            let mut block = FieldWriter::timeless(&mut out);
            block.status(status);
            all.iter().for_each(|(name, value)| block.field(name.as_bytes(), value.as_bytes()));
            let found = fields(&mut HpackDecoder::default(), &out).unwrap();
            prop_assert_eq!(&found[0], &(":status".to_owned(), status.to_string()));
            prop_assert_eq!(&found[1..], &all[..]);
        }
    }
}
