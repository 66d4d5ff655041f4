//! Detects keys that a person has chosen. One captured packet lets an attacker test guesses offline.
//!
//! The estimate is generous: it can miss a weak key, but almost never flags 128 random bits in a usual encoding.

/// Fewer estimated bits make a key guessable.
const BITS_MIN: usize = 72;
/// Letters of one case in a row look like a word from this length on, if they include a vowel.
const WORD_LETTERS_MIN: usize = 4;
/// The bits of a letter in a word, and of a separator.
const WORD_BITS: usize = 2;
/// A run this long that has occurred before adds nothing.
const REPEAT_BYTES: usize = 3;
/// Files that start like this are meant to be published.
const PUBLIC_PREFIXES: [&str; 3] = ["-----BEGIN CERTIFICATE-----", "-----BEGIN PUBLIC KEY-----", "ssh-"];

/// Whether the contents of a key file look like words, a pattern, too few random characters or a public key.
pub(super) fn is_guessable(contents: &[u8]) -> bool {
    let key = contents.trim_ascii();
    if PUBLIC_PREFIXES.iter().any(|prefix| key.starts_with(prefix.as_bytes())) {
        return true;
    }
    let mut bits = bits_by_byte(key);
    for (at, run) in key.windows(REPEAT_BYTES).enumerate() {
        let step = run[1].wrapping_sub(run[0]);
        let counts = matches!(step as i8, -1..=1) && run[2].wrapping_sub(run[1]) == step;
        if counts || key[..at + REPEAT_BYTES - 1].windows(REPEAT_BYTES).any(|earlier| earlier == run) {
            bits[at + REPEAT_BYTES - 1] = 0;
        }
    }
    bits.iter().sum::<usize>() < BITS_MIN
}

fn bits_by_byte(key: &[u8]) -> Vec<usize> {
    if std::str::from_utf8(key).is_err() {
        return vec![8; key.len()];
    }
    if key.iter().all(u8::is_ascii_hexdigit) {
        return vec![4; key.len()];
    }
    let is_same_case = |a: &u8, b: &u8| {
        [u8::is_ascii_lowercase, u8::is_ascii_uppercase].iter().any(|case| case(a) && case(b))
    };
    let bits_of = |run: &[u8]| match run[0] {
        _ if WORD_LETTERS_MIN <= run.len() && run.iter().any(|it| b"aeiouyAEIOUY".contains(it)) => WORD_BITS,
        // NUL is half of a UTF-16 character.
        0 => 0,
        b' ' | b'-' | b'_' | b'.' | 0x80.. => WORD_BITS,
        b'0'..=b'9' => 4,
        _ => 6,
    };
    key.chunk_by(is_same_case).flat_map(|run| std::iter::repeat_n(bits_of(run), run.len())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    #[test]
    fn words_and_patterns_are_guessable() {
        for key in [
            "correct horse battery staple\n",
            "my-secret-cluster-key",
            "VIOLET_CLUSTER_SECRET_2026",
            "Password12345678!",
            "changemechangemechangemechangeme",
            "0123456789abcdef0123456789abcdef",
            "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa",
            "8093417526109384",
            "-----BEGIN CERTIFICATE-----\nMIIBfTCCASOgAwIBAgIUQk7x0Zq3Vb9Ls2Hn8Tj4Wc6Yd1E",
            "пароль кластера",
            &"\0".repeat(4_096),
        ] {
            assert!(is_guessable(key.as_bytes()), "{key:?}");
        }
    }

    #[test]
    fn random_keys_are_not() {
        let (hex, mut rng) = (b"0123456789abcdef".to_vec(), StdRng::seed_from_u64(1));
        let base64: Vec<u8> = (0..=255).filter(u8::is_ascii_alphanumeric).chain(*b"+/").collect();
        for (alphabet, length) in [((0..=255).collect(), 16), (hex, 32), (base64, 32)] {
            for _ in 0..2_000 {
                let key: Vec<u8> =
                    (0..length).map(|_| alphabet[rng.random_range(..alphabet.len())]).collect();
                assert!(!is_guessable(&key), "{}", key.escape_ascii());
            }
        }
    }
}
