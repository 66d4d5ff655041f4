//! The users of the memcached port, from files with one `USER:PASSWORD` per line.
//!
//! Invariant: only hashes are kept, a check takes the same time whichever entry matches, and no error repeats a line's text.

use violet_base::sync::RwLock;

/// The most removed passwords that [`Users::is_login`] still recognises.
const REMOVED_MAX: usize = 64;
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
pub struct Users(RwLock<Vec<Password>>);

#[derive(Clone, Copy)]
struct Password {
    hash: blake3::Hash,
    /// The length of `USER PASSWORD`, as a text login sends it.
    bytes: usize,
    /// `None` once the password was removed from the auth files.
    role: Option<Role>,
}

/// The first malformed line of an auth file, and why.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {0}: {1}")]
pub struct UsersError(usize, &'static str);

impl Users {
    /// Adds the users of one file. Blank lines, lines that start with `#` and whitespace around a line are ignored.
    ///
    /// # Errors
    /// A line is malformed. The other lines are still added, and a password that is in both files becomes read-only.
    pub fn add(&mut self, text: &str, role: Role) -> Result<(), UsersError> {
        let lines = (1..)
            .zip(text.lines().map(str::trim))
            .filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
        let mut result = Ok(());
        for (number, line) in lines {
            result = result.and(self.add_line(line, role).map_err(|why| UsersError(number, why)));
        }
        result
    }

    fn add_line(&mut self, line: &str, role: Role) -> Result<(), &'static str> {
        let (user, password) = split(line)?;
        let (hash, passwords) = (hash(user.as_bytes(), password.as_bytes()), self.0.get_mut());
        match passwords.iter_mut().find(|known| known.hash == hash) {
            Some(known) if known.role != Some(role) => {
                known.role = Some(Role::ReadOnly);
                return Err("this user and password are in both auth files");
            }
            Some(_) => {}
            None => passwords.push(Password { hash, bytes: line.len(), role: Some(role) }),
        }
        Ok(())
    }

    /// Accepts only these users from now on, also on connections that have yet to log in.
    pub fn replace(&self, users: Self) {
        let (mut new, mut passwords) = (users.0.into_inner(), self.0.write());
        let removed =
            passwords.iter().filter(|old| new.iter().all(|it| it.hash != old.hash)).take(REMOVED_MAX);
        new.extend(Vec::from_iter(removed.map(|old| Password { role: None, ..*old })));
        *passwords = new;
    }

    /// The role of this user, if the password is right.
    #[must_use]
    pub fn check(&self, user: &[u8], password: &[u8]) -> Option<Role> {
        let given = hash(user, password);
        // `Hash` compares in constant time.
        self.0.read().iter().fold(None, |found, known| if known.hash == given { known.role } else { found })
    }

    /// Whether a value is the text login of a current or recent user.
    pub(super) fn is_login(&self, value: &[u8]) -> bool {
        let matches = |known: &Password| {
            let space = value.iter().position(|byte| *byte == b' ');
            space.is_some_and(|space| known.hash == hash(&value[..space], &value[space + 1..]))
        };
        self.0.read().iter().any(|known| known.bytes == value.len() && matches(known))
    }
}

impl std::fmt::Debug for Users {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "Users({})", self.0.read().len())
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
    fn removed_passwords_are_refused_and_recognised_up_to_a_limit() {
        let users = Users::default();
        for number in 0..REMOVED_MAX + 2 {
            let mut next = Users::default();
            next.add(&format!("app:{number}"), Role::ReadWrite).unwrap();
            users.replace(next);
        }
        assert_eq!(
            (users.is_login(b"app 0"), users.is_login(b"app 1"), users.check(b"app", b"1")),
            (false, true, None)
        );
    }

    #[test]
    fn an_error_names_the_line_but_not_its_text() {
        let long = format!("a:{}", "p".repeat(FIELD_BYTES_MAX + 1));
        let errors = ["a:b\n\nsecret", ":secret", "a:", "a :secret", "a: secret", "a:se\tcret", &long]
            .map(|text| format!("{}\n", Users::default().add(text, Role::ReadWrite).unwrap_err()));
        expect_test::expect![[r#"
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
        assert!(matches!(users.add(&long[..long.len() - 1], Role::ReadOnly), Err(UsersError(1, _))));
    }
}
