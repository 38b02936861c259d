//! Writes CPU profiles for `go tool pprof`. The format is the message `Profile` of pprof's `profile.proto`.

use std::collections::BTreeMap;

use ringd_storage::payload::protobuf::{push_message, push_number, push_varint};

#[derive(Debug)]
pub struct CpuProfile {
    pub stacks: Vec<Stack>,
    /// CPU time between two samples.
    pub period_nanos: u64,
    /// Start of the profile, in nanoseconds since 1970.
    pub begun_nanos: u64,
    pub duration_nanos: u64,
}

#[derive(Debug)]
pub struct Stack {
    /// The innermost call is the first one.
    pub frames: Vec<StackFrame>,
    pub thread: String,
    /// Number of samples with this stack.
    pub samples: u64,
}

/// A call in a stack.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StackFrame {
    /// The demangled name of the function.
    pub function: String,
    /// The mangled name of the function.
    pub symbol: String,
    pub file: String,
    /// 0 if it is unknown.
    pub line: u32,
}

/// Gives consecutive numbers to values in the order in which they first occur.
#[derive(Debug)]
struct Numbering<T> {
    numbers: BTreeMap<T, u64>,
    first: u64,
}

impl<T: Ord> Numbering<T> {
    const fn starting_at(first: u64) -> Self {
        Self { numbers: BTreeMap::new(), first }
    }

    /// The number of a value, and whether the value is new.
    fn number(&mut self, value: T) -> (u64, bool) {
        let next = self.first + self.numbers.len() as u64;
        let number = *self.numbers.entry(value).or_insert(next);
        (number, number == next)
    }
}

/// The encoded profile and the numbers of its strings.
#[derive(Debug)]
struct ProfileWriter<'a> {
    out: Vec<u8>,
    strings: Numbering<&'a str>,
}

impl<'a> ProfileWriter<'a> {
    /// The number of a string, which is written when it first occurs.
    fn text(&mut self, text: &'a str) -> u64 {
        let (number, is_new) = self.strings.number(text);
        if is_new {
            push_message(&mut self.out, 6, text.as_bytes());
        }
        number
    }

    /// Writes the type and unit of a value.
    fn value_type(&mut self, field: u8, kind: &'a str, unit: &'a str) {
        let message = numbers(&[(1, self.text(kind)), (2, self.text(unit))]);
        push_message(&mut self.out, field, &message);
    }
}

/// Encodes a profile in the format of `pprof`, without compression.
#[must_use]
pub fn encode(profile: &CpuProfile) -> Vec<u8> {
    let mut writer = ProfileWriter { out: Vec::new(), strings: Numbering::starting_at(0) };
    // The first string must be empty.
    writer.text("");
    writer.value_type(1, "samples", "count");
    writer.value_type(1, "cpu", "nanoseconds");

    let (mut functions, mut locations) = (Numbering::starting_at(1), Numbering::starting_at(1));
    for stack in &profile.stacks {
        let mut location_ids = Vec::new();
        for frame in &stack.frames {
            let (function, is_new) = functions.number((&frame.symbol, &frame.file));
            if is_new {
                let [name, symbol, file] = [&frame.function, &frame.symbol, &frame.file].map(|text| writer.text(text));
                let message = numbers(&[(1, function), (2, name), (3, symbol), (4, file)]);
                push_message(&mut writer.out, 5, &message);
            }
            let (location, is_new) = locations.number((function, frame.line));
            if is_new {
                let mut message = numbers(&[(1, location)]);
                push_message(&mut message, 4, &numbers(&[(1, function), (2, frame.line.into())]));
                push_message(&mut writer.out, 4, &message);
            }
            push_varint(&mut location_ids, location);
        }

        let mut values = Vec::new();
        push_varint(&mut values, stack.samples);
        push_varint(&mut values, stack.samples * profile.period_nanos);
        let label = numbers(&[(1, writer.text("thread")), (2, writer.text(&stack.thread))]);

        let mut message = Vec::new();
        push_message(&mut message, 1, &location_ids);
        push_message(&mut message, 2, &values);
        push_message(&mut message, 3, &label);
        push_message(&mut writer.out, 2, &message);
    }

    writer.value_type(11, "cpu", "nanoseconds");
    writer.out.extend(numbers(&[(9, profile.begun_nanos), (10, profile.duration_nanos), (12, profile.period_nanos)]));
    writer.out
}

