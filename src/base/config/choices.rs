//! The enumerated setting types. One list per type defines its variants, its parser and its help text.

use super::{Limits, SettingValue};

macro_rules! choices {
    ($( $(#[doc = $doc:literal])+ $name:ident { $( $(#[doc = $variant_doc:literal])+ $variant:ident $text:literal )* } )*) => { $(
        $(#[doc = $doc])+
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $name { $( $(#[doc = $variant_doc])+ $variant, )* }

        impl $name {
            /// Its name in settings.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self { $( Self::$variant => $text, )* }
            }
        }

        impl SettingValue for $name {
            fn parse(text: &str, _: Limits) -> Option<Self> {
                match text { $( $text => Some(Self::$variant), )* _ => None }
            }
            fn allowed(_: Limits) -> String {
                [$( $text ),*].join("|")
            }
        }
    )* };
}

/// The setting `peer-encryption`. Members always encrypt, so all its values mean `require`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerEncryption;

impl PeerEncryption {
    const NAMES: [&str; 3] = ["auto", "send", "require"];

    /// The name of what is in force.
    #[must_use]
    pub fn name(self) -> &'static str {
        "require"
    }
}

impl SettingValue for PeerEncryption {
    fn parse(text: &str, _: Limits) -> Option<Self> {
        Self::NAMES.contains(&text).then_some(Self)
    }
    fn allowed(_: Limits) -> String {
        Self::NAMES.join("|")
    }
}

choices! {
    /// When a PUT or REMOVE is acknowledged.
    WriteRule {
        /// All live members of the preference list have applied it.
        AllLive "all-live"
        /// A majority of the replicas has applied it.
        Quorum "quorum"
        /// The coordinator has applied it.
        One "one"
    }
    /// What a write does that finds no memory.
    WhenFull {
        /// It fails.
        Refuse "refuse"
        /// The least recently used records are dropped.
        Evict "evict"
    }
    /// Which commands of one memcached connection may overlap. Consecutive reads always may.
    MemcachedOrder {
        /// Plain sets and gets of different keys, and runs of one verb.
        Barriers "barriers"
        /// No others.
        Full "full"
        /// All that have different keys.
        PerKey "per-key"
    }
    /// What a cluster gives up in a network partition.
    Consistency {
        /// Every side serves plain commands, and the last writer wins. The majority serves items.
        Available "available"
        /// Every key is linearizable. A side that cannot ensure that does not serve.
        Strict "strict"
    }
    /// Whether acknowledgements wait for the disk.
    Durability {
        /// The log is fsynced every `flush-ms`.
        Buffered "buffered"
        /// Replies wait for an fsync, which concurrent writes share.
        Sync "sync"
    }
    /// Whether native clients must encrypt.
    ClientEncryption {
        /// Clients may encrypt.
        Accept "accept"
        /// Clients must encrypt.
        Require "require"
    }
    /// Whether a TCP port uses TLS.
    TlsMode {
        /// It does not.
        Off "off"
        /// Each client chooses.
        Accept "accept"
        /// Plaintext is refused.
        Require "require"
    }
    /// What a node without a majority does with items.
    MinorityItems {
        /// It refuses them, and item writes wait until an absent replica must have noticed.
        Refuse "refuse"
        /// It serves them from its own side.
        Serve "serve"
    }
    /// Whether clients may list key names.
    ScanAccess {
        /// Unless the cluster was founded with private key names.
        Auto "auto"
        /// Clients may list key names.
        On "on"
        /// Clients may not list key names.
        Off "off"
    }
    /// Where values are kept.
    Values {
        /// All are in memory.
        Memory "memory"
        /// All are in the log, and memory caches some.
        Disk "disk"
    }
    /// What a process does after a planned leave.
    AfterLeave {
        /// It exits with status 0.
        Exit "exit"
        /// It closes its sockets and waits for a signal.
        Wait "wait"
    }
    /// How a GET decides which version it returns.
    ReadRule {
        /// The first replica that has the key answers.
        First "first"
        /// A majority of the replicas is asked for versions first; the newest one's body is sent.
        Quorum "quorum"
    }
    /// How many replicas a GET asks at once.
    FanOut {
        /// All live replicas send the value; the client takes the first.
        All "all"
        /// All are asked while the node is idle, but only the best sends the value; under load only
        /// the best is asked, and a second one when it is late.
        Adaptive "adaptive"
        /// The best one; others only after a miss.
        One "1"
    }
    /// Which node sends the reply to the client.
    ReplyMode {
        /// The member that has the answer.
        Direct "direct"
        /// The front end that the client asked.
        Proxy "proxy"
        /// Directly, until a client shows that it cannot take replies from another address.
        Auto "auto"
    }
    /// Who may send WIPEOUT, SHUTDOWN and Leave.
    AdminCommands {
        /// Any client that may send requests.
        Open "open"
        /// Only holders of the cluster key.
        Key "key"
        /// No client.
        Off "off"
    }
    /// Which client wire formats the node accepts.
    Protocol {
        /// Both.
        Auto "auto"
        /// Only the raw format of 2015 and 2016.
        Raw "raw"
        /// Only the envelope of 2017 to 2025.
        Protobuf "protobuf"
    }
    /// How the kernel spreads one port over sockets.
    Lanes {
        /// Separate sockets for clients, members and gossip, steered in the kernel (Linux).
        Steered "steered"
        /// One socket; the listener sorts. For systems without steering.
        Shared "shared"
    }
    /// A boolean setting.
    Switch {
        /// Yes.
        On "on"
        /// No.
        Off "off"
    }
    /// How the requests of a client batch are executed.
    BatchExecution {
        /// Together, with shared replication frames.
        Grouped "grouped"
        /// As single requests.
        Split "split"
    }
    /// The sockets that send replies.
    ReplySockets {
        /// The client receive socket, shared by all threads.
        Shared "shared"
        /// The client receive socket, used by one thread at a time.
        Locked "locked"
        /// One for every thread that sends.
        PerWorker "per-worker"
    }
    /// The sockets that send replication frames.
    ReplicationSockets {
        /// A new socket per datagram.
        PerRequest "per-request"
        /// One for every thread that sends.
        PerWorker "per-worker"
    }
    /// The sockets that forward requests.
    ForwardingSockets {
        /// A dedicated socket per sending thread.
        Own "own"
        /// The sending thread's replication socket.
        SharedPerWorker "shared-per-worker"
        /// One for forwarding and replication of all threads.
        SharedAll "shared-all"
    }
    /// How events are written.
    LogFormat {
        /// Time, level and a sentence.
        Text "text"
        /// One JSON object per line.
        Json "json"
    }
    /// Which large frames are fragmented.
    CutFrames {
        /// As with `Far`, and those to any member that is not on a loopback address.
        Auto "auto"
        /// Frames to members with an RTT of 2 ms or more.
        Far "far"
        /// All large frames.
        Always "always"
        /// None: IP fragments them, and one lost fragment loses the frame.
        Never "never"
    }
    /// Timeouts of the failure detector.
    GossipPreset {
        /// One machine or one site: a crash is noticed in 3 to 6 s.
        Lan "lan"
        /// High-latency links: a crash is detected in about 40 s.
        Wan "wan"
    }
}
