//! The files of the memcached and admin ports. The first byte selects an auth file or a DER certificate.

use super::tagged;
use violet::memcached::{Role, Users};
use violet::startup::tls::validity::Validity;
use violet_cli_support::text;

pub fn check(input: &[u8]) -> Option<()> {
    let (tag, bytes) = input.split_first()?;
    if tag % 2 == 0 { check_users(bytes) } else { check_certificate(bytes) }
}

fn check_users(bytes: &[u8]) -> Option<()> {
    let (text, mut users) = (text::decode(bytes.to_vec()).ok()?, Users::default());
    users.add(&text, Role::ReadWrite).ok()?;
    for line in text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (user, password) = line.split_once(':').expect("an accepted line has a colon");
        assert_eq!(users.check(user.as_bytes(), password.as_bytes()), Some(Role::ReadWrite));
        assert_eq!(users.check(user.as_bytes(), b""), None, "an empty password works");
    }
    Some(())
}

fn check_certificate(bytes: &[u8]) -> Option<()> {
    let validity = Validity::of(bytes)?;
    for now in [0, 1_800_000_000, u64::MAX] {
        assert!(
            validity.contains(now) || validity.problem(now).is_some(),
            "an invalid certificate is not reported"
        );
    }
    Some(())
}

pub fn seeds() -> Vec<Vec<u8>> {
    let certified = rcgen::generate_simple_self_signed(["localhost".to_owned()]).expect("the name is valid");
    vec![
        tagged(0, "\u{feff}# users\r\napp:s3cret\r\n\r\n report:a b:ä \n".as_bytes()),
        tagged(0, b"\xff\xfea\0:\0b\0\n\0"),
        tagged(1, certified.cert.der()),
    ]
}
