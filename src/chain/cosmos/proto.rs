//! The subset of the Protocol Buffers wire format that Cosmos SDK transactions need.
//!
//! Fields must be written in field number order, with defaults omitted, because the SDK signs that canonical encoding.

/// A message builder.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Message(Vec<u8>);

impl Message {
    /// Appends a string, bytes or embedded message field.
    pub(super) fn bytes(mut self, field: u32, value: impl AsRef<[u8]>) -> Self {
        let value = value.as_ref();
        if !value.is_empty() {
            self.varint(u64::from(field << 3 | 2));
            self.varint(value.len() as u64);
            self.0.extend_from_slice(value);
        }
        self
    }

    /// Appends an unsigned integer field.
    pub(super) fn number(mut self, field: u32, value: u64) -> Self {
        if value != 0 {
            self.varint(u64::from(field << 3));
            self.varint(value);
        }
        self
    }

    fn varint(&mut self, mut value: u64) {
        while value >= 0x80 {
            self.0.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.0.push(value as u8);
    }
}

impl AsRef<[u8]> for Message {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

/// Wraps a message in a `google.protobuf.Any`.
pub(super) fn any(name: &str, message: &Message) -> Message {
    Message::default().bytes(1, name).bytes(2, message)
}

/// A decoded field value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Value<'a> {
    /// An integer.
    Number(u64),
    /// A string, bytes or an embedded message.
    Bytes(&'a [u8]),
}

/// Returns the first value of a field, or `None` if the field is absent or the message is malformed.
pub(super) fn field(mut message: &[u8], field_number: u64) -> Option<Value<'_>> {
    while !message.is_empty() {
        let (number, value) = read_field(&mut message)?;
        if number == field_number {
            return Some(value);
        }
    }
    None
}

/// Returns all length-delimited values of a repeated field, or `None` if the message is malformed.
pub(super) fn repeated_field(mut message: &[u8], field_number: u64) -> Option<Vec<&[u8]>> {
    let mut all = Vec::new();
    while !message.is_empty() {
        match read_field(&mut message)? {
            (number, Value::Bytes(value)) if number == field_number => all.push(value),
            _ => {}
        }
    }
    Some(all)
}

/// Reads the next field's number and value.
fn read_field<'a>(message: &mut &'a [u8]) -> Option<(u64, Value<'a>)> {
    let key = read_varint(message)?;
    let value = match key & 7 {
        0 => Value::Number(read_varint(message)?),
        1 => Value::Bytes(read(message, 8)?),
        2 => {
            let length = read_varint(message)?;
            Value::Bytes(read(message, length)?)
        }
        5 => Value::Bytes(read(message, 4)?),
        _ => return None,
    };
    Some((key >> 3, value))
}

fn read<'a>(message: &mut &'a [u8], length: u64) -> Option<&'a [u8]> {
    let (value, rest) = message.split_at_checked(usize::try_from(length).ok()?)?;
    *message = rest;
    Some(value)
}

fn read_varint(message: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for index in 0..10 {
        let byte = read(message, 1)?[0];
        value |= u64::from(byte & 0x7f) << (7 * index);
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Uses the examples from the Protocol Buffers encoding guide.
    #[test]
    fn encoding_matches_the_specification() {
        let message = Message::default().number(1, 150);
        assert_eq!(message.as_ref(), [0x08, 0x96, 0x01]);
        let text = Message::default().bytes(2, "testing");
        assert_eq!(text.as_ref(), b"\x12\x07testing");
        assert_eq!(
            Message::default().bytes(3, &message).as_ref(),
            [0x1a, 3, 0x08, 0x96, 0x01]
        );
        assert_eq!(Message::default().number(1, 0).bytes(2, ""), Message::default());
    }

    #[test]
    fn fields_round_trip() {
        let inner = Message::default().number(1, 300).bytes(2, "text").number(3, u64::MAX);
        let message = Message::default().bytes(1, &inner).number(7, 1);
        let Some(Value::Bytes(read)) = field(message.as_ref(), 1) else {
            panic!("there is a field 1");
        };
        assert_eq!(field(read, 1), Some(Value::Number(300)));
        assert_eq!(field(read, 2), Some(Value::Bytes(b"text")));
        assert_eq!(field(read, 3), Some(Value::Number(u64::MAX)));
        assert_eq!(field(read, 4), None);
        for end in 0..message.as_ref().len() {
            assert_eq!(field(&message.as_ref()[..end], 7), None, "cut at {end}");
        }
        assert_eq!(field(&[0xff; 12], 1), None);
    }

    #[test]
    fn reads_repeated_fields() {
        let message = Message::default().bytes(1, "a").number(2, 7).bytes(1, "b");
        assert_eq!(repeated_field(message.as_ref(), 1), Some(vec![b"a".as_slice(), b"b"]));
        assert_eq!(repeated_field(message.as_ref(), 3), Some(vec![]));
        assert_eq!(
            repeated_field(&message.as_ref()[..7], 1),
            None,
            "a truncated message may have more values"
        );
    }
}
