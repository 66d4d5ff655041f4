//! Multi-key operations. Requests for the same member share a datagram ([`crate::wire::batch`]).
//!
//! Each request keeps its own ID. If its reply is omitted from a batch, it is retried in the next one. When
//! batches stop making progress, the remaining requests are sent individually and concurrently, which works
//! with any server and yields an error per key. At most one request per key is in flight, which preserves
//! their order.
//!
//! These operations are not atomic: some requests may succeed while others fail.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use crate::blocking::{Client, Error, Stored, parse_key, parse_put, succeed, was_there};
use crate::exchange::{Exchange, Reply, RetryPolicy};
use crate::wire::batch::{self, Batch};
use crate::wire::{self, Operation, Request, Status};

/// Batches under way at once, and single requests. More would only fill buffers.
const BATCHES_MAX: usize = 8;
const SINGLES_MAX: usize = 64;
/// A batch that is so long takes no more requests. Longer ones save little, and one lost packet loses all of them.
const BYTES_WANTED: usize = 8 * 1024;
/// How often a batch is sent. Servers of other kinds may be silent about it.
const ATTEMPTS: usize = 2;

/// What came of a request, and the server that was asked.
type Answer = Result<(SocketAddr, Reply), Error>;

/// One request of many. It is open until it has an answer.
struct Item<'a> {
    request: Request<'a>,
    answer: Option<Answer>,
}

/// Requests that travel together, by their places among all.
struct Parcel {
    servers: Vec<SocketAddr>,
    batch: Batch,
    places: Vec<usize>,
}

impl Client {
    /// Reads many keys in batches. Results are in the order of `keys`, with `None` for a missing key. With
    /// [`Client::with_zero_hop`], batches go directly to the replicas.
    ///
    /// # Errors
    /// Per key, as for [`Client::get`].
    pub fn get_many(&mut self, keys: &[&[u8]]) -> Vec<Result<Option<Stored>, Error>> {
        let get = |key: &&[u8]| Ok(Operation::Get { key: parse_key(key)? });
        self.ask_many(keys.iter().map(get).collect(), Stored::found)
    }

    /// Stores `(key, value, version)` entries in batches, not atomically. If a key is repeated, the last
    /// entry wins.
    ///
    /// # Errors
    /// Per key, as for [`Client::put`].
    pub fn put_many(&mut self, values: &[(&[u8], &[u8], i32)]) -> Vec<Result<(), Error>> {
        let format = self.format();
        let put = |&(key, bytes, version): &_| parse_put(format, key, bytes, version);
        self.ask_many(values.iter().map(put).collect(), |server, reply| succeed(server, &reply))
    }

    /// Removes many keys in batches, not atomically, and returns whether each existed.
    ///
    /// # Errors
    /// Per key, as for [`Client::remove`].
    pub fn remove_many(&mut self, keys: &[&[u8]]) -> Vec<Result<bool, Error>> {
        let remove = |key: &&[u8]| Ok(Operation::Remove { key: parse_key(key)? });
        self.ask_many(keys.iter().map(remove).collect(), |server, reply| was_there(server, &reply))
    }

    fn ask_many<T>(
        &mut self,
        operations: Vec<Result<Operation<'_>, Error>>,
        conclude: impl Fn(SocketAddr, Reply) -> Result<T, Error>,
    ) -> Vec<Result<T, Error>> {
        self.refresh_placement();
        let format = self.format();
        let item = |operation| match operation {
            Ok(operation) => {
                Item { request: Request { format, id: self.draw_id(), operation }, answer: None }
            }
            // Nothing is sent for it.
            Err(error) => {
                let request = Request { format, id: self.draw_id(), operation: Operation::IsAlive };
                Item { request, answer: Some(Err(error)) }
            }
        };
        let mut items: Vec<Item<'_>> = operations.into_iter().map(item).collect();
        while self.takes_batches && 1 < next_of_each_key(&items).len() && self.ask_in_batches(&mut items) {}
        while items.iter().any(|item| item.answer.is_none()) {
            self.ask_one_by_one(&mut items);
        }
        let answers = items.into_iter().filter_map(|item| item.answer);
        answers.map(|answer| answer.and_then(|(server, reply)| conclude(server, reply))).collect()
    }

