//! The input of a memcached connection. The first byte selects the text and meta parser, or the binary one.

use violet::memcached::dry_run;

pub fn check(input: &[u8]) -> Option<()> {
    let whole = dry_run(input, usize::MAX / 2);
    for chunk_bytes in [1, 7] {
        assert_eq!(dry_run(input, chunk_bytes), whole, "the result depends on how TCP splits the input");
    }
    (!whole.0.is_empty()).then_some(())
}

pub fn text_seeds() -> Vec<Vec<u8>> {
    let oversized = format!("set k 0 0 101\r\n{}\r\nget {}\r\n", "x".repeat(101), "k".repeat(251));
    [
        "set k 1 60 2 noreply\r\nab\r\ngets k  l\r\ncas k 0 -1 0 7\r\n\r\nappend k 0 0 1\r\nc\r\n",
        "gat 5 a b\nincr n 1\r\ndecr n 2 noreply\r\ntouch k 2592001\r\ndelete k 0\r\nflush_all\r\nstats\r\nquit\r\n",
        "ms a2V5 2 b T5 F1 C3 MA N9 c k Ox\r\nab\r\nmg k v s t f T1 q\r\nma n N0 J5 D2 MD v\r\nmd k C1 q\r\nmn\r\n",
        "mg k t N9 R5 E7 C1 v\r\nmd k I x T5\r\nms k 1 I C2 E3 s\r\na\r\nma n T5\r\nstats items\r\nflush_all 9\r\n",
        &oversized,
    ]
    .map(|text| text.as_bytes().to_vec())
    .into()
}

pub fn packet(opcode: u8, extra_bytes: u8, key: &[u8], value: &[u8]) -> Vec<u8> {
    let body = [&vec![1; extra_bytes.into()], key, value].concat();
    [
        &[0x80, opcode, 0, key.len() as u8, extra_bytes, 0, 0, 0][..],
        &(body.len() as u32).to_be_bytes(),
        &[0; 12],
        &body,
    ]
    .concat()
}

pub fn binary_seeds() -> Vec<Vec<u8>> {
    vec![
        [packet(1, 8, b"k", b"value"), packet(0x0d, 0, b"k", b""), packet(0x0a, 0, b"", b"")].concat(),
        [
            packet(5, 20, b"n", b""),
            packet(0x23, 4, b"k", b""),
            packet(0x19, 0, b"k", b"v"),
            packet(0x10, 0, b"", b""),
        ]
        .concat(),
        [
            packet(0x11, 8, b"k", &[0; 101]),
            packet(0x20, 0, b"", b"?"),
            packet(8, 4, b"", b""),
            packet(7, 0, b"", b""),
        ]
        .concat(),
    ]
}
