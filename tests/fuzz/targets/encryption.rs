//! What arrives before a key is proven: encrypted datagrams and streams of native clients, and TLS on the bulk port.

use super::{chunks, encoded, flip_bit, push_chunk, tagged};
use std::sync::LazyLock;
use violet_client::members::conversation::BulkKey;
use violet_client::members::tls::{HANDSHAKE_BYTES_MAX, Tls};
use violet_client::wire::cipher::Cipher;
use violet_client::wire::encryption::{EncryptedRequest, Hello, KeyKind, Prefix, Received, encrypt_reply};
use violet_client::wire::stream::{Encryption, Greeting, REQUEST_HEAD_BYTES};
use violet_client::{AccessKey, Format, MessageId, Status};

const DATAGRAM: u8 = 0;
/// A plaintext, which the target encrypts as a request, a reply and a message of a stream.
const PLAINTEXT: u8 = 1;
const OPENING: u8 = 2;
const BULK_TLS: u8 = 3;

const FORMATS: [Format; 2] = [Format::Raw, Format::Protobuf];
const GREETING: Greeting = Greeting { status: Status::Success, value_bytes_max: 1, nonce: [2; 16] };
static KEY: LazyLock<AccessKey> = LazyLock::new(|| AccessKey::client(&[1; 32]).expect("it is long enough"));

pub fn check(input: &[u8]) -> Option<()> {
    match input {
        [DATAGRAM, datagram @ ..] => check_datagram(datagram),
        [PLAINTEXT, plaintext @ ..] => {
            check_round_trips(plaintext);
            Some(())
        }
        [OPENING, opening @ ..] => Encryption::accept(&KEY, &GREETING, opening.first_chunk()?).map(drop),
        [BULK_TLS, reads @ ..] => check_handshake(reads),
        _ => None,
    }
}

fn check_datagram(datagram: &[u8]) -> Option<()> {
    let hello = FORMATS.into_iter().find_map(|format| {
        let hello = Hello::decode(format, datagram)?;
        assert_eq!(
            Hello::decode(format, &encoded(|out| hello.encode(format, MessageId([1; 16]), out))),
            Some(hello)
        );
        Some(())
    });
    let (request, reply) = (open_request(datagram), open_reply(datagram));
    assert!(request.is_none() || matches!(Received::decode(datagram), Received::Plaintext), "a reflection");
    request.or(reply).map(drop).or(hello)
}

fn check_round_trips(plaintext: &[u8]) {
    let (mut request, mut reply) = (request(plaintext), reply(plaintext));
    assert_eq!(
        (open_request(&request).as_deref(), open_reply(&reply).as_deref()),
        (Some(plaintext), Some(plaintext))
    );
    assert_eq!((open_request(&reply), open_reply(&request)), (None, None));
    flip_bit(&mut request);
    flip_bit(&mut reply);
    assert_eq!((open_request(&request), open_reply(&reply)), (None, None));

    let (mut client, opening) = Encryption::open(&KEY, &GREETING, &[3; 16]);
    let mut node = Encryption::accept(&KEY, &GREETING, &opening).expect("it has the key");
    let mut message = [&[0; REQUEST_HEAD_BYTES], plaintext].concat();
    client.requests.encrypt(&mut message);
    let (mut replayed, mut reflected) = (message.clone(), message.clone());
    assert!(node.requests.decrypt(&mut message) && message[REQUEST_HEAD_BYTES..] == *plaintext);
    assert!(!node.requests.decrypt(&mut replayed) && !client.replies.decrypt(&mut reflected));
}

/// Recorded or invented bytes never complete a handshake, and only so many are taken.
fn check_handshake(reads: &[u8]) -> Option<()> {
    let (mut tls, mut taken) = (Tls::accept(&BulkKey::new(1, &[1; 32])), 0);
    for mut read in chunks(reads) {
        while !read.is_empty() {
            let before = read.len();
            tls.receive(&mut read).ok()?;
            taken += before - read.len();
            assert!(taken <= HANDSHAKE_BYTES_MAX);
        }
    }
    let mut answer = Vec::new();
    tls.flush(&mut answer).expect("a vector takes any bytes");
    assert!(!matches!(tls.read(&mut std::io::empty(), &mut [0]), Ok(1..)));
    (!answer.is_empty()).then_some(())
}

fn prefix() -> Prefix {
    Prefix::new(KeyKind::Client, &[4; 16], &[5; 16])
}

fn request(plaintext: &[u8]) -> Vec<u8> {
    encoded(|out| prefix().encrypt(&Cipher::new(&prefix().request_key(&KEY)), 1, 2, plaintext, out))
}

fn reply(plaintext: &[u8]) -> Vec<u8> {
    let cipher = Cipher::new(&prefix().reply_key(&KEY));
    encoded(|out| encrypt_reply(&cipher, &prefix().session(), 1, out, |out| out.extend(plaintext)))
}

fn open_request(datagram: &[u8]) -> Option<Vec<u8>> {
    let request = EncryptedRequest::decode(datagram)?;
    let cipher = Cipher::new(&request.prefix.request_key(&KEY));
    request.ciphertext.decrypt(&cipher, &mut Vec::new()).map(Vec::from)
}

fn open_reply(datagram: &[u8]) -> Option<Vec<u8>> {
    let Received::Reply(_, ciphertext) = Received::decode(datagram) else { return None };
    ciphertext.decrypt(&Cipher::new(&prefix().reply_key(&KEY)), &mut Vec::new()).map(Vec::from)
}

pub fn seeds() -> Vec<Vec<u8>> {
    let hello = Hello { kind: KeyKind::Cluster, key: KEY.id() };
    let hellos = FORMATS.map(|format| encoded(|out| hello.encode(format, MessageId([1; 16]), out)));
    let datagrams = hellos.into_iter().chain([request(b"request"), reply(b"reply")]);
    let mut seeds: Vec<_> = datagrams.map(|datagram| tagged(DATAGRAM, &datagram)).collect();
    let client_hello =
        encoded(|out| Tls::connect(&BulkKey::new(1, &[1; 32])).flush(out).expect("it is a vector"));
    seeds.extend([
        tagged(PLAINTEXT, b"plaintext"),
        tagged(OPENING, &Encryption::open(&KEY, &GREETING, &[3; 16]).1),
        tagged(BULK_TLS, &encoded(|out| client_hello.chunks(100).for_each(|chunk| push_chunk(out, chunk)))),
    ]);
    seeds
}
