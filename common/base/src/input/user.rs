//! A line of a file of users, which nodes and clients read: `name:password[:prefix:rights]`.

/// Splits a line into its fields. `\:` is a colon within a field.
pub fn user_fields(line: &[u8]) -> Vec<Vec<u8>> {
    let (mut fields, mut field) = (Vec::new(), Vec::new());
    let mut bytes = line.iter().copied().peekable();
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' if bytes.peek() == Some(&b':') => field.extend(bytes.next()),
            b':' => fields.push(std::mem::take(&mut field)),
            other => field.push(other),
        }
    }
    fields.push(field);
    fields
}