    /// Sends what is next in batches; whether any of it was answered.
    fn ask_in_batches(&mut self, items: &mut [Item<'_>]) -> bool {
        let policy = self.policy().clone();
        let policy = RetryPolicy { waits: policy.waits.into_iter().take(ATTEMPTS).collect(), ..policy };
        let mut is_answered = false;
        for parcels in self.pack(items).chunks(BATCHES_MAX) {
            let exchanges = parcels.iter().map(|parcel| {
                let exchange = Exchange::of_batch(&parcel.batch, self.format(), self.draw_id(), &policy);
                (parcel.servers.clone(), exchange)
            });
            let exchanges = exchanges.collect();
            for (told, parcel) in self.run_in_turn(exchanges).into_iter().zip(parcels) {
                self.note_told(&told);
                let Ok(reply) = told.result else { continue };
                self.takes_batches &= reply.status != Status::UnknownCommand;
                let server = told.answered_by.unwrap_or(parcel.servers[0]);
                for (place, datagram) in batch::replies(reply.value.as_deref().unwrap_or_default()) {
                    let item = parcel.places.get(place).map(|place| &mut items[*place]);
                    if let (Some(item), Some(datagram)) = (item, datagram) {
                        is_answered |= item.take(server, datagram);
                    }
                }
            }
        }
        is_answered
    }

    /// What is next, in as few datagrams as are good. What is too long for a batch is left out.
    fn pack(&mut self, items: &[Item<'_>]) -> Vec<Parcel> {
        let draw = self.random_below(usize::MAX);
        let mut of_member: BTreeMap<Option<SocketAddr>, Vec<usize>> = BTreeMap::new();
        for place in next_of_each_key(items) {
            of_member.entry(self.holder(&items[place].request.operation, draw)).or_default().push(place);
        }
        let (mut parcels, mut datagram) = (Vec::new(), Vec::new());
        for (holder, places) in of_member {
            let mut parcel = self.parcel(holder);
            for place in places {
                datagram.clear();
                wire::encode_request(&items[place].request, &mut datagram);
                let has_room =
                    parcel.batch.is_empty() || parcel.batch.bytes() + datagram.len() <= BYTES_WANTED;
                if !has_room || !parcel.batch.push(&datagram) {
                    parcels.push(std::mem::replace(&mut parcel, self.parcel(holder)));
                    if !parcel.batch.push(&datagram) {
                        continue;
                    }
                }
                parcel.places.push(place);
            }
            parcels.push(parcel);
        }
        parcels.retain(|parcel| !parcel.places.is_empty());
        parcels
    }

    fn parcel(&mut self, holder: Option<SocketAddr>) -> Parcel {
        Parcel { servers: self.servers_behind(holder), batch: Batch::default(), places: Vec::new() }
    }

    /// The servers that take turns: this member, if one is known, and those of the list.
    fn servers_behind(&mut self, holder: Option<SocketAddr>) -> Vec<SocketAddr> {
        let listed = self.turns().into_iter().filter(|server| Some(*server) != holder);
        let mut servers: Vec<SocketAddr> = holder.into_iter().chain(listed).collect();
        if !self.tries_second_server() {
            servers.truncate(1);
        }
        servers
    }

    /// Sends what is next, each request alone. All of it has an answer then, even if that is only that there is none.
    fn ask_one_by_one(&mut self, items: &mut [Item<'_>]) {
        let (draw, policy) = (self.random_below(usize::MAX), self.policy().clone());
        // In batches nobody is waited for who is not ready yet.
        let patience = self.patience();
        for places in next_of_each_key(items).chunks(SINGLES_MAX) {
            let exchanges = places.iter().map(|place| {
                let request = &items[*place].request;
                let holder = self.holder(&request.operation, draw);
                (self.servers_behind(holder), patience(Exchange::new(request, &policy)))
            });
            let exchanges = exchanges.collect();
            let (mut is_silent, mut is_overloaded) = (true, true);
            for (told, place) in self.run_in_turn(exchanges).into_iter().zip(places) {
                self.note_told(&told);
                is_silent &= matches!(told.result, Err(Error::TimedOut { .. } | Error::Io { .. }));
                is_overloaded &= matches!(told.result, Err(Error::Overloaded(_)));
                // It is known whenever there is a reply.
                let server = told.answered_by.unwrap_or_else(|| self.random_server());
                items[*place].answer = Some(told.result.map(|reply| (server, reply)));
            }
            if is_silent || is_overloaded {
                // Nobody did any of these. The others need not wait as long again, each for itself.
                let server = self.random_server();
                let why = || match is_overloaded {
                    true => Error::Overloaded(server),
                    false => Error::TimedOut { server, attempts: 0 },
                };
                let open = items.iter_mut().filter(|item| item.answer.is_none());
                open.for_each(|item| item.answer = Some(Err(why())));
                return;
            }
        }
    }
}

impl Item<'_> {
    /// Takes what a batch says about this request; whether that is its answer. An overloaded server is asked again, alone, as
    /// it wants it.
    fn take(&mut self, server: SocketAddr, datagram: &[u8]) -> bool {
        let Request { format, id, operation } = &self.request;
        let Ok(response) = wire::decode_response(*format, operation.command(), datagram) else {
            return false;
        };
        let is_answer = response.id == *id && response.status != Status::Overload && self.answer.is_none();
        if is_answer {
            self.answer = Some(Ok((server, Reply::from(&response))));
        }
        is_answer
    }
}

/// The first open request for each key.
fn next_of_each_key(items: &[Item<'_>]) -> Vec<usize> {
    let mut keys = BTreeSet::new();
    let open = (0..).zip(items).filter(|(_, item)| item.answer.is_none());
    open.filter(|(_, item)| keys.insert(item.request.operation.key())).map(|(place, _)| place).collect()
}
