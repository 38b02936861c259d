//! Values without a known structure.

const BYTES_PER_LINE: usize = 16;

/// The value, if it is UTF-8 without control characters other than those for layout and terminals.
pub(crate) fn text(value: &[u8]) -> Option<&str> {
    let is_binary = |byte: &u8| *byte < b' ' && !matches!(byte, 0x07..=b'\r' | 0x1b);
    str::from_utf8(value).ok().filter(|_| !value.iter().any(is_binary))
}

/// Lines with an offset, bytes in hex, and their printable characters.
pub(crate) fn hex_dump(value: &[u8]) -> String {
    let digit = |number: u8| char::from(b"0123456789abcdef"[usize::from(number)]);
    let printable = |&byte: &u8| if matches!(byte, b' '..=b'~') { char::from(byte) } else { '.' };

    let mut dump = String::new();
    for (number, line) in value.chunks(BYTES_PER_LINE).enumerate() {
        let hex: String = line.iter().flat_map(|byte| [digit(byte >> 4), digit(byte & 15), ' ']).collect();
        let text: String = line.iter().map(printable).collect();
        dump += &format!("{:08x}  {hex:width$} |{text}|\n", number * BYTES_PER_LINE, width = 3 * BYTES_PER_LINE);
    }
    dump
}
