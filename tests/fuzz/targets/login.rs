//! The login of a memcached connection, and the commands after it. The first byte selects the protocol.

use super::memcached::packet;
use std::sync::{Arc, LazyLock};
use violet::memcached::{Role, Users, dry_run_with_login};

static USERS: LazyLock<Arc<Users>> = LazyLock::new(|| {
    let mut users = Users::default();
    users.add("app:s3cret", Role::ReadWrite).expect("a valid line");
    users.add("report:r3ad", Role::ReadOnly).expect("a valid line");
    Arc::new(users)
});

pub fn check(input: &[u8]) -> Option<()> {
    let run = |chunk_bytes| dry_run_with_login(input, chunk_bytes, Arc::clone(&USERS));
    let whole = run(usize::MAX / 2);
    for chunk_bytes in [1, 7] {
        assert_eq!(run(chunk_bytes), whole, "the result depends on how TCP splits the input");
    }
    let (role, commands, _) = whole;
    let password: &[u8] = match role? {
        Role::ReadWrite => b"s3cret",
        Role::ReadOnly => {
            assert!(commands.iter().all(|command| command.starts_with("Get ")), "a read-only user writes");
            b"r3ad"
        }
    };
    assert!(input.windows(password.len()).any(|part| part == password), "logged in without the password");
    Some(())
}

pub fn seeds() -> Vec<Vec<u8>> {
    let commands =
        "get k\r\nset k 0 0 1\r\nx\r\ngat 1 k\r\nmg k v T1\r\nmg k N5\r\nma n\r\nmd k I\r\nflush_all\r\n";
    let packets = [packet(0, 0, b"k", b""), packet(1, 8, b"k", b"v"), packet(0x1d, 4, b"k", b"")].concat();
    vec![
        format!("get k\r\nset a 0 0 5\r\napp x\r\nset a 0 0 10\r\napp s3cret\r\n{commands}").into_bytes(),
        format!("set a 0 0 11 noreply\r\nreport r3ad\r\n{commands}").into_bytes(),
        format!("set k 0 0 1100\r\n{}\r\nset a 0 0 10\r\napp s3cret\r\n", "x".repeat(1_100)).into_bytes(),
        [
            packet(0x0b, 0, b"", b""),
            packet(0x20, 0, b"", b""),
            packet(0x21, 0, b"PLAIN", b"app\0app\0s3cret"),
        ]
        .concat(),
        [packet(0x21, 0, b"PLAIN", b""), packet(0x22, 0, b"PLAIN", b"\0report\0r3ad"), packets].concat(),
    ]
}
