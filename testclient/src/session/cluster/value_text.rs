//! Values in messages, and how a returned value differs from the stored one.

use crate::session::watch::is_mangled_as_text;

/// A value in a message: its length and its beginning.
pub fn show(bytes: &[u8]) -> String {
    let shown: String = bytes.iter().take(8).map(|byte| format!("{byte:02x}")).collect();
    let dots = if 8 < bytes.len() { "…" } else { "" };
    format!("{} bytes {shown}{dots}", bytes.len())
}

/// Describes two different values, with the likely cause.
pub fn mismatch(expected: &[u8], got: &[u8]) -> String {
    let cause = match expected.iter().zip(got).position(|(expected, got)| expected != got) {
        None if got.is_empty() => "the reply has no value".to_owned(),
        None if expected.get(got.len()) == Some(&0) => {
            format!("the value is truncated to {} bytes, at a zero byte; values are not C strings", got.len())
        }
        None if got.len() < expected.len() => format!("the value is truncated to {} bytes", got.len()),
        None => format!("{} extra bytes follow the value", got.len() - expected.len()),
        Some(_) if expected.len() < got.len() && is_mangled_as_text(got) => {
            "the value was converted to text; keep it as bytes".to_owned()
        }
        Some(at) => format!("first difference at byte {at}"),
    };
    format!("expected {}, got {}: {cause}", show(expected), show(got))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_usual_damage_is_named() {
        for (got, cause) in [
            (&b""[..], "the reply has no value"),
            (b"a", "the value is truncated to 1 bytes"),
            (b"a\xff", "values are not C strings"),
            (b"a\xff\0b\0\0", "2 extra bytes follow the value"),
            ("a\u{fffd}\0b".as_bytes(), "converted to text; keep it as bytes"),
            (b"a\xff\0c", "first difference at byte 3"),
        ] {
            let text = mismatch(b"a\xff\0b", got);
            assert!(text.ends_with(cause), "{text}");
        }
    }
}
