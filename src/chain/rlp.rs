//! RLP encoding of numbers, bytes and lists, as specified in the Yellow Paper.

/// Encodes a number as big-endian bytes without leading zeros.
pub(crate) fn number(value: u64) -> Vec<u8> {
    big_number(&value.to_be_bytes())
}

/// Encodes a number that is given as big-endian bytes.
pub(crate) fn big_number(be: &[u8]) -> Vec<u8> {
    let zeros = be.iter().take_while(|byte| **byte == 0).count();
    bytes(&be[zeros..])
}

/// Encodes a byte string.
pub(crate) fn bytes(content: &[u8]) -> Vec<u8> {
    match content {
        [one] if *one < 0x80 => vec![*one],
        _ => [&length_prefix(0x80, content.len())[..], content].concat(),
    }
}

/// Encodes a list from its concatenated, already encoded items.
pub(crate) fn list(content: &[u8]) -> Vec<u8> {
    [&length_prefix(0xc0, content.len())[..], content].concat()
}

/// Encodes the RLP length prefix. `kind` is 0x80 for a byte string and 0xc0 for a list.
fn length_prefix(kind: u8, length: usize) -> Vec<u8> {
    if let Ok(short @ 0..=55) = u8::try_from(length) {
        return vec![kind + short];
    }
    let be = length.to_be_bytes();
    let zeros = be.iter().take_while(|byte| **byte == 0).count();
    let count = u8::try_from(be.len() - zeros).expect("a length has at most 8 bytes");
    [&[kind + 55 + count], &be[zeros..]].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Uses the examples from the RLP specification.
    #[test]
    fn encoding_matches_the_specification() {
        assert_eq!(bytes(b"dog"), b"\x83dog");
        assert_eq!(list(&[bytes(b"cat"), bytes(b"dog")].concat()), b"\xc8\x83cat\x83dog");
        assert_eq!(bytes(b""), [0x80]);
        assert_eq!(list(&[]), [0xc0]);
        assert_eq!(
            (number(0), number(15), number(1024)),
            (vec![0x80], vec![0x0f], vec![0x82, 4, 0])
        );
        let long = b"Lorem ipsum dolor sit amet, consectetur adipisicing elit";
        assert_eq!(bytes(long)[..2], [0xb8, 0x38]);
        assert_eq!(bytes(&[1; 1024])[..3], [0xb9, 4, 0]);
    }
}
