//! The client that knows which members hold which key, against servers that do what a test tells them.

use std::net::SocketAddr;
use std::time::Duration;

use crate::scripted::{Received, Script, Server};
use violet_client::wire;
use violet_client::wire::cluster::{ClusterTag, TAG_OFFSET};
use violet_client::wire::item::Verb;
use violet_client::wire::placement::{TableMember, TableShape, encode_page};
use violet_client::{Client, Format, Operation, RetryPolicy, Status, Value};

const TAG: ClusterTag = ClusterTag([7; 8]);

/// The next server has its turn soon, and the last one all the time that it needs.
fn policy() -> RetryPolicy {
    let waits = [Duration::from_millis(20), Duration::from_secs(30)];
    RetryPolicy { waits: waits.to_vec(), ..RetryPolicy::default() }
}

fn client(servers: &[SocketAddr]) -> Client {
    Client::new(servers.to_vec()).unwrap().with_policy(policy()).with_zero_hop()
}

/// Answers with the table of these members, which hold everything, the first of them first.
fn tell(server: &Server, request: &Received, members: &[SocketAddr]) {
    let Operation::GetPlacement { offset } = request.operation() else {
        panic!("asked for {:?}", request.operation())
    };
    if offset == TAG_OFFSET {
        return server.answer_value(request, &TAG.0, 0);
    }
    let count = members.len();
    let shape = TableShape { members: count as u16, replicas: count as u8, partitions_log2: 0 };
    let member = |number: u16| TableMember { address: members[usize::from(number)], is_alive: true };
    let mut page = Vec::new();
    encode_page(5, shape, offset, member, |_, place| place as u16, &mut page).unwrap();
    let page: &'static [u8] = page.leak();
    server.send(request, &request.reply(|response| response.value = Some(Value { bytes: page, version: 0 })));
}

/// Answers the requests for the table, and then that for the tag.
fn introduce(server: &Server, members: &[SocketAddr]) {
    loop {
        let request = server.receive();
        tell(server, &request, members);
        if request.operation() == (Operation::GetPlacement { offset: TAG_OFFSET }) {
            return;
        }
    }
}

/// The next request at an unlisted member, without the tag that it must have.
fn tagged(member: &Server) -> Received {
    let request = member.receive();
    Received { bytes: request.bytes.strip_prefix(&TAG.header()).unwrap().into(), ..request }
}

/// The next request that is not for the table; those are answered, as often as they come.
fn next(server: &Server, answer: impl Fn(&Server, &Received)) -> Received {
    loop {
        let request = server.receive();
        match request.operation() {
            Operation::GetPlacement { .. } => answer(server, &request),
            _ => return request,
        }
    }
}

#[test]
fn item_commands_wait_for_no_table_and_then_go_to_the_coordinator() {
    let (coordinator, listed) = (Server::open(), Server::open());
    let members = [coordinator.address(), listed.address()];
    let policy = RetryPolicy::once(Duration::from_secs(30));
    let mut client = client(&[listed.address()]).with_policy(policy).without_second_server();
    let script = Script::play(move || {
        // The first command arrives although no request for the table has been answered.
        let (tables, commands): (Vec<_>, Vec<_>) = [listed.receive(), listed.receive()]
            .into_iter()
            .partition(|request| matches!(request.operation(), Operation::GetPlacement { .. }));
        tell(&listed, &tables[0], &members);
        if tables[0].operation() != (Operation::GetPlacement { offset: TAG_OFFSET }) {
            introduce(&listed, &members);
        }
        listed.answer_item(&commands[0], b"1");
        (0..8).for_each(|_| coordinator.answer_item(&tagged(&coordinator), b"1"));
    });
    (0..9).for_each(|_| assert_eq!(client.increment(&[1; 250], 1, None, None).unwrap(), 1));
    script.end();
}

#[test]
fn writes_go_where_the_table_says() {
    for format in [Format::Raw, Format::Protobuf] {
        let (holder, listed) = (Server::open(), Server::open());
        let members = [holder.address()];
        let mut client = client(&[listed.address()]).with_format(format);
        let script = Script::play(move || {
            introduce(&listed, &members);
            for _ in 0..3 {
                let request = tagged(&holder);
                assert!(matches!(request.operation(), Operation::Put { .. }));
                holder.answer(&request, Status::Success);
            }
            let request = tagged(&holder);
            assert_eq!(request.item().verb, Verb::Get);
            holder.answer(&request, Status::NoSuchKey);
        });
        for number in 0..3_u8 {
            client.put(&[number + 1], b"value", 0).unwrap();
        }
        assert_eq!(client.get(b"key").unwrap(), None);
        assert_eq!(client.placement().unwrap().version(), 5);
        script.end();
    }
}

