//! Verifying clients of the library, whose requests and replies each fit one packet.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use violet_client::{Client, Error};

use violet_measure::values::Random;

/// The longest value of a sealed protobuf PUT at MTU 1280. Its peer frames are longer than the MTU.
const VALUE_BYTES_MAX: u64 = 1_130;
const KEYS: usize = 200;
const REST: Duration = Duration::from_millis(2);

/// Sends random requests for keys of its own until `stop` is set. Returns their number, or the first timeout, error or wrong
/// result.
pub fn run(mut client: Client, seed: u64, stop: &AtomicBool) -> Result<u64, String> {
    let (mut random, mut values, mut requests) = (Random::new(seed), vec![None; KEYS], 0);
    while !stop.load(Ordering::Relaxed) {
        let number = random.next() as usize % KEYS;
        let (key, expected) = (format!("{seed:016x}{number:016}"), &mut values[number]);
        let (command, outcome): (_, Result<bool, Error>) = match random.next() % 8 {
            0 => {
                ("REMOVE", client.remove(key.as_bytes()).map(|existed| existed == expected.take().is_some()))
            }
            1..=3 => {
                let bytes = (1 + random.next() % (VALUE_BYTES_MAX * 5 / 4)).min(VALUE_BYTES_MAX);
                (
                    "PUT",
                    client
                        .put(key.as_bytes(), expected.insert(random.bytes(bytes as usize)), 0)
                        .map(|()| true),
                )
            }
            _ => ("GET", client.get(key.as_bytes()).map(|found| found.map(|found| found.bytes) == *expected)),
        };
        match outcome {
            Ok(true) => requests += 1,
            Ok(false) => return Err(format!("{command} {key} returned a wrong result")),
            Err(error) => return Err(format!("{command} {key}: {error}")),
        }
        std::thread::sleep(REST);
    }
    Ok(requests)
}
