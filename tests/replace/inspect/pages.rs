//! Finds the pages of a healthy bbolt file, independently of ringd's reader.

pub const PAGE: usize = 4096;

fn number(bytes: &[u8], at: usize, length: usize) -> usize {
    bytes[at..at + length].iter().rev().fold(0, |sum, byte| sum << 8 | usize::from(*byte))
}

/// The newer meta page.
pub fn meta(file: &[u8]) -> usize {
    usize::from(number(file, PAGE + 64, 8) > number(file, 64, 8))
}

/// The page with the buckets.
pub fn root(file: &[u8]) -> usize {
    number(file, meta(file) * PAGE + 32, 8)
}

pub fn free_list(file: &[u8]) -> usize {
    number(file, meta(file) * PAGE + 48, 8)
}

fn elements(file: &[u8], page: usize) -> impl Iterator<Item = usize> {
    (0..number(file, page * PAGE + 10, 2)).map(move |element| page * PAGE + 16 + 16 * element)
}

/// The highest page of a bucket.
pub fn bucket(file: &[u8], name: &str) -> usize {
    let key = |at: usize| at + number(file, at + 4, 4)..at + number(file, at + 4, 4) + number(file, at + 8, 4);
    let found = elements(file, root(file)).map(key).find(|key| file[key.clone()] == *name.as_bytes());
    number(file, found.unwrap().end, 8)
}

/// Empty for a leaf.
pub fn children(file: &[u8], page: usize) -> Vec<usize> {
    let is_branch = file[page * PAGE + 8] == 1;
    elements(file, page).filter(|_| is_branch).map(|at| number(file, at + 8, 8)).collect()
}

/// The number of items in and below a page.
pub fn items(file: &[u8], page: usize) -> usize {
    match &children(file, page)[..] {
        [] => elements(file, page).count(),
        children => children.iter().map(|child| items(file, *child)).sum(),
    }
}

pub fn zero(file: &mut [u8], page: usize) {
    file[page * PAGE..][..PAGE].fill(0);
}
