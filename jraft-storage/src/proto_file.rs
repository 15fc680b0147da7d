//! Framing for a file that holds one protobuf message: the message name, then the message, each
//! prefixed with a 4-byte big-endian length. Corresponds to SOFAJRaft's `ProtoBufFile`.

/// Returns the file content for `message`.
pub(crate) fn encode(name: &str, message: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(8 + name.len() + message.len());
    for field in [name.as_bytes(), message] {
        let length = i32::try_from(field.len()).expect("message is smaller than 2 GiB");
        bytes.extend(length.to_be_bytes());
        bytes.extend(field);
    }
    bytes
}

/// Returns the message in `bytes`, after checking that its name is `name`.
pub(crate) fn decode<'a>(name: &str, bytes: &'a [u8]) -> Result<&'a [u8], String> {
    let (actual_name, rest) = split_field(bytes, "name")?;
    if actual_name != name.as_bytes() {
        let actual_name: String = String::from_utf8_lossy(actual_name).chars().take(80).collect();
        return Err(format!("expected message {name}, found {actual_name:?}"));
    }
    let (message, rest) = split_field(rest, "message")?;
    if !rest.is_empty() {
        return Err(format!("{} trailing bytes after the message", rest.len()));
    }
    Ok(message)
}

fn split_field<'a>(bytes: &'a [u8], label: &str) -> Result<(&'a [u8], &'a [u8]), String> {
    let truncation_error = || format!("truncated {label}");
    let (length, rest) = bytes.split_first_chunk().ok_or_else(truncation_error)?;
    let length = i32::from_be_bytes(*length);
    let length = usize::try_from(length).map_err(|_| format!("invalid {label} length {length}"))?;
    rest.split_at_checked(length).ok_or_else(truncation_error)
}
