//! The header fields of a request or response, and the rules for them (RFC 9113, section 8.3).

use super::field::HeaderField;
use super::hpack::FIELD_EXTRA_BYTES;

/// Maximum size of the decoded fields, with 32 additional bytes for each one. The encoded size isn't sufficient as a limit,
/// because a few bytes can refer to a large table entry many times.
pub const HEADER_LIST_BYTES_MAX: usize = 64 << 10;
/// The number of fields that [`HEADER_LIST_BYTES_MAX`] allows at most.
pub const FIELDS_MAX: usize = HEADER_LIST_BYTES_MAX / FIELD_EXTRA_BYTES;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeadError {
    Malformed,
    /// See [`HEADER_LIST_BYTES_MAX`].
    TooLarge,
}

/// The fields of the last received request or response. A connection reuses it, so that nothing is allocated for most requests.
#[derive(Debug, Default)]
pub struct Http2Head {
    /// The values of the pseudo-header fields (`:name`), followed by a line `name:value` for each regular field.
    text: Vec<u8>,
    /// Start and end in `text` of the value of each known field.
    values: [Option<(u32, u32)>; HeaderField::KEPT],
    bytes: usize,
    is_malformed: bool,
    /// The start in `text` of the first regular field, after which pseudo-header fields aren't allowed.
    regular: Option<usize>,
    generation: u64,
}

impl Http2Head {
    /// Size of the buffer for the values.
    pub(super) const fn memory(&self) -> usize {
        self.text.capacity()
    }

    /// The first value of a field. A repeated `traceparent` has an empty value.
    #[must_use]
    pub fn get(&self, field: HeaderField) -> Option<&[u8]> {
        let (start, end) = (*self.values.get(field as usize)?)?;
        Some(&self.text[start as usize..end as usize])
    }

    /// All regular fields in their order, each as `name:value`.
    pub fn lines(&self) -> impl Iterator<Item = &[u8]> {
        let lines = self.regular.map_or(&[][..], |start| &self.text[start..]);
        lines.split(|&byte| byte == b'\n').filter(|line| !line.is_empty())
    }

    /// `:path`, which includes the query.
    pub fn path(&self) -> &[u8] {
        self.get(HeaderField::Path).unwrap_or_default()
    }

    /// Changes whenever the fields change. Equal generations mean equal fields, also for different requests.
    pub const fn generation(&self) -> u64 {
        self.generation
    }

    /// Removes all fields before another header block is decoded.
    pub(super) fn clear(&mut self) {
        self.text.clear();
        let (text, generation) = (std::mem::take(&mut self.text), self.generation + 1);
        *self = Self { text, generation, ..Self::default() };
    }

    pub(super) fn add(&mut self, field: HeaderField, name: &[u8], value: &[u8]) {
        self.bytes += name.len() + value.len() + FIELD_EXTRA_BYTES;
        let is_misplaced = field.is_pseudo() && (self.regular.is_some() || self.values[field as usize].is_some());
        self.is_malformed |= field == HeaderField::Malformed || is_misplaced;
        if self.is_malformed || self.is_too_large() {
            return;
        }

        if !field.is_pseudo() {
            self.regular.get_or_insert(self.text.len());
            self.text.extend_from_slice(name);
            self.text.push(b':');
        }
        let start = self.text.len() as u32;
        self.text.extend_from_slice(value);
        match self.values.get_mut(field as usize) {
            Some(slot @ None) => *slot = Some((start, self.text.len() as u32)),
            // A repeated `traceparent` is invalid, so it is replaced by an empty value, which is invalid, too.
            Some(slot) if field == HeaderField::Traceparent => *slot = Some((0, 0)),
            _ => {}
        }
        if !field.is_pseudo() {
            self.text.push(b'\n');
        }
    }

    const fn is_too_large(&self) -> bool {
        self.bytes > HEADER_LIST_BYTES_MAX
    }

    /// Checks the complete head of a request.
    pub(super) fn check_request(&self) -> Result<(), HeadError> {
        if self.is_too_large() {
            return Err(HeadError::TooLarge);
        }
        let has = |field| self.get(field).is_some_and(|value| !value.is_empty());
        let is_connect = self.get(HeaderField::Method) == Some(b"CONNECT");
        let is_complete =
            has(HeaderField::Method) && (is_connect || has(HeaderField::Scheme) && has(HeaderField::Path));
        let has_valid_length = self.get(HeaderField::ContentLength).is_none() || self.content_length().is_some();
        let is_response = self.get(HeaderField::Status).is_some();
        if self.is_malformed || is_response || !is_complete || !has_valid_length {
            Err(HeadError::Malformed)
        } else {
            Ok(())
        }
    }

