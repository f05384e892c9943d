//! What a target derives from its bytes besides the text to parse.

/// Separates the parts of an input that stands for several files.
pub(crate) const SEPARATOR: &[u8] = b"\n~~\n";

/// The parts between separators; at least one.
pub(crate) fn parts(mut input: &[u8]) -> Vec<&[u8]> {
    let mut parts = Vec::new();
    while let Some(end) = input.windows(SEPARATOR.len()).position(|window| window == SEPARATOR) {
        parts.push(&input[..end]);
        input = &input[end + SEPARATOR.len()..];
    }
    parts.push(input);
    parts
}

/// A number up to `most` that changes with every mutation: a place to cut, a size of reads, a set of options.
pub(crate) fn choice(input: &[u8], most: usize) -> usize {
    crc32c::crc32c(input) as usize % (most + 1)
}

/// Texts as seeds.
pub(crate) fn texts(texts: &[&str]) -> Vec<Vec<u8>> {
    texts.iter().map(|text| text.as_bytes().to_vec()).collect()
}
