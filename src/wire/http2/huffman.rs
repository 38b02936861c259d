//! Decodes the Huffman code of header strings (RFC 7541, appendix B).
//!
//! The code is canonical: codes of the same length are consecutive numbers in the order of their symbols. It is therefore
//! completely defined by the length of each code.

/// Length in bits of the code for each byte, and for the end of a string.
#[rustfmt::skip]
const LENGTHS: [u8; 257] = [
    13, 23, 28, 28, 28, 28, 28, 28, 28, 24, 30, 28, 28, 30, 28, 28, 28, 28, 28, 28, 28, 28, 30, 28, 28, 28, 28, 28, 28, 28, 28, 28,
    6, 10, 10, 12, 13, 6, 8, 11, 10, 10, 8, 11, 8, 6, 6, 6, 5, 5, 5, 6, 6, 6, 6, 6, 6, 6, 7, 8, 15, 6, 12, 10,
    13, 6, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 8, 7, 8, 13, 19, 13, 14, 6,
    15, 5, 6, 5, 6, 5, 6, 6, 6, 5, 7, 7, 6, 6, 6, 5, 6, 7, 6, 5, 5, 6, 7, 7, 7, 7, 7, 15, 11, 14, 13, 28,
    20, 22, 20, 20, 22, 22, 22, 23, 22, 23, 23, 23, 23, 23, 24, 23, 24, 24, 22, 23, 24, 23, 23, 23, 23, 21, 22, 23, 22, 23, 23, 24,
    22, 21, 20, 22, 22, 23, 23, 21, 23, 22, 22, 24, 21, 22, 23, 23, 21, 21, 22, 21, 23, 22, 23, 23, 20, 22, 22, 22, 23, 22, 22, 23,
    26, 26, 20, 19, 22, 23, 22, 25, 26, 26, 26, 27, 27, 26, 24, 25, 19, 21, 26, 27, 27, 26, 27, 24, 21, 21, 26, 26, 28, 27, 27, 27,
    20, 24, 20, 21, 22, 21, 21, 23, 22, 22, 25, 25, 24, 24, 26, 23, 26, 27, 26, 26, 27, 27, 27, 27, 27, 28, 27, 27, 27, 27, 27, 26,
    30,
];
/// The symbol for the end of a string, which strings must not contain.
const END: u16 = 256;
const LENGTH_MAX: usize = 30;
/// Codes up to this length, which are nearly all that occur in headers, are decoded with a single table access.
const SHORT_BITS: u32 = 8;

struct DecodingTable {
    /// The symbol and the length of its code, by the next [`SHORT_BITS`] bits. The length is 0 if the code is longer.
    short: [(u8, u8); 1 << SHORT_BITS],
    /// The first number after the codes of each length, shifted to the top of 32 bits.
    end: [u64; LENGTH_MAX + 1],
    /// The difference between the index in `symbols` and the code, by the length of the code.
    offset: [i64; LENGTH_MAX + 1],
    /// All symbols in the order of their codes.
    symbols: [u16; 257],
}

static TABLE: DecodingTable = decoding_table();

const fn decoding_table() -> DecodingTable {
    let mut table = DecodingTable {
        short: [(0, 0); 1 << SHORT_BITS],
        end: [0; LENGTH_MAX + 1],
        offset: [0; LENGTH_MAX + 1],
        symbols: [0; 257],
    };
    let (mut next, mut count, mut length) = (0_u64, 0, 1);

    while length <= LENGTH_MAX {
        next <<= 1;
        table.offset[length] = count as i64 - next as i64;
        let mut symbol = 0;
        while symbol < LENGTHS.len() {
            if LENGTHS[symbol] as usize == length {
                table.symbols[count] = symbol as u16;
                if length <= SHORT_BITS as usize {
                    let unused_bits = SHORT_BITS as usize - length;
                    let mut index = (next as usize) << unused_bits;
                    while index < (next as usize + 1) << unused_bits {
                        table.short[index] = (symbol as u8, length as u8);
                        index += 1;
                    }
                }
                next += 1;
                count += 1;
            }
            symbol += 1;
        }

        table.end[length] = next << (32 - length);
        length += 1;
    }
    table
}

