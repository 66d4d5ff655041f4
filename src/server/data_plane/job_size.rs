//! Estimates the work in a job, so that a thread passes on only what costs more than waking a worker.

use crate::net::batch::Batch;
use smallvec::SmallVec;
use violet_wire::Format;
use violet_wire::access::Sealed;
use violet_wire::cluster::ClusterTag;
use violet_wire::encryption::EncryptedRequest;
use violet_wire::{MESSAGE_ID_BYTES, batch};

/// This many batched operations cost about as much as a single request with its own reply datagram.
const OPERATIONS_PER_DATAGRAM: usize = 16;
/// No batched request or replicated write is shorter.
const OPERATION_BYTES_MIN: usize = 32;
/// An encrypted message is assumed to hold operations of this length, up to a full batch.
const OPERATION_BYTES_TYPICAL: usize = 128;
/// Reading and sending this much of a value costs about as much as a single request.
const SENT_BYTES_PER_DATAGRAM: usize = 8 * 1024;
/// The most connections in one job.
pub(crate) const CONNECTIONS_PER_JOB_MAX: usize = 32;
/// The work that is worth waking a further worker for, in single requests.
const PART_MIN: usize = 8;
/// A connection's turn costs this many single requests more than its weight, for its own two system calls.
const TURN_OVERHEAD: usize = 3;

/// The work of a connection's turn that has moved these bytes, in single requests.
pub(crate) fn of_turn(received_bytes: usize, sent_bytes: usize) -> usize {
    1 + received_bytes / (OPERATIONS_PER_DATAGRAM * OPERATION_BYTES_MIN)
        + sent_bytes / SENT_BYTES_PER_DATAGRAM
}

/// The weight of each job, if this much work is split evenly among as many of the threads as it is worth waking.
pub(crate) fn even_share(total: usize, inline_batch: usize, threads: usize) -> usize {
    total.div_ceil(total.div_ceil(inline_batch.max(1)).clamp(1, threads))
}

/// How many of the connections with these weights make the next job. The last one may exceed the share by half its weight.
pub(crate) fn connections_in_job(weights: impl Iterator<Item = usize>, share: usize) -> usize {
    let mut sum = 0;
    let fits = |weight: &usize| {
        sum += weight;
        sum - weight / 2 <= share
    };
    weights.take(CONNECTIONS_PER_JOB_MAX).take_while(fits).count().max(1)
}

/// Whether a job is no more work than this many single requests.
pub(crate) fn is_at_most(job: &Batch, datagrams: usize) -> bool {
    if datagrams == usize::MAX {
        return true;
    }
    job.datagrams().try_fold(datagrams, |left, datagram| left.checked_sub(weight(datagram.bytes))).is_some()
}

/// Where to cut a batch of requests in two, if both parts are worth a thread.
pub(crate) fn cut_of_requests(batch: &Batch) -> Option<usize> {
    // Single requests gain from staying together, because they share system calls and bundles. A client's batch has those
    // savings by itself, so half as much of that work is enough.
    let worth = |weight| if weight == 1 { 1 } else { 2 * weight };
    (1 < batch.len()).then(|| even_cut(batch.datagrams().map(|it| worth(weight(it.bytes)))))?
}

/// Where to split a list of connections with these weights in two, if both parts are worth a thread.
pub(crate) fn cut_of_connections(weights: impl Iterator<Item = usize>) -> Option<usize> {
    even_cut(weights.map(|weight| weight + TURN_OVERHEAD))
}

fn even_cut(weights: impl Iterator<Item = usize>) -> Option<usize> {
    let mut total = 0;
    let add = |weight| {
        total += weight;
        total
    };
    let sums: SmallVec<[usize; 32]> = weights.map(add).collect();
    let (lighter_part, cut) = sums.iter().map(|&sum| sum.min(total - sum)).zip(1..).max()?;
    (PART_MIN <= lighter_part).then_some(cut)
}

fn weight(datagram: &[u8]) -> usize {
    let datagram = ClusterTag::split(datagram).map_or(datagram, |(_, rest)| rest);
    if datagram.len() <= OPERATIONS_PER_DATAGRAM * OPERATION_BYTES_MIN {
        return 1;
    }
    let operations = if crate::is_peer(datagram) || EncryptedRequest::claims(datagram) {
        guess_operations(datagram)
    } else {
        let datagram = Sealed::decode(datagram).map_or(datagram, |sealed| sealed.request);
        let count = |format| batch::requests(format, datagram).map(Iterator::count).ok();
        let is_raw_batch = u32::from(datagram[MESSAGE_ID_BYTES]) == batch::COMMAND;
        is_raw_batch.then_some(Format::Raw).and_then(count).or_else(|| count(Format::Protobuf)).unwrap_or(1)
    };
    operations.div_ceil(OPERATIONS_PER_DATAGRAM).max(1)
}

fn guess_operations(ciphertext: &[u8]) -> usize {
    (ciphertext.len() / OPERATION_BYTES_TYPICAL).clamp(1, batch::REQUESTS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use violet_wire::MessageId;

    /// The connections in each job.
    fn jobs(mut weights: &[usize], threads: usize) -> Vec<usize> {
        let (share, mut jobs) = (even_share(weights.iter().sum(), 16, threads), Vec::new());
        while !weights.is_empty() {
            let count = connections_in_job(weights.iter().copied(), share);
            jobs.push(count);
            weights = &weights[count..];
        }
        jobs
    }

    #[test]
    fn connections_are_split_by_their_work_and_not_by_their_number() {
        let (single, pipelined, large) = (of_turn(38, 150), of_turn(64 * 38, 64 * 150), of_turn(38, 100_000));
        assert_eq!(jobs(&[single; 16], 4), [16]);
        assert_eq!(jobs(&[pipelined; 16], 4), [4; 4]);
        assert_eq!(jobs(&[large; 16], 16), [1; 16]);
        assert_eq!(jobs(&[100, single, single], 4), [1, 2]);
        assert_eq!(jobs(&[single; 70], 2), [CONNECTIONS_PER_JOB_MAX, CONNECTIONS_PER_JOB_MAX, 6]);
    }

    #[test]
    fn a_job_is_cut_evenly_if_both_parts_are_worth_a_thread() {
        let cut = |weights: &[usize]| even_cut(weights.iter().copied());
        assert_eq!([cut(&[1; 2 * PART_MIN - 1]), cut(&[1; 2 * PART_MIN])], [None, Some(PART_MIN)]);
        assert_eq!(
            [cut(&[]), cut(&[100]), cut(&[100, 1]), cut(&[30, 10, 10, 10])],
            [None, None, None, Some(1)]
        );
    }

    #[test]
    fn a_datagram_weighs_by_its_operations_and_not_by_its_length() {
        for format in [Format::Raw, Format::Protobuf] {
            for (count, request_bytes, expected) in [(1, 9_000, 1), (16, 150, 1), (17, 49, 2), (64, 49, 4)] {
                let (mut requests, mut datagram) = (batch::Batch::default(), Vec::new());
                assert!((0..count).all(|_| requests.push(&vec![1; request_bytes])));
                requests.encode(format, MessageId([0x87; 16]), &mut datagram);
                assert_eq!(weight(&datagram), expected);
            }
        }
        assert_eq!(weight(&[0x29; 9_000]), 1);
    }
}
