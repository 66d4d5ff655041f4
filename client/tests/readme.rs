//! Checks the example datagrams in `docs/reference/protocol.md` byte for byte: people write clients from them.

use violet_client::wire::{self, Format, Key, MessageId, Operation, Request, Response, Status, Value};

#[test]
fn the_examples_are_what_is_sent() {
    let id = MessageId(std::array::from_fn(|place| place as u8));
    let key = Key::parse(b"greeting").expect("a key");
    let value = Value { bytes: b"hello", version: 0 };
    let mut expected = Vec::new();
    for format in [Format::Raw, Format::Protobuf] {
        for (name, operation, answer) in [
            ("PUT greeting hello", Operation::Put { key, value }, None),
            ("GET greeting", Operation::Get { key }, Some(value)),
        ] {
            let (mut request, mut response) = (Vec::new(), Vec::new());
            wire::encode_request(&Request { format, id, operation }, &mut request);
            let answer = Response { value: answer, ..Response::of_status(id, Status::Success) };
            wire::encode_response(format, &answer, &mut response);
            expected.extend([(name, request), ("success", response)]);
        }
    }
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let expected: Vec<String> =
        expected.iter().map(|(name, bytes)| format!("{name}: {}", hex(bytes))).collect();
    let example = |line: &str| {
        let (name, bytes) = line.split_once("  ")?;
        let is_example = ["PUT greeting hello", "GET greeting", "success"].contains(&name);
        is_example.then(|| format!("{name}: {}", bytes.replace(' ', "")))
    };
    let shown: Vec<String> =
        include_str!("../../docs/reference/protocol.md").lines().filter_map(example).collect();
    assert_eq!(shown, expected);
}