/// Decodes a string and appends it to `out`. Returns false if the string is invalid: it contains the end symbol, or its padding
/// isn't a sequence of at most seven 1 bits. The result has at most 8 bytes for 5 encoded ones.
#[must_use]
pub fn decode(encoded: &[u8], out: &mut Vec<u8>) -> bool {
    // The next `available` bits are at the top of `bits`. The other bits are 0.
    let (mut bits, mut available, mut rest) = (0_u64, 0_u32, encoded);
    loop {
        while available <= 32 {
            match rest.split_first_chunk::<4>() {
                Some((four, after)) => {
                    bits |= u64::from(u32::from_be_bytes(*four)) << (32 - available);
                    available += 32;
                    rest = after;
                }
                None => {
                    let Some((&byte, after)) = rest.split_first() else { break };
                    bits |= u64::from(byte) << (56 - available);
                    available += 8;
                    rest = after;
                }
            }
        }

        let (symbol, length) = TABLE.short[(bits >> (64 - SHORT_BITS)) as usize];
        if length != 0 && u32::from(length) <= available {
            out.push(symbol);
            bits <<= length;
            available -= u32::from(length);
            continue;
        }

        if available < 8 {
            // The rest is padding, which must consist of ones like the code of the end symbol.
            return bits == !(u64::MAX >> available);
        }
        let top = bits >> 32;
        let length =
            (SHORT_BITS as usize + 1..LENGTH_MAX).find(|&length| top < TABLE.end[length]).unwrap_or(LENGTH_MAX);
        let symbol = TABLE.symbols[((top >> (32 - length)) as i64 + TABLE.offset[length]) as usize];
        if symbol == END || length as u32 > available {
            return false;
        }

        out.push(symbol as u8);
        bits <<= length;
        available -= length as u32;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// An independent implementation that creates single bits.
    fn encode(text: &[u8]) -> Vec<u8> {
        let mut order: Vec<usize> = (0..257).collect();
        order.sort_by_key(|&symbol| (LENGTHS[symbol], symbol));
        let (mut codes, mut next, mut previous) = (vec![0_u32; 257], 0_u32, 0);
        for symbol in order {
            next <<= LENGTHS[symbol] - previous;
            previous = LENGTHS[symbol];
            codes[symbol] = next;
            next = next.wrapping_add(1);
        }
        let mut bits = Vec::new();
        for &byte in text {
            let code = codes[usize::from(byte)];
            bits.extend((0..LENGTHS[usize::from(byte)]).rev().map(|bit| code >> bit & 1));
        }
        bits.resize(bits.len().next_multiple_of(8), 1);
        bits.chunks(8).map(|byte| byte.iter().fold(0, |all, bit| all << 1 | *bit as u8)).collect()
    }

    fn decoded(coded: &[u8]) -> Option<Vec<u8>> {
        let mut out = Vec::new();
        decode(coded, &mut out).then_some(out)
    }

    /// RFC 7541, appendix C.4 and C.6.
    #[test]
    fn decodes_the_strings_of_the_rfc() {
        for (coded, text) in [
            (&b"\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff"[..], "www.example.com"),
            (b"\xa8\xeb\x10\x64\x9c\xbf", "no-cache"),
            (b"\x25\xa8\x49\xe9\x5b\xb8\xe8\xb4\xbf", "custom-value"),
            (b"\x64\x02", "302"),
            (b"\xae\xc3\x77\x1a\x4b", "private"),
        ] {
            assert_eq!(decoded(coded).unwrap(), text.as_bytes());
            assert_eq!(encode(text.as_bytes()), coded);
        }
    }

    #[test]
    fn rejects_the_end_symbol_and_invalid_padding() {
        assert_eq!(decoded(b""), Some(Vec::new()));
        assert_eq!(decoded(b"\x07"), Some(b"0".to_vec()));
        assert_eq!(decoded(b"\x06"), None, "padded with a zero");
        assert_eq!(decoded(b"\x07\xff"), None, "eight bits more than needed");
        assert_eq!(decoded(b"\xff\xff\xff\xff"), None, "the end symbol");
        assert_eq!(decoded(b"\xff\xff\xff\xfc"), None, "the end symbol, padded with zeros");
        assert_eq!(decoded(b"\xff\xc7"), Some(b"\0".to_vec()), "13 bits");
        assert_eq!(decoded(b"\xff"), None);
    }

    proptest! {
        #[test]
        fn decodes_all_strings(text in proptest::collection::vec(any::<u8>(), 0..60)) {
            prop_assert_eq!(decoded(&encode(&text)), Some(text));
        }

        /// Each string has only one valid encoding.
        #[test]
        fn random_bytes_are_invalid_or_the_only_encoding(coded in proptest::collection::vec(any::<u8>(), 0..24)) {
            if let Some(text) = decoded(&coded) {
                prop_assert_eq!(encode(&text), coded);
            }
        }
    }
}
