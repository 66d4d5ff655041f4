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
    read_with_warning(path).map(|(key, _)| key)
}

/// Like [`read`], and also returns a warning if a text key has characters that an editor does not show. They stay part of
/// the key, because running clusters derive their key from them.
///
/// # Errors
/// As [`read`].
pub fn read_with_warning(path: &Path) -> Result<([u8; 32], Option<String>), String> {
    let read = text::read_bytes(path, *FILE_BYTES.end());
    parse(path, &read.map_err(|error| format!("{}: {error}", path.display()))?)
}

/// Like [`read_with_warning`], for the contents of a file that was already read.
///
/// # Errors
/// As [`read`].
pub fn parse(path: &Path, bytes: &[u8]) -> Result<([u8; 32], Option<String>), String> {
    if FILE_BYTES.contains(&bytes.len()) {
        let warning = invisible_part(bytes).map(|part| {
            format!(
                "{} has {part}, which is part of the key: a file without it is another key",
                path.display()
            )
        });
        return Ok((blake3::derive_key(CONTEXT, without_line_end(bytes)), warning));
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

/// Strips the final line ending of a text key, so that an editor cannot change the key by adding one. A binary key is
/// returned unchanged.
fn without_line_end(bytes: &[u8]) -> &[u8] {
    if as_text(bytes).is_none() {
        return bytes;
    }
    let line = bytes.strip_suffix(b"\n").unwrap_or(bytes);
    line.strip_suffix(b"\r").unwrap_or(line)
}

fn as_text(bytes: &[u8]) -> Option<&str> {
    let is_of_text = |character: char| !character.is_control() || matches!(character, '\t' | '\r' | '\n');
    std::str::from_utf8(bytes).ok().filter(|text| text.chars().all(is_of_text))
}

/// What makes a text key differ from one that looks the same.
fn invisible_part(bytes: &[u8]) -> Option<&'static str> {
    if matches!(bytes, [0xff, 0xfe, _, 0, ..] | [0xfe, 0xff, 0, ..]) {
        return Some("UTF-16 encoding");
    }
    let text = as_text(without_line_end(bytes))?;
    let lines = || text.split('\n').map(|line| line.trim_end_matches('\r'));
    let parts = [
        (text.starts_with('\u{feff}'), "a byte order mark"),
        (lines().any(|line| line.trim().is_empty()), "a blank line"),
        (lines().any(|line| line.ends_with(char::is_whitespace)), "trailing whitespace"),
        (lines().any(|line| line.starts_with(char::is_whitespace)), "leading whitespace"),
        (text.contains('\r'), "a carriage return between its lines"),
        (text.contains(['\u{a0}', '\u{200b}', '\u{feff}']), "an invisible character"),
    ];
    parts.into_iter().find_map(|(is_present, part)| is_present.then_some(part))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invisible_characters_are_named_and_stay_in_the_key() {
        for (bytes, part) in [
            (&b"\xef\xbb\xbfkey"[..], "a byte order mark"),
            (b"\xff\xfek\0e\0y\0", "UTF-16 encoding"),
            (b"key ", "trailing whitespace"),
            (b"\tkey", "leading whitespace"),
            (b"\nkey", "a blank line"),
            (b"two\r\nlines", "a carriage return between its lines"),
            (b"k\xe2\x80\x8bey", "an invisible character"),
        ] {
            assert_eq!((invisible_part(bytes), without_line_end(bytes)), (Some(part), bytes));
        }
        assert_eq!(invisible_part(b"key\r\n\r\n"), Some("a blank line"));
        for bytes in [&b"a key\r\n"[..], b"two\nlines\n", b"\0 binary ", b"\xff\xfebinary"] {
            assert_eq!(invisible_part(bytes), None);
        }
    }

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
