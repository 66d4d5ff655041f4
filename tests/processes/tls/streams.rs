//! Which native stream makes room at the limit.

use super::client::Client;
use super::node::{Node, Setup};
use std::io::Read;
use violet_client::AccessKey;
use violet_client::wire::stream::{GREETING_BYTES, Greeting, MAGIC, Signer};

const KEY: &str = "a key of the native clients";
const STREAMS_MAX: usize = 512;

struct Stream(Client, Signer);

impl Stream {
    fn open(node: &Node) -> Self {
        let (mut client, mut greeting) = (Client::plain(node.setup.service), [0; GREETING_BYTES]);
        client.send(MAGIC).read_exact(&mut greeting).unwrap();
        Self(
            client,
            Signer::new(
                AccessKey::client(KEY.as_bytes()).unwrap(),
                Greeting::decode(&greeting).unwrap().nonce,
            ),
        )
    }

    fn proven(node: &Node) -> Self {
        let mut stream = Self::open(node);
        assert!(stream.works());
        stream
    }

    fn works(&mut self) -> bool {
        let mut reply = [1; 41];
        self.0.send(self.1.proof()).read_exact(&mut reply).is_ok() && reply[20] == 0
    }
}

#[test]
fn unproven_streams_go_first_and_then_the_longest_idle() {
    let setup = Setup::new();
    setup.write("client.key", KEY);
    let node = setup.start("LOGIN --client-key-file=client.key");
    let mut idle = Vec::from_iter((0..STREAMS_MAX - 100).map(|_| Stream::proven(&node)));
    let unproven = Vec::from_iter((0..120).map(|_| Stream::open(&node)));
    idle.push(Stream::proven(&node));
    assert!(idle.iter_mut().all(Stream::works));
    for Stream(mut client, _) in unproven {
        client.send([7; 20]).await_close();
    }
    assert!(idle[0].works());
    idle.extend((idle.len()..=STREAMS_MAX).map(|_| Stream::proven(&node)));
    assert_eq!(Vec::from_iter((0..idle.len()).filter(|index| !idle[*index].works())), [1]);
}
