//! The cluster key: a shared secret that authenticates nodes and administrative clients.

use std::ops::RangeInclusive;
use std::path::Path;

use violet_cli_support::text;

/// How long a key file may be: shorter ones can be guessed, longer ones are the wrong file.
const FILE_BYTES: RangeInclusive<usize> = 16..=4_096;
/// Separates this use of a key file from all others.
const CONTEXT: &str = "violet cluster key, version 1";
/// The key of clusters on loopback that were given none. It is no secret.
const DEVELOPMENT_KEY: &[u8] = b"development only, loopback only";

/// Derives the cluster key from a key file.
///
/// # Errors
/// A one-line message naming the file, if it is unreadable or not 16 to 4,096 bytes long.
pub fn read(path: &Path) -> Result<[u8; 32], String> {
    let read = text::read_bytes(path, *FILE_BYTES.end());
    let bytes = read.map_err(|error| format!("{}: {error}", path.display()))?;
    if FILE_BYTES.contains(&bytes.len()) {
        return Ok(blake3::derive_key(CONTEXT, without_line_end(&bytes)));
    }
    let (min, max) = (FILE_BYTES.start(), FILE_BYTES.end());
    Err(format!("{} has {} bytes; allowed: {min} to {max}", path.display(), bytes.len()))
}

/// The default key of loopback clusters. It is not secret.
#[must_use]
pub fn development() -> [u8; 32] {
    blake3::derive_key(CONTEXT, DEVELOPMENT_KEY)
}

/// Derives the key with which administrative clients authenticate. Unlike the nodes' key, it does not depend
/// on cluster settings.
#[must_use]
pub fn for_programs(cluster_key: &[u8; 32]) -> [u8; 32] {
    blake3::derive_key("violet programs", cluster_key)
}

/// A text is the same key whether its editor has ended its last line or not. Other bytes are taken as they are.
fn without_line_end(bytes: &[u8]) -> &[u8] {
    let is_of_text = |character: char| !character.is_control() || matches!(character, '\t' | '\r' | '\n');
    if !std::str::from_utf8(bytes).is_ok_and(|text| text.chars().all(is_of_text)) {
        return bytes;
    }
    let line = bytes.strip_suffix(b"\n").unwrap_or(bytes);
    line.strip_suffix(b"\r").unwrap_or(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_end_is_no_part_of_a_text_and_a_part_of_all_else() {
        for text in ["correct horse battery", "šestnáct písmen a víc", "two lines\nof a key"] {
            for end in ["", "\n", "\r\n"] {
                assert_eq!(without_line_end(format!("{text}{end}").as_bytes()), text.as_bytes(), "{end:?}");
            }
        }
        assert_eq!(without_line_end(b"an empty line, too\n\n"), b"an empty line, too\n", "one is left out");
        for bytes in [&b"\0 sixteen and more\n"[..], b"\xff\xfe sixteen and more\r\n"] {
            assert_eq!(without_line_end(bytes), bytes);
        }
    }
}