/// Encodes integer fields, by their field numbers.
fn numbers(fields: &[(u8, u64)]) -> Vec<u8> {
    let mut out = Vec::new();
    fields.iter().for_each(|&(field, value)| push_number(&mut out, field, value));
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringd_storage::payload::protobuf::{Malformed, read, take_varint};

    /// The fields of a message: field number, numeric value, and bytes.
    fn fields(message: &[u8]) -> Vec<(u32, u64, &[u8])> {
        let mut found = Vec::new();
        let all = read::<Malformed>(message, |field, value| {
            found.push((field, value.int().unwrap_or_default().cast_unsigned(), value.bytes().unwrap_or_default()));
            Ok(())
        });
        all.expect("a valid message");
        found
    }

    fn packed_numbers(mut bytes: &[u8]) -> Vec<u64> {
        std::iter::from_fn(|| take_varint(&mut bytes).expect("a valid number")).collect()
    }

    #[test]
    fn samples_refer_to_functions() {
        let frame = |function: &str, line| StackFrame {
            function: function.to_owned(),
            symbol: format!("_{function}"),
            file: "a.rs".to_owned(),
            line,
        };
        let stack =
            |frames: &[StackFrame], samples| Stack { frames: frames.to_vec(), thread: "ringd".to_owned(), samples };
        let (main, work) = (frame("main", 300), frame("work", 7));
        let profile = encode(&CpuProfile {
            stacks: vec![stack(&[work.clone(), main.clone()], 3), stack(&[frame("work", 8), main], 200)],
            period_nanos: 1000,
            begun_nanos: 5,
            duration_nanos: 6,
        });
        let all = fields(&profile);
        let of = |field| all.iter().filter(move |(number, ..)| *number == field);
        let strings: Vec<&str> = of(6).map(|(_, _, content)| std::str::from_utf8(content).expect("text")).collect();
        assert_eq!(strings[0], "");
        let text = |number: u64| strings[usize::try_from(number).expect("a small number")];
        let functions: BTreeMap<u64, &str> =
            of(5).map(|(.., content)| fields(content)).map(|function| (function[0].1, text(function[1].1))).collect();
        let locations: BTreeMap<u64, (&str, u64)> = of(4)
            .map(|(.., content)| fields(content))
            .map(|location| (location[0].1, fields(location[1].2)))
            .map(|(id, line)| (id, (functions[&line[0].1], line[1].1)))
            .collect();
        type Sample<'a> = (Vec<(&'a str, u64)>, Vec<u64>);
        let samples: Vec<Sample<'_>> = of(2)
            .map(|(.., content)| fields(content))
            .map(|sample| {
                (packed_numbers(sample[0].2).iter().map(|id| locations[id]).collect(), packed_numbers(sample[1].2))
            })
            .collect();
        assert_eq!(samples[0], (vec![("work", 7), ("main", 300)], vec![3, 3000]));
        assert_eq!(samples[1], (vec![("work", 8), ("main", 300)], vec![200, 200_000]));
        let kinds: Vec<[&str; 2]> =
            of(1).map(|(.., content)| fields(content)).map(|kind| [text(kind[0].1), text(kind[1].1)]).collect();
        assert_eq!(kinds, [["samples", "count"], ["cpu", "nanoseconds"]]);
        assert_eq!([9, 10, 12].map(|field| of(field).next().expect("the field exists").1), [5, 6, 1000]);
        assert!(!functions.contains_key(&0) && !locations.contains_key(&0), "0 is reserved");
    }
}