#[test]
fn when_the_first_replica_is_silent_the_next_is_asked_the_same() {
    let (silent, second) = (Server::open(), Server::open());
    let members = [silent.address(), second.address()];
    let mut client = client(&[members[1]]);
    let script = Script::play(move || {
        let request = next(&second, |server, request| tell(server, request, &members));
        let unheard = tagged(&silent);
        assert_eq!(request.bytes, unheard.bytes, "the id and all else are the same");
        second.answer(&request, Status::Success);
        // The next write begins at the member that answered.
        let request = next(&second, |server, request| tell(server, request, &members));
        second.answer(&request, Status::Success);
    });
    client.put(b"key", b"value", 0).unwrap();
    client.put(b"key", b"other", 0).unwrap();
    script.end();
}

#[test]
fn a_server_that_tells_no_table_is_asked_as_ever() {
    let server = Server::open();
    let mut client = client(&[server.address()]);
    let script = Script::play(move || {
        let refuse = |server: &Server, request: &Received| server.answer(request, Status::UnknownCommand);
        let request = next(&server, refuse);
        assert!(matches!(request.operation(), Operation::Put { .. }));
        server.answer(&request, Status::Success);
    });
    client.put(b"key", b"value", 0).unwrap();
    assert_eq!(client.placement(), None);
    script.end();
}

#[test]
fn nonsense_is_no_table() {
    let server = Server::open();
    let mut client = client(&[server.address()]);
    let script = Script::play(move || {
        let babble = |server: &Server, request: &Received| server.answer_value(request, &[0xff; 100], 0);
        let request = next(&server, babble);
        assert_eq!(request.item().verb, Verb::Remove);
        server.answer(&request, Status::Success);
    });
    assert!(client.remove(b"key").unwrap());
    assert_eq!(client.placement(), None);
    script.end();
}

#[test]
fn without_a_second_server_only_the_first_replica_is_asked() {
    let (silent, second) = (Server::open(), Server::open());
    let members = [silent.address(), second.address()];
    let waits = [Duration::from_millis(5), Duration::from_millis(5)];
    let policy = RetryPolicy { waits: waits.to_vec(), ..RetryPolicy::default() };
    let mut client = client(&[members[1]]).with_policy(policy).without_second_server();
    let script = Script::play(move || {
        introduce(&second, &members);
        assert_eq!(silent.receive().bytes, silent.receive().bytes);
    });
    client.put(b"key", b"value", 0).unwrap_err();
    script.end();
}

#[test]
fn many_keys_go_to_their_holder_in_one_datagram() {
    let (holder, listed) = (Server::open(), Server::open());
    let members = [holder.address()];
    let mut client = client(&[listed.address()]);
    let script = Script::play(move || {
        introduce(&listed, &members);
        holder.answer(&tagged(&holder), Status::Success);
        let batch = tagged(&holder);
        assert_eq!(batch.operation(), Operation::Unknown(wire::batch::COMMAND));
        // From then on each comes alone, to the same member.
        holder.answer(&batch, Status::UnknownCommand);
        for _ in 0..2 {
            holder.answer(&tagged(&holder), Status::NoSuchKey);
        }
    });
    // A plain PUT waits for the table.
    client.put(b"key", b"value", 0).unwrap();
    assert!(client.get_many(&[b"a", b"b"]).into_iter().all(|found| found.unwrap().is_none()));
    script.end();
}

#[test]
fn a_write_leaves_an_unlisted_member_that_refuses_its_tag_or_client() {
    // The long key makes an item command.
    for (key_bytes, refuses_tag) in [(1, true), (1, false), (33, true), (33, false)] {
        let (foreign, listed) = (Server::open(), Server::open());
        let members = [foreign.address(), listed.address()];
        let mut client = client(&members[1..]).with_policy(RetryPolicy::once(Duration::from_secs(60)));
        let script = Script::play(move || {
            introduce(&listed, &members);
            foreign.answer(&tagged(&foreign), Status::Success);
            let first = tagged(&foreign);
            match refuses_tag {
                true => foreign.send(&first, &TAG.refusal()),
                false => foreign.answer(&first, violet_client::Refusal::WrongClientKey.status()),
            }
            let second = next(&listed, |_, _| {});
            assert_eq!(first.bytes, second.bytes);
            listed.answer_item(&second, b"");
        });
        client.put(b"key", b"value", 0).unwrap();
        client.put(&vec![1; key_bytes], b"value", 0).unwrap();
        assert_eq!(client.asked(), members);
        script.end();
    }
}
