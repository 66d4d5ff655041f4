//! The users of the memcached port, from files with one `USER:PASSWORD` per line.
//!
//! Invariant: only hashes are kept, a check takes the same time whichever entry matches, and no error repeats a line's text.

/// The longest user name, and the longest password. RFC 4616 requires this much.
pub(super) const FIELD_BYTES_MAX: usize = 255;

/// What a user may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Every command.
    ReadWrite,
    /// Only commands that change nothing.
    ReadOnly,
}

/// The accepted pairs of user and password. A user may have several passwords, for rotation.
#[derive(Default)]
pub struct Users(Vec<(blake3::Hash, Role)>);

/// Why an auth file cannot be used.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "each message documents its variant")]
pub enum UsersError {
    #[error("line {0}: {1}")]
    Line(usize, &'static str),
    #[error("has no USER:PASSWORD line")]
    Empty,
}

impl Users {
    /// Adds the users of one file. Blank lines, lines that start with `#` and whitespace around a line are ignored.
    ///
    /// # Errors
    /// A line is malformed, or nobody could write.
    pub fn add(&mut self, text: &str, role: Role) -> Result<(), UsersError> {
        let earlier = self.0.len();
        for (number, line) in (1..).zip(text.lines().map(str::trim)) {
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let (user, password) = split(line).map_err(|why| UsersError::Line(number, why))?;
            let hash = hash(user.as_bytes(), password.as_bytes());
            if self.0[..earlier].iter().any(|(known, _)| *known == hash) {
                return Err(UsersError::Line(number, "this user and password are in both auth files"));
            }
            self.0.push((hash, role));
        }
        if role == Role::ReadWrite && self.0.len() == earlier { Err(UsersError::Empty) } else { Ok(()) }
    }

    /// The role of this user, if the password is right.
    #[must_use]
    pub fn check(&self, user: &[u8], password: &[u8]) -> Option<Role> {
        let given = hash(user, password);
        // `Hash` compares in constant time.
        self.0.iter().fold(None, |found, (known, role)| if *known == given { Some(*role) } else { found })
    }
}

impl std::fmt::Debug for Users {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "Users({})", self.0.len())
    }
}

fn split(line: &str) -> Result<(&str, &str), &'static str> {
    let (user, password) = line.split_once(':').ok_or("expected USER:PASSWORD")?;
    let is_invisible = |it: char| {
        it.is_control()
            || (it.is_whitespace() && it != ' ')
            || matches!(it, '\u{feff}' | '\u{200b}'..='\u{200f}')
    };
    let faults = [
        (user.is_empty(), "the user name is empty"),
        (password.is_empty(), "the password is empty"),
        (line.contains(is_invisible), "it has a tab, a control character or an invisible one"),
        (user.contains(' '), "the user name has a space"),
        (password.starts_with(' '), "the password starts with a space"),
        (
            FIELD_BYTES_MAX < user.len().max(password.len()),
            "allowed: up to 255 bytes each for user and password",
        ),
    ];
    faults.into_iter().find(|(applies, _)| *applies).map_or(Ok((user, password)), |(_, why)| Err(why))
}

fn hash(user: &[u8], password: &[u8]) -> blake3::Hash {
    blake3::Hasher::new().update(&(user.len() as u64).to_le_bytes()).update(user).update(password).finalize()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_has_the_role_of_the_file_with_its_password() {
        let mut users = Users::default();
        users.add("# comment\n\n app:old \r\napp:a b:c#\n", Role::ReadWrite).unwrap();
        users.add("", Role::ReadOnly).unwrap();
        users.add("report:pässword", Role::ReadOnly).unwrap();
        let check = |user: &str, password: &str| users.check(user.as_bytes(), password.as_bytes());
        assert_eq!([check("app", "old"), check("app", "a b:c#")], [Some(Role::ReadWrite); 2]);
        assert_eq!(check("report", "pässword"), Some(Role::ReadOnly));
        assert_eq!(
            [check("ap", "pold"), check("report", "old"), check("app", "ol"), check("", "")],
            [None; 4]
        );
    }

    #[test]
    fn an_error_names_the_line_but_not_its_text() {
        let long = format!("a:{}", "p".repeat(FIELD_BYTES_MAX + 1));
        let errors =
            ["# none", "a:b\n\nsecret", ":secret", "a:", "a :secret", "a: secret", "a:se\tcret", &long]
                .map(|text| format!("{}\n", Users::default().add(text, Role::ReadWrite).unwrap_err()));
        expect_test::expect![[r#"
            has no USER:PASSWORD line
            line 3: expected USER:PASSWORD
            line 1: the user name is empty
            line 1: the password is empty
            line 1: the user name has a space
            line 1: the password starts with a space
            line 1: it has a tab, a control character or an invisible one
            line 1: allowed: up to 255 bytes each for user and password
        "#]]
        .assert_eq(&errors.concat());
        let mut users = Users::default();
        users.add(&long[..long.len() - 1], Role::ReadWrite).unwrap();
        assert!(matches!(users.add(&long[..long.len() - 1], Role::ReadOnly), Err(UsersError::Line(1, _))));
    }
}
