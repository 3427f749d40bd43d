//! Integers, and the escapes of strings.

/// Parses a decimal, hexadecimal or octal integer.
pub(crate) fn integer(word: &str) -> Option<i128> {
    let digits = word.strip_prefix(['-', '+']).unwrap_or(word);
    let magnitude = match digits.as_bytes() {
        [b'0', b'x' | b'X', ..] => u64::from_str_radix(&digits[2..], 16),
        [b'0', ..] => u64::from_str_radix(digits, 8),
        _ => digits.parse(),
    };
    Some(i128::from(magnitude.ok()?) * if word.starts_with('-') { -1 } else { 1 })
}

/// Resolves C's escapes. An unknown escape stands for its character.
pub(crate) fn unescape(mut text: &[u8]) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(text.len());
    while let Some(&byte) = text.split_off_first() {
        if byte != b'\\' {
            bytes.push(byte);
        } else if let Some(octal) = digits(&mut text, 8, 3) {
            bytes.push(octal as u8);
        } else {
            match *text.split_off_first()? {
                b'x' | b'X' => bytes.push(digits(&mut text, 16, 2)? as u8),
                b'u' => bytes.extend(utf16(&mut text)?.bytes()),
                b'U' => bytes.extend(char::from_u32(digits(&mut text, 16, 8)?)?.to_string().bytes()),
                // These are the control characters 7 to 13.
                other => bytes.push(b"abtnvfr".iter().position(|&it| it == other).map_or(other, |at| at as u8 + 7)),
            }
        }
    }
    Some(bytes)
}

fn digits(text: &mut &[u8], radix: u32, limit: usize) -> Option<u32> {
    let length = text.iter().take(limit).take_while(|&&byte| char::from(byte).is_digit(radix)).count();
    u32::from_str_radix(str::from_utf8(text.split_off(..length)?).ok()?, radix).ok()
}

/// Reads consecutive `\u` escapes, which can be surrogate pairs.
fn utf16(text: &mut &[u8]) -> Option<String> {
    let mut units = vec![digits(text, 16, 4)? as u16];
    while let Some(rest) = text.strip_prefix(b"\\u") {
        *text = rest;
        units.push(digits(text, 16, 4)? as u16);
    }
    String::from_utf16(&units).ok()
}

pub(crate) fn escape_ascii(bytes: &[u8], text: &mut String) {
    for &byte in bytes {
        match byte {
            b'"' | b'\\' | b'\n' | b'\r' | b'\t' => text.extend(char::from(byte).escape_default()),
            b' '..=b'~' => text.push(char::from(byte)),
            _ => text.push_str(&format!("\\{byte:03o}")),
        }
    }
}

/// A string literal, in which valid UTF-8 stays readable.
pub(super) fn quote(bytes: &[u8]) -> String {
    let mut text = String::from('"');
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            if character.is_ascii() {
                escape_ascii(&[character as u8], &mut text);
            } else {
                text.push(character);
            }
        }
        escape_ascii(chunk.invalid(), &mut text);
    }
    text + "\""
}