    /// Checks the complete head of a response, and returns its status.
    pub(super) fn check_response(&self) -> Result<u16, HeadError> {
        if self.is_too_large() {
            return Err(HeadError::TooLarge);
        }
        let status =
            self.get(HeaderField::Status).filter(|digits| digits.len() == 3 && digits.iter().all(u8::is_ascii_digit));
        let is_response = !self.is_malformed && self.get(HeaderField::Method).or(self.get(HeaderField::Path)).is_none();
        let status = status.filter(|_| is_response).ok_or(HeadError::Malformed)?;
        Ok(status.iter().fold(0, |sum, digit| sum * 10 + u16::from(digit - b'0')))
    }

    /// Checks the fields after a body.
    pub(super) fn check_trailers(&self) -> Result<(), HeadError> {
        let has_pseudo = self.values[..=HeaderField::Path as usize].iter().any(Option::is_some);
        if self.is_too_large() {
            Err(HeadError::TooLarge)
        } else if self.is_malformed || has_pseudo {
            Err(HeadError::Malformed)
        } else {
            Ok(())
        }
    }

    /// `content-length`, if it is a valid number.
    pub fn content_length(&self) -> Option<u64> {
        let digits = self.get(HeaderField::ContentLength)?;
        let is_number = !digits.is_empty() && digits.iter().all(u8::is_ascii_digit);
        std::str::from_utf8(digits).ok().filter(|_| is_number)?.parse().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn head(fields: &[(&str, &str)]) -> Http2Head {
        let mut head = Http2Head::default();
        head.add(HeaderField::Path, b":path", b"/old");
        head.clear();
        for (name, value) in fields {
            let (name, value) = (name.as_bytes(), value.as_bytes());
            head.add(HeaderField::classify(name, value), name, value);
        }
        head
    }

    const START: [(&str, &str); 3] = [(":method", "POST"), (":scheme", "http"), (":path", "/x")];

    #[test]
    fn pseudo_header_fields_come_first_and_once() {
        let with = |more: &[(&str, &str)]| head(&[&START, more].concat()).check_request();
        assert_eq!(with(&[]), Ok(()));
        assert_eq!(with(&[("token", "a"), ("token", "b"), ("content-length", "5")]), Ok(()));
        for more in [
            &[(":path", "/y")][..],
            &[("x", "y"), (":authority", "a")],
            &[("token", "y"), (":authority", "a")],
            &[("X", "y")],
            &[(":status", "200")],
            &[("content-length", "+5")],
            &[("content-length", "99999999999999999999")],
        ] {
            assert_eq!(with(more), Err(HeadError::Malformed), "{more:?}");
        }
        for (index, (name, _)) in START.into_iter().enumerate() {
            let mut some = START.to_vec();
            some.remove(index);
            assert_eq!(head(&some).check_request(), Err(HeadError::Malformed), "{some:?}");
            some.insert(index, (name, ""));
            assert_eq!(head(&some).check_request(), Err(HeadError::Malformed), "{some:?}");
        }
        assert_eq!(head(&[(":method", "CONNECT"), (":authority", "a:1")]).check_request(), Ok(()));
    }

    #[test]
    fn the_first_value_counts() {
        let head = head(&[&START[..], &[("token", "a"), ("token", "b"), ("x", "c")]].concat());
        assert_eq!((head.get(HeaderField::Token), head.path()), (Some(&b"a"[..]), &b"/x"[..]));
        assert_eq!((head.get(HeaderField::Host), head.get(HeaderField::Other)), (None, None));
        let head = self::head(&[&START[..], &[("traceparent", "a"), ("traceparent", "b")]].concat());
        assert_eq!(head.get(HeaderField::Traceparent), Some(&b""[..]), "it must not be repeated");
    }

    #[test]
    fn responses_need_a_status() {
        assert_eq!(head(&[(":status", "204"), ("x", "y")]).check_response(), Ok(204));
        for fields in
            [&[][..], &[(":status", "20x")], &[("x", "y"), (":status", "200")], &[(":status", "200"), (":path", "/")]]
        {
            assert_eq!(head(fields).check_response(), Err(HeadError::Malformed), "{fields:?}");
        }
    }

    #[test]
    fn trailers_have_no_pseudo_header_fields() {
        assert_eq!(head(&[("x", "y")]).check_trailers(), Ok(()));
        assert_eq!(head(&[(":path", "y")]).check_trailers(), Err(HeadError::Malformed));
    }

    #[test]
    fn limits_number_and_size_of_fields() {
        let many = |count: usize| [&START[..], &vec![("x", "y"); count - 3]].concat();
        assert_eq!(head(&many(FIELDS_MAX / 2)).check_request(), Ok(()));
        assert_eq!(head(&many(FIELDS_MAX + 1)).check_request(), Err(HeadError::TooLarge));
        let long = "y".repeat(HEADER_LIST_BYTES_MAX - 200);
        let large = [&START[..], &[("token", &long)]].concat();
        assert_eq!(head(&large).check_request(), Ok(()));
        let larger = head(&[&large[..], &[("host", &long)]].concat());
        assert_eq!(larger.check_request(), Err(HeadError::TooLarge));
        assert!(larger.text.len() < HEADER_LIST_BYTES_MAX);
    }
}
