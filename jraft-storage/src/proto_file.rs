//! The reference's files of one message (`ProtoBufFile`): the message's name, then the message, each behind its length.

/// The bytes of such a file. The lengths are of 4 bytes, big-endian.
pub(crate) fn write(name: &str, message: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(8 + name.len() + message.len());
    for split_field in [name.as_bytes(), message] {
        let length = i32::try_from(split_field.len()).expect("the caller's message is far below 2 GiB");
        bytes.extend(length.to_be_bytes());
        bytes.extend(split_field);
    }
    bytes
}

/// The message in such a file, which must have this name.
pub(crate) fn read<'a>(name: &str, bytes: &'a [u8]) -> Result<&'a [u8], String> {
    let (found, rest) = split_field(bytes, "name")?;
    if found != name.as_bytes() {
        let found: String = String::from_utf8_lossy(found).chars().take(80).collect();
        return Err(format!("it holds a {found:?}, not a {name}"));
    }
    let (message, rest) = split_field(rest, "message")?;
    if !rest.is_empty() {
        return Err(format!("{} bytes follow the message", rest.len()));
    }
    Ok(message)
}

fn split_field<'a>(bytes: &'a [u8], label: &str) -> Result<(&'a [u8], &'a [u8]), String> {
    let short = || format!("it ends within the {label}");
    let (length, rest) = bytes.split_first_chunk().ok_or_else(short)?;
    let length = i32::from_be_bytes(*length);
    let length = usize::try_from(length).map_err(|_| format!("length {length} of the {label}"))?;
    rest.split_at_checked(length).ok_or_else(short)
}
